// What clients may add to, and take from, the state of a store whose quota is used up.

import { expect, test, vi } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import { Group } from "../../../src/store/group.ts";
import { type LocalStore, storeErrors } from "../../../src/store/index.ts";
import { Shard } from "../../../src/store/shard.ts";
import { WriteGate } from "../../../src/store/write-gate.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type ConnectFields, subscribing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const usedUp = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });

test.each([0, 1] as const)("R91: at the quota QoS %i clears a retained message", async (qos) => {
  const world = await BrokerWorld.start();
  const p = await world.connect("p");
  p.publish("t", "kept", { retain: true });
  await world.advance();
  p.take();
  world.store.refusal = usedUp;
  p.publish("t", "", { retain: true, qos });
  await world.advance();
  expect(p.take()).toEqual(qos === 0 ? [] : ["puback #1 0x10"]);
  const s = await world.connect("s");
  s.subscribe("t");
  await world.advance();
  expect(s.take()).toEqual(["suback #1 0x01"]);
});

test("beyond the reserve no session, filter or retained message is added; those there go on", async () => {
  const world = await BrokerWorld.start();
  (await world.connect("old", durable)).subscribe("a");
  await world.advance();
  vi.spyOn(world.store, "growthRefusal", "get").mockReturnValue(usedUp);
  expect((await world.connect("new", durable)).take()).toEqual(["connack 0x97"]);
  const old = await world.connect("old", durable);
  old.say(subscribing(["a", "b"]));
  const passing = await world.connect("passing");
  passing.publish("r", "x", { retain: true });
  await world.advance(15_100);
  passing.subscribe("b");
  await world.advance();
  expect(old.take()).toEqual(["connack 0x00 present", "suback #1 0x01 0x97"]);
  expect(passing.take()).toEqual(["puback #1 0x97", "suback #1 0x01"]);
  expect((await world.connect("old", { ...durable, cleanStart: true })).isClosed).toBe(false);
});

test("where maps refuse puts a session is resumed, and what it acks stays acked", async () => {
  const world = await BrokerWorld.start();
  const first = (await world.connect("s", durable)).subscribe("a");
  (await world.connect("p")).publish("a", "x");
  await world.advance();
  first.drop();
  using _full = vi.spyOn(Group.prototype, "putRefusal", "get").mockReturnValue(usedUp);
  const second = await world.connect("s", durable);
  expect(second.take()).toEqual(["connack 0x00 present", "publish a x q1 #1 dup"]);
  second.ack("puback", 1).disconnect();
  await world.advance();
  await world.crash();
  expect((await world.connect("s", durable)).take()).toEqual(["connack 0x00 present"]);
});

test("a retained message waits for room in the state; when its time is over, only it is refused", async () => {
  const world = await BrokerWorld.start();
  (await world.connect("s", durable)).subscribe("t");
  const p = await world.connect("p");
  const refusal = vi.spyOn(world.store, "growthRefusal", "get").mockReturnValue(usedUp);
  p.publish("t", "x", { retain: true });
  await world.advance(1_000);
  refusal.mockReturnValue(undefined);
  await world.advance(200);
  expect(p.take()).toEqual(["puback #1"]);
  refusal.mockReturnValue(usedUp);
  p.publish("t", "y", { retain: true, id: 2 }).publish("t", "z", { id: 3 });
  await world.advance(15_100);
  expect(p.take()).toEqual(["puback #2 0x97", "puback #3"]);
});

test("a retained message at QoS 0 that the state has no room for reaches who is connected", async () => {
  const world = await BrokerWorld.start();
  const s = (await world.connect("s")).subscribe("t");
  const p = await world.connect("p");
  vi.spyOn(world.store, "growthRefusal", "get").mockReturnValue(usedUp);
  p.publish("t", "x", { retain: true, qos: 0 });
  await world.advance();
  expect(s.take()).toEqual(["suback #1 0x01", "publish t x q0"]);
});

