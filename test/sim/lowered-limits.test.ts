// What was stored under one limit meets a lower one after a restart.

import { expect, onTestFinished, test } from "vitest";
import { NodeMachine } from "../support/node-machine.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const mib = 1024 * 1024;
const loopback = "127.0.0.1";

test("a retained message from before `mqtt.maxPacketSize` was lowered holds up no session", async () => {
  const machine = new NodeMachine();
  onTestFinished(() => machine.crash());
  const node = { clock: machine.clock, network: machine.network, host: loopback };
  const mqtt = { retainedCopyBytesMax: 0 };
  await machine.boot({ mqtt });
  const publisher = await SimClient.connect(node, loopback, { clientId: "publisher" });
  await publisher.ask(publishPacket("t", "l".repeat(1.25 * mib), 2, { retain: true }), "pubrec");
  machine.crash();
  await machine.boot({ mqtt: { ...mqtt, maxPacketSize: "64KiB" } });
  const reader = await SimClient.connect(node, loopback, {
    clientId: "reader",
    properties: { sessionExpiryS: 600 },
  });
  await reader.ask(subscribePacket("t", 2), "suback");
  await machine.clock.advance(5_000);
  expect(machine.events.filter(({ event }) => event === "session.checkpoint_failed")).toEqual([]);
  expect(reader.payloads("t").map(({ length }) => length)).toEqual([1.25 * mib]);
});
