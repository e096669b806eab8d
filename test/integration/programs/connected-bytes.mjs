// Prints the bytes of heap that a broker holds for an idle connection with one filter:
// `{ clean, durable }`. Needs `--expose-gc`, and a directory. Its clients are another process.

import { fork } from "node:child_process";
import { once } from "node:events";
import net from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { createBroker } from "flagstone";
import { generate } from "mqtt-packet";

const count = 1000;
const atOnce = 20;

async function enter(port, clientId, clean) {
  const socket = net.connect(port, "127.0.0.1");
  for (const packet of [
    { cmd: "connect", clientId, clean, keepalive: 600 },
    { cmd: "subscribe", messageId: 1, subscriptions: [{ topic: `plant/${clientId}`, qos: 1 }] },
  ]) {
    socket.write(generate(packet));
    await once(socket, "data");
  }
}

async function enterAll({ port, name, clean }) {
  for (let first = 0; first < count; first += atOnce) {
    const clientIds = Array.from({ length: atOnce }, (_, at) => `${name}-${first + at}`);
    await Promise.all(clientIds.map((clientId) => enter(port, clientId, clean)));
  }
  process.send("in");
}

async function measure(dir) {
  const { port } = await createBroker({ dir, port: 0 });
  const clients = fork(import.meta.filename);
  const heapWith = async (name, clean) => {
    clients.send({ port, name, clean });
    await once(clients, "message");
    await pause(1500); // until their rows have left the heap
    globalThis.gc();
    return process.memoryUsage().heapUsed;
  };
  const bytesEach = async (clean) => {
    const before = await heapWith(`first-${clean}`, clean);
    return Math.round(((await heapWith(`more-${clean}`, clean)) - before) / count);
  };
  console.log(JSON.stringify({ clean: await bytesEach(true), durable: await bytesEach(false) }));
  clients.kill();
  process.exit(0);
}

if (process.send === undefined) await measure(process.argv[2]);
else process.on("message", enterAll).on("disconnect", () => process.exit(1));
