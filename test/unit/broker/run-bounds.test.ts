// A run meets a bound where its messages would, one by one: in its middle, too.

import { expect, test, vi } from "vitest";
import { FanOut } from "../../../src/broker/fan-out.ts";
import { StoredBatch } from "../../../src/broker/stored-batch.ts";
import {
  decodeContextDefault,
  encodePacket,
  type Packet,
  RunReader,
} from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";
import type { MachineLives } from "../../support/store-lives.ts";

const kept = { sessionExpiryS: 100 };
const durable = { cleanStart: false, properties: kept };
/** "May have been sent" lies as far ahead as on a cluster. */
const shortLead = { sessions: { sentAheadAloneMs: 2000 } };

function burst(payloads: readonly string[], firstId = 1): Packet[] {
  return payloads.map((payload, at) => publishing("t", payload, { id: firstId + at }));
}

const publishesOf = ({ packets }: RawMqtt) => packets.filter((each) => each.type === "publish");
const payloadsOf = (client: RawMqtt) => publishesOf(client).map(({ payload }) => `${payload}`);

/** "t" is stored for `keeper`, who is away. */
async function open(options: Parameters<typeof BrokerWorld.start>[0] = {}) {
  const world = await BrokerWorld.start({ isWhole: true, shards: 1, ...options });
  const keeper = (await world.connect("keeper", durable)).subscribe("t");
  await world.advance();
  keeper.disconnect();
  const publisher = await world.connect("publisher");
  const send = (packets: readonly Packet[]): Promise<void> => {
    publisher.say(...packets);
    return world.advance(200);
  };
  return { world, send };
}

test("a frame of a run that is one byte above the Maximum Packet Size is left out", async () => {
  const { world, send } = await open();
  const maximumPacketSize = encodePacket(publishing("t", "x".repeat(90)), 5).length;
  const reader = (await world.connect("r", { properties: { maximumPacketSize } })).subscribe("t");
  await world.advance();
  await send(burst(["x".repeat(90), "x".repeat(91), "x"]));
  expect(payloadsOf(reader).map(({ length }) => length)).toEqual([90, 1]);
});

test("a stored run goes out live whole, where its lengths begin to take two bytes", async () => {
  const { world, send } = await open();
  const reader = (await world.connect("reader")).subscribe("t");
  await world.advance();
  const payloads = Array.from({ length: 12 }, (_, at) => "x".repeat(116 + at));
  await send(burst(payloads));
  expect(publishesOf(reader).map(({ topic, packetId }) => `${topic} ${packetId}`)).toEqual(
    payloads.map((_, at) => `t ${at + 1}`),
  );
  expect(payloadsOf(reader)).toEqual(payloads);
});

test("each part of a stored run goes out live with the times of its own messages", async () => {
  const { world, send } = await open();
  (await world.connect("other", durable)).subscribe("u");
  (await world.connect("reader")).subscribe("t").subscribe("u");
  await world.advance(200);
  using delivering = vi.spyOn(FanOut.prototype, "deliverStored");
  await send([...burst(["a", "b"]), publishing("u", "c", { id: 3 })]);
  const [first, second] = delivering.mock.calls.map(([, , { timeUs }]) => timeUs);
  expect(second! - first!).toBe(2);
});

test("a run does not overtake what waits in memory for more room than it needs", async () => {
  const { world, send } = await open({ sessions: { inflightBytesMax: 100 } });
  const reader = (await world.connect("reader")).subscribe("t");
  await world.advance();
  await send(burst(["a", "x".repeat(200)]));
  await send(burst(["b", "c"], 3));
  expect(payloadsOf(reader)).toEqual(["a"]);
});

test("a backlog does not leave as a run while rules may be stale", async () => {
  const access = { authorize: () => true, mayBeStale: false };
  const { world, send } = await open({ access });
  await send(burst(["a", "b"]));
  access.mayBeStale = true;
  const keeper = await world.connect("keeper", durable);
  await world.advance(200);
  expect(payloadsOf(keeper)).toEqual([]);
  access.mayBeStale = false;
  await world.advance(2000);
  expect(payloadsOf(keeper)).toEqual(["a", "b"]);
});

test("No Local sees a session's own message at the very end of its backlog", async () => {
  const { world, send } = await open();
  const own = (await world.connect("own", durable)).subscribe("t", { noLocal: true });
  await world.advance();
  own.disconnect();
  await send(burst(["a", "b"]));
  const held = { ...durable, properties: { ...kept, receiveMaximum: 1 } };
  (await world.connect("own", held)).say(...burst(["own"]));
  await world.advance(200);
  const again = await world.connect("own", durable);
  await world.advance(200);
  expect(payloadsOf(again)).toEqual(["a", "b"]);
});

test("behind a crash only that part of a run has DUP which may have been sent", async () => {
  const { world, send } = await open(shortLead);
  await world.connect("keeper", { ...durable, properties: { ...kept, receiveMaximum: 1 } });
  await send(burst(["in flight", "a"]));
  await world.advance(5000);
  await send(burst(["b"], 3));
  await world.crash();
  const keeper = await world.connect("keeper", durable);
  await world.advance(200);
  expect(publishesOf(keeper).map(({ dup }) => dup)).toEqual([true, true, false]);
});

test("the end of a run is not sent before the disk says that it may have been", async () => {
  const { world, send } = await open(shortLead);
  const properties = { ...kept, receiveMaximum: 3 };
  const keeper = await world.connect("keeper", { ...durable, properties });
  // The fourth waits, and what follows it is read together.
  await send(burst(["1", "2", "3", "4"]));
  await send(burst(["a"]));
  await world.advance(5000);
  await send(burst(["b"]));
  (world.lives as MachineLives).machine.disk.inject({ on: "fdatasync", delayMs: 1000 });
  keeper.say(
    ...publishesOf(keeper).map(({ packetId }): Packet => {
      return { type: "puback", packetId, reasonCode: 0, properties: {} };
    }),
  );
  await world.advance(200);
  expect(payloadsOf(keeper).join("")).toBe("1234a");
  await world.advance(3000);
  expect(payloadsOf(keeper).join("")).toBe("1234ab");
});

test("a run ends before a topic whose database takes nothing now", async () => {
  const { world, send } = await open();
  (await world.connect("other", durable)).subscribe("u");
  await world.advance(200);
  const full = storeErrors.quotaExceeded({ group: "g", quotaBytes: 1 });
  world.store.refusalOf = (topic?: string) => (topic === "u" ? full : undefined);
  world.store.onceWritable = () => () => undefined;
  await send([...burst(["a"]), publishing("u", "b", { id: 2 })]);
  expect(world.store.appended.map(({ topic }) => topic)).toEqual(["t"]);
});

test("a batch keeps no packet id of its publisher, and takes no more than a run holds", () => {
  const bytes = Buffer.concat(
    burst(Array(512).fill("x"), 0x101).map((each) => encodePacket(each, 4)),
  );
  const context = { ...decodeContextDefault, version: 4 } as const;
  const run = new RunReader().read(bytes, 0, 100, context, undefined)!;
  const batch = new StoredBatch("p", run, 1);
  for (const hasRoom of [true, false]) {
    batch.add(run);
    expect(batch.admits(run)).toBe(hasRoom);
  }
  expect(batch.message(600, 1).frame.toString("hex")).toBe("3206000174000078");
});