test("filters that come all at once count against the quota while they wait to be written", async () => {
  const quotaBytes = 2 * 2 ** 20;
  const world = await BrokerWorld.start({ quotaBytes, isWhole: true });
  const clients = [];
  for (let n = 0; n < 30; n++) clients.push(await world.connect(`c${n}`, durable));
  const filters = Array.from({ length: 10 }, (_, n) => `${n}`.repeat(4_000));
  for (const client of clients) client.say(subscribing(filters));
  await world.advance(500);
  const granted = clients.filter((client) => client.take()[0]?.endsWith("0x01"));
  expect(granted.length).toBeGreaterThan(0);
  expect(granted.length * 40_000).toBeLessThan(quotaBytes / 3);
  await world.advance(10_000);
  expect(world.store.growthRefusal).toBeUndefined();
});

test("a repeat at QoS 2 is not refused: the next message under its id would be lost", async () => {
  const world = await BrokerWorld.start();
  const s = (await world.connect("s")).subscribe("t");
  const send = async (payload: string) => {
    const p = await world.connect("p", durable);
    p.take();
    p.publish("t", payload, { qos: 2, id: 1 });
    await world.advance(15_100);
    return p;
  };
  (await send("one")).drop();
  world.store.refusal = usedUp;
  expect((await send("one")).take()).toEqual(["disconnect 0x97"]);
  world.store.refusal = undefined;
  const p = await send("one");
  p.ack("pubrel", 1);
  await world.advance();
  expect(p.take()).toEqual(["pubrec #1", "pubcomp #1"]);
  await send("two");
  expect(s.take().slice(1)).toEqual(["publish t one q1 #1", "publish t two q1 #2"]);
});

test("rows that wait for their store do not keep a small write buffer full", async () => {
  const world = await BrokerWorld.start({ quotaBytes: 16 * 2 ** 20, shards: 4, isWhole: true });
  const p = await world.connect("p");
  for (let id = 1; id <= 200; id++) {
    p.publish(`r/${id}`, "x".repeat(10_000), { retain: true, id });
    await world.advance(2);
  }
  await world.advance(100);
  expect(p.take().length).toBe(200);
});

test("a publish is not tried again without end where a shard has failed and the log has room", async () => {
  const world = await BrokerWorld.start();
  (await world.connect("s", durable)).subscribe("t");
  const p = await world.connect("p");
  using cooks = vi.spyOn(Shard.prototype, "cook");
  (await world.connect("other")).publish("r", "x", { retain: true });
  await world.advance();
  (cooks.mock.contexts[0] as Shard).fail(storeErrors.failed({ reason: "broken" }));
  const waits = vi.spyOn(world.store, "onceWritable");
  p.publish("t", "x");
  await world.advance(15_100);
  expect(waits.mock.calls.length).toBe(1);
  expect(p.take()).toEqual(["puback #1 0x83"]);
});

test.each(["the quota", "its user's limit"])(
  "a CONNECT that is refused for %s leaves the connection before it",
  async (limit) => {
    const sessionsPerUserMax = limit === "the quota" ? 2 : 1;
    const world = await BrokerWorld.start({ sessions: { sessionsPerUserMax } });
    await world.connect("other", durable);
    const first = await world.connect("c");
    if (limit === "the quota") world.store.refusesGrowth = usedUp;
    expect((await world.connect("c", durable)).take()).toEqual(["connack 0x97"]);
    first.subscribe("t");
    await world.advance();
    expect(first.take()).toEqual(["suback #1 0x01"]);
    expect((await world.connect("c")).isClosed).toBe(false);
  },
);

test.each([
  [1, 900_000],
  [15, 60_000],
])(
  "%i retained of %i bytes that a fleet leaves unacked fill no quota",
  async (count, sizeBytes) => {
    const world = await BrokerWorld.start({ quotaBytes: 32 * 1024 * 1024, isWhole: true });
    Object.assign(world.store, { room: world.store.inner.room });
    const random = new SeededRandom(1);
    const p = await world.connect("p");
    for (let n = 0; n < count; n++) {
      p.publish(`fw/${n}`, random.bytes(sizeBytes / 2).toString("hex"), { retain: true });
      await world.advance();
    }
    for (let n = 0; n < 40; n++) {
      const device = (await world.connect(`d${n}`, durable)).subscribe("fw/#");
      await world.advance(200);
      device.drop();
    }
    expect(world.store.inner).toHaveProperty("counters.quotaFullTimes", 0);
    const last = await world.connect("d39", durable);
    await world.advance(200);
    expect(last.take().filter((line) => line.startsWith("publish"))).toHaveLength(count);
  },
);

