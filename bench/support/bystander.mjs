// A worker: a client that pings the broker at the port of `workerData`, in a thread of its own since
// the load keeps the bench's busy. It says when it is connected and, told to stop, its waits.

import { setTimeout as pause } from "node:timers/promises";
import { parentPort, workerData } from "node:worker_threads";
import { Client, connecting } from "./mqtt-client.mjs";

const client = new Client(workerData);
let isOver = false;
parentPort.once("message", () => {
  isOver = true;
});
await client.ask(connecting("bystander"));
parentPort.postMessage("connected");
let [pings, sumMs, msMax] = [0, 0, 0];
while (!isOver) {
  const beganMs = performance.now();
  await client.ask({ type: "pingreq" });
  const ms = performance.now() - beganMs;
  [pings, sumMs, msMax] = [pings + 1, sumMs + ms, Math.max(msMax, ms)];
  await pause(2);
}
client.end();
parentPort.postMessage({ pingMsMax: Math.round(msMax), pingMsMean: Math.round(sumMs / pings) });
