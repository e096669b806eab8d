// A packet id of QoS 2 that comes again while its first PUBLISH is under way: no PUBREC of success
// leaves for a message that was not taken.

import { afterEach, describe, expect, test, vi } from "vitest";
import { PublishPath } from "../../../src/broker/publish-path.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { storeError } from "../../support/fake-store.ts";
import { type ConnectFields, publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const tooMany = storeError("STORE_LIMIT_REACHED", "limit");
const full = storeError("STORE_VOLUME_LOW", "limit");

afterEach(() => void vi.restoreAllMocks());

const exactly = (id: number, topic = "t"): Packet => publishing(topic, "x", { qos: 2, id });

async function setUp(fields: ConnectFields, way = "by the read") {
  if (way === "one by one") {
    vi.spyOn(PublishPath.prototype, "takesBatches", "get").mockReturnValue(false);
  }
  const world = await BrokerWorld.start({ isWhole: true });
  const stored = await world.connect("stored", durable);
  stored.subscribe("t", { qos: 2 });
  const p = await world.connect("p", fields);
  await world.advance(100);
  stored.take();
  return { world, p, stored };
}

describe.each([
  ["in memory", "by the read", { cleanStart: true }, ["disconnect 0x97"]],
  ["in memory", "one by one", { cleanStart: true }, ["disconnect 0x97"]],
  ["durable", "one by one", durable, ["disconnect 0x97"]],
  ["3.1.1 in memory", "by the read", { level: 4, cleanStart: true }, []],
  ["3.1.1 in memory", "one by one", { level: 4, cleanStart: true }, []],
  ["3.1.1 durable", "one by one", { level: 4, cleanStart: false }, []],
] as Array<[string, string, ConnectFields, string[]]>)("%s, %s", (_name, way, fields, end) => {
  test.each([
    ["a repeat", "t"],
    ["a repeat without the right", "$SYS/t"],
  ])("%s is not acked when the store fails the first", async (_what, topic) => {
    const { world, p } = await setUp(fields, way);
    world.store.fate = () => ({ error: tooMany, when: "later" });
    p.say(exactly(7), exactly(7, topic));
    await world.advance(100);
    expect([p.take(), p.isClosed]).toEqual([end, true]);
  });

  test("a repeat is not acked when the first is held back in vain", async () => {
    const { world, p } = await setUp(fields, way);
    world.store.refusal = full;
    p.say(exactly(7), exactly(7));
    await world.advance(20_000);
    expect([p.take(), p.isClosed]).toEqual([end, true]);
  });

  test("a repeat is acked when the first is held back and then stored", async () => {
    const { world, p, stored } = await setUp(fields, way);
    world.store.refusal = full;
    p.say(exactly(7), exactly(7));
    await world.advance(100);
    world.store.recover();
    await world.advance(500);
    expect(p.take()).toEqual(["pubrec #7", "pubrec #7"]);
    expect(stored.take()).toEqual(["publish t x q2 #1"]);
  });
});

test("a durable repeat does not stand in for a retained message that found no room", async () => {
  const { world, p, stored } = await setUp(durable);
  const retained = publishing("t", "x", { qos: 2, id: 7, retain: true });
  world.store.refusesGrowth = full;
  vi.spyOn(PublishPath.prototype, "record").mockImplementationOnce((_message, _plan, done) =>
    done(tooMany, undefined),
  );
  p.say(retained, retained);
  await world.advance(20_000);
  expect([p.take(), stored.take()]).toEqual([["disconnect 0x97"], []]);
});

test("a repeat does not end the connection when a later message under its id is refused", async () => {
  const { world, p } = await setUp({ cleanStart: true });
  world.store.keepsAnswers = true;
  const release = { type: "pubrel", packetId: 7, reasonCode: 0, properties: {} } as const;
  p.say(exactly(7), exactly(7), release, exactly(7));
  await world.advance();
  world.store.kept[0]!.commit();
  world.store.kept[1]!.fail(tooMany);
  await world.advance();
  expect(p.take()).toEqual(["pubrec #7", "pubrec #7", "pubcomp #7", "pubrec #7 0x97"]);
});

test("a repeat without the right is not refused while its id stays taken", async () => {
  const { world, p } = await setUp({ cleanStart: true });
  p.say(exactly(7));
  await world.advance(100);
  p.say(exactly(7, "$SYS/t"));
  await world.advance(100);
  expect(p.take()).toEqual(["pubrec #7", "pubrec #7"]);
});