test("beyond the reserve a session comes back with a small will, not with a large one", async () => {
  const world = await BrokerWorld.start();
  const willOf = (sizeBytes: number) =>
    ({
      will: { topic: "w", payload: Buffer.alloc(sizeBytes), qos: 1, retain: false, properties: {} },
    }) as const;
  const first = await world.connect("s", { ...durable, ...willOf(5000) });
  vi.spyOn(world.store, "growthRefusal", "get").mockReturnValue(usedUp);
  const answer = async (clientId: string, fields: ConnectFields) =>
    (await world.connect(clientId, fields)).take();
  expect(await answer("s", { ...durable, ...willOf(5000) })).toEqual(["connack 0x97"]);
  expect(await answer("s", { cleanStart: false, ...willOf(5000) })).toEqual(["connack 0x97"]);
  expect(first.isClosed).toBe(false);
  expect(await answer("s", { ...durable, ...willOf(4000) })).toEqual(["connack 0x00 present"]);
  expect((await world.connect("c", { cleanStart: true, ...willOf(5000) })).isClosed).toBe(false);
});

/** `d/#` has a database in a group that is full; a durable session wants `d` and `t`. */
async function startBesideFull() {
  const world = await BrokerWorld.start({ group: { name: "small", quotaBytes: 1 } });
  const store = world.store.inner as LocalStore;
  const spec = { name: "d", topics: ["d/#"], shards: 1, group: "small" };
  await world.clock.complete(store.operator.createDatabase(spec));
  (await world.connect("s", durable)).subscribe("+");
  const p = await world.connect("p");
  p.publish("d", "fills");
  await world.advance();
  await world.clock.complete(store.checkpoint());
  await world.advance(2_000);
  p.take();
  world.store.refusalOf = store.refusalOf.bind(store) as () => undefined;
  world.store.onceWritable = store.onceWritable.bind(store);
  return { world, store, p };
}

test.each(["altered", "dropped"])(
  "who waits for a full database goes on when it is %s",
  async (how) => {
    const { world, store, p } = await startBesideFull();
    p.publish("d", "waits", { id: 2 });
    await world.advance(1_000);
    expect(p.take()).toEqual([]);
    await world.clock.complete<unknown>(
      how === "altered"
        ? store.operator.alterDatabase("d", { topics: [] })
        : store.operator.dropDatabase("d", { force: true }),
    );
    await world.advance();
    expect(p.take()).toEqual(["puback #2"]);
  },
);

test("who was refused by a full group does not wait for that one when another is busy", async () => {
  const { world, p } = await startBesideFull();
  p.publish("d", "refused", { id: 2 });
  await world.advance(15_100);
  p.publish("t", "taken", { id: 3 });
  await world.advance();
  expect(p.take()).toEqual(["puback #2 0x97", "puback #3"]);
  const busy = vi.spyOn(WriteGate.prototype, "refusal", "get");
  busy.mockReturnValue(storeErrors.bufferFull({ limitBytes: 1 }));
  p.publish("t", "waits", { id: 4 });
  await world.advance();
  busy.mockRestore();
  expect(p.take()).toEqual([]);
  await world.advance();
  expect(p.take()).toEqual(["puback #4"]);
});

test("what clears a retained message waits for a busy store, and not for its quota", async () => {
  const { world, p } = await startBesideFull();
  const busy = vi.spyOn(WriteGate.prototype, "refusal", "get");
  busy.mockReturnValue(storeErrors.bufferFull({ limitBytes: 1 }));
  p.publish("d/unwanted", "", { id: 2, retain: true });
  await world.advance();
  busy.mockRestore();
  expect(p.take()).toEqual([]);
  await world.advance(200);
  expect(p.take()).toEqual(["puback #2 0x10"]);
});

