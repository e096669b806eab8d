// Plain publishes at QoS 2 of a client whose ids live in memory go into the store by the read.

import { afterEach, expect, test, vi } from "vitest";
import { PublishPath } from "../../../src/broker/publish-path.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type ConnectFields, publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

afterEach(() => void vi.restoreAllMocks());

async function setUp(options: BrokerWorldOptions = {}, fields: ConnectFields = {}) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  const stored = await world.connect("stored", durable);
  stored.subscribe("t", { qos: 2 });
  const p = await world.connect("p", { cleanStart: true, ...fields });
  await world.advance(100);
  stored.take();
  const recorded = vi.spyOn(PublishPath.prototype, "recordBatch");
  const say = async (...packets: Packet[]): Promise<string[]> => {
    p.say(...packets);
    await world.advance(100);
    return p.take();
  };
  const batches = () => recorded.mock.calls.map(([{ qos, topics }]) => `${topics.length} q${qos}`);
  const delivered = () => stored.take().map((line) => line.replace(/^publish t | #.*/g, ""));
  return { world, p, say, batches, delivered };
}

const exactly = (payload: string, id: number): Packet => publishing("t", payload, { qos: 2, id });
const release = (packetId: number): Packet => ({
  type: "pubrel",
  packetId,
  reasonCode: 0,
  properties: {},
});

test("publishes at QoS 2 of one read are one batch, and stay at QoS 2", async () => {
  const { world, say, batches, delivered } = await setUp();
  const live = await world.connect("live");
  live.subscribe("t", { qos: 2 });
  await world.advance(100);
  live.take();
  expect(await say(exactly("a", 7), exactly("b", 3))).toEqual(["pubrec #7", "pubrec #3"]);
  expect(batches()).toEqual(["2 q2"]);
  expect(delivered()).toEqual(["a q2", "b q2"]);
  expect(live.take()).toEqual(["publish t a q2 #1", "publish t b q2 #2"]);
  expect(world.broker.counters).toMatchObject({ publishesQos1: 0, publishesQos2: 2 });
});

test("the ids of a batch are taken until their PUBREL", async () => {
  const { say, delivered } = await setUp();
  await say(exactly("a", 1), exactly("b", 2));
  expect(await say(release(1), release(9))).toEqual(["pubcomp #1", "pubcomp #9 0x92"]);
  expect(await say(exactly("c", 1), exactly("b", 2))).toEqual(["pubrec #1", "pubrec #2"]);
  expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
});

test("an id that comes twice in one read is stored once, and so is each beside it", async () => {
  const { say, delivered } = await setUp();
  const answers = await say(exactly("a", 1), exactly("b", 2), exactly("a", 1), exactly("c", 3));
  expect(answers).toEqual(["pubrec #1", "pubrec #2", "pubrec #1", "pubrec #3"]);
  expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
});

test("a PUBREL right behind its batch is answered when that is durable", async () => {
  const { world, p, say } = await setUp();
  world.store.keepsAnswers = true;
  expect(await say(exactly("a", 1), exactly("b", 2), release(1))).toEqual([]);
  for (const kept of world.store.kept) kept.commit();
  await world.advance();
  expect(p.take()).toEqual(["pubrec #1", "pubrec #2", "pubcomp #1"]);
});

test("a batch has one QoS", async () => {
  const { say, batches, delivered } = await setUp();
  const answers = await say(exactly("a", 1), publishing("t", "b", { id: 2 }), exactly("c", 3));
  expect(answers).toEqual(["pubrec #1", "puback #2", "pubrec #3"]);
  expect(batches()).toEqual(["1 q2", "1 q1", "1 q2"]);
  expect(delivered()).toEqual(["a q2", "b q1", "c q2"]);
});

test("the id of a message that is refused in a batch is free, and no other", async () => {
  const { world, say, delivered } = await setUp();
  const error = storeErrors.entryTooLarge({ sizeBytes: 2, limitBytes: 1 });
  world.store.fate = ({ frame }) => (frame.at(-1) === 0x21 ? { error, when: "later" } : undefined);
  const answers = await say(exactly("a", 1), exactly("!", 2));
  expect(answers).toEqual(["pubrec #1", expect.stringMatching(/^pubrec #2 0x[89]/)]);
  await say(exactly("a", 1), exactly("b", 2));
  expect(delivered()).toEqual(["a q2", "b q2"]);
});

test("a batch holds its slots of the Receive Maximum until PUBCOMP", async () => {
  const { say } = await setUp({ mqtt: { receiveMaximum: 3 } });
  await say(exactly("a", 1), exactly("b", 2), exactly("c", 3));
  await say(release(1));
  expect(await say(exactly("d", 4))).toEqual(["pubrec #4"]);
  expect(await say(exactly("e", 5))).toEqual([expect.stringMatching(/^disconnect 0x93/)]);
});

test("of a run beyond the Receive Maximum those within it are stored", async () => {
  const { say, delivered } = await setUp({ mqtt: { receiveMaximum: 2 } });
  const answers = await say(exactly("a", 1), exactly("b", 2), exactly("c", 3));
  expect(answers).toEqual([expect.stringMatching(/^disconnect 0x93/)]);
  expect(delivered()).toEqual(["a q2", "b q2"]);
});

test("no run is above the Maximum QoS", async () => {
  const { say, delivered } = await setUp({ mqtt: { maximumQos: 1 } });
  const answers = await say(exactly("a", 1), exactly("b", 2));
  expect(answers).toEqual([expect.stringMatching(/^disconnect 0x9b/)]);
  expect(delivered()).toEqual([]);
});

test("what needs evidence is in no batch", async () => {
  const { world, say, batches } = await setUp({}, durable);
  await say(exactly("a", 1), exactly("b", 2));
  expect(batches()).toEqual([]);
  expect(world.store.appended.map(({ evidence }) => evidence?.packetId)).toEqual([1, 2]);
});

test("what is not stored at QoS 2 goes one by one", async () => {
  const { say } = await setUp();
  const unwanted = [1, 1, 2].map((id) => publishing("nobody", "x", { qos: 2, id }));
  expect(await say(...unwanted)).toEqual(["pubrec #1 0x10", "pubrec #1", "pubrec #2 0x10"]);
});

test.each(["50020000", "62020000", "70020000", "60020001"])(
  "an ack of QoS 2 without an id, or with wrong flags, is a fault: %s",
  async (hex) => {
    const { world, p } = await setUp();
    p.bytes(Buffer.from(hex, "hex"));
    await world.advance(100);
    expect(p.take()).toEqual([expect.stringMatching(/^disconnect 0x8[12]/)]);
  },
);

test("bare acks of QoS 2 keep a connection alive", async () => {
  const { world, p, say } = await setUp({}, { keepAliveS: 2 });
  for (let round = 0; round < 4; round++) {
    await world.advance(2000);
    await say(release(1));
  }
  expect(p.isClosed).toBe(false);
});