test("who was refused a retained clear may wait anew in the next outage", async () => {
  const { world, p } = await startBesideFull();
  const answersOver = async (outageMs: number, id: number) => {
    const busy = vi.spyOn(WriteGate.prototype, "refusal", "get");
    busy.mockReturnValue(storeErrors.bufferFull({ limitBytes: 1 }));
    p.publish("u/nwanted", "", { id, retain: true });
    await world.advance(outageMs);
    busy.mockRestore();
    await world.advance(200);
    return p.take();
  };
  expect(await answersOver(15_500, 2)).toEqual([expect.stringMatching(/^puback #2 0x[89]/)]);
  expect(await answersOver(200, 3)).toEqual(["puback #3 0x10"]);
});

test("the wait that a full group has used up does not count for another", async () => {
  const { world, p } = await startBesideFull();
  p.publish("d", "refused", { id: 2 });
  await world.advance(15_100);
  const busy = vi.spyOn(WriteGate.prototype, "refusal", "get");
  busy.mockReturnValue(storeErrors.bufferFull({ limitBytes: 1 }));
  p.publish("t", "waits", { id: 3 });
  await world.advance();
  busy.mockRestore();
  await world.advance();
  expect(p.take()).toEqual(["puback #2 0x97", "puback #3"]);
});

test("a write that fails once is tried again, though another group has used up the wait", async () => {
  const { world, p } = await startBesideFull();
  p.publish("d", "refused", { id: 2 });
  await world.advance(15_100);
  world.store.failAppends = storeErrors.bufferFull({ limitBytes: 1 });
  p.publish("t", "waits", { id: 3 });
  await world.advance();
  world.store.failAppends = undefined;
  await world.advance(200);
  expect(p.take()).toEqual(["puback #2 0x97", "puback #3"]);
});

test("the wait that a full group has used up counts for its other topics", async () => {
  const { world, p } = await startBesideFull();
  p.publish("d", "refused", { id: 2 });
  await world.advance(15_100);
  p.publish("d/other", "refused", { id: 3, retain: true });
  await world.advance();
  expect(p.take()).toEqual(["puback #2 0x97", "puback #3 0x97"]);
});

test.each([
  ["refusal", 1_000],
  ["refusesGrowth", 60_000],
] as const)(
  "who was refused a retained message for the state waits anew in the next outage (%s)",
  async (outage, laterMs) => {
    const world = await BrokerWorld.start();
    const p = await world.connect("p");
    world.store.refusesGrowth = usedUp;
    p.publish("t", "x", { retain: true, id: 1 });
    await world.advance(15_100);
    p.publish("t", "x", { retain: true, id: 2 });
    await world.advance();
    expect(p.take()).toEqual(["puback #1 0x97", "puback #2 0x97"]);
    world.store.refusesGrowth = undefined;
    await world.advance(laterMs);
    world.store[outage] = usedUp;
    p.publish("t", "y", { retain: true, id: 3 });
    await world.advance(1_000);
    world.store.refusesGrowth = undefined;
    world.store.recover();
    await world.advance(200);
    expect(p.take()).toEqual(["puback #3 0x10"]);
  },
);

test("the wait that a low volume has used up counts on while its free bytes change", async () => {
  const world = await BrokerWorld.start();
  (await world.connect("s", durable)).subscribe("+");
  const p = await world.connect("p");
  world.store.refusal = storeErrors.volumeLow({ dir: "data", freeBytes: 9_000 });
  p.publish("a", "refused", { id: 1 });
  await world.advance(15_100);
  world.store.refusal = storeErrors.volumeLow({ dir: "data", freeBytes: 8_000 });
  p.publish("b", "refused", { id: 2 });
  await world.advance();
  expect(p.take()).toEqual(["puback #1 0x97", "puback #2 0x97"]);
});
