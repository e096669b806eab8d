// A publish that has come to nothing, and whose client was not told, is sent again: nothing that came
// behind it on that connection takes effect before.

import { describe, expect, test, vi } from "vitest";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type FakeStore, storeError } from "../../support/fake-store.ts";
import { publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };
const full = storeError("STORE_VOLUME_LOW", "limit");
const tooMany = storeError("STORE_LIMIT_REACHED", "limit");
const busy = storeError("STORE_WRITE_BUFFER_FULL", "retry");
const shared = { store: { barrier: () => Promise.resolve() } };
const kinds = [
  ["a node by itself", {}],
  ["a member", shared],
] as const;

/** With a durable session that wants `t`. */
async function start(options: BrokerWorldOptions): Promise<BrokerWorld> {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  (await world.connect("s", durable)).subscribe("t");
  await world.advance();
  return world;
}

/** Payloads of one character, as they were given to the store. */
const appended = ({ store }: BrokerWorld): string =>
  store.appended.map(({ frame }) => String.fromCharCode(frame.at(-1)!)).join("");

describe.each(kinds)("at %s", (_, options) => {
  test("nothing is stored behind a refusal that waits for its turn while the client goes", async () => {
    const world = await start(options);
    const p = await world.connect("p", durable);
    world.store.keepsAnswers = true;
    p.say(publishing("t", "1", { id: 1 }));
    await world.advance();
    world.store.failAppends = tooMany;
    p.say(publishing("t", "2", { id: 2 }));
    await world.advance();
    world.store.failAppends = undefined;
    p.say(publishing("t", "3", { id: 3 }));
    await world.advance();
    p.drop();
    await world.advance();
    world.store.kept[0]!.commit();
    await world.advance(500);
    expect(appended(world)).toBe("12");
  });

  test("what waited behind a refusal goes on when the client is told", async () => {
    const world = await start(options);
    const p = await world.connect("p", durable);
    world.store.keepsAnswers = true;
    p.say(publishing("t", "1", { id: 1 }), publishing("t", "2", { id: 2 }));
    await world.advance();
    world.store.keepsAnswers = false;
    world.store.kept[1]!.fail(tooMany);
    p.say(publishing("t", "3", { id: 3 }));
    await world.advance();
    world.store.kept[0]!.commit();
    await world.advance();
    expect(p.take()).toEqual(["puback #1", "puback #2 0x97", "puback #3"]);
  });

  test("a retained message without room ends a 3.1.1 client, and what it held up is not stored", async () => {
    const world = await start(options);
    const p = await world.connect("p", { level: 4 });
    world.store.refusesGrowth = full;
    p.say(publishing("t", "1", { id: 1, retain: true }), publishing("t", "2", { id: 2 }));
    await world.advance(16_000);
    expect(p.isClosed).toBe(true);
    expect(appended(world)).toBe("");
  });
});

test("subscribers in memory get no QoS 1 ahead of a held message whose client went", async () => {
  const world = await start({});
  const live = await world.connect("live", { cleanStart: true });
  live.subscribe("u");
  const p = await world.connect("p", durable);
  live.take();
  world.store.refusal = full;
  p.say(
    publishing("u", "1", { id: 1, retain: true }),
    publishing("u", "2", { id: 2 }),
    publishing("u", "3", { qos: 0 }),
  );
  await world.advance();
  await world.connect("p", durable);
  await world.advance(1000);
  expect(live.take()).toEqual(["publish u 3 q0"]);
});

test("a refusal is unheard as well while a hook keeps the end of the connection back", async () => {
  const authorizePublish = (_: unknown, { qos }: { qos: number }) =>
    qos === 0 ? new Promise<true>(() => undefined) : true;
  const world = await start({ hooks: [{ authorizePublish }] });
  const p = await world.connect("p", durable);
  world.store.keepsAnswers = true;
  p.say(publishing("t", "1", { id: 1 }), publishing("t", "2", { id: 2 }));
  await world.advance();
  world.store.kept[1]!.fail(tooMany);
  p.say(publishing("t", "3", { id: 3 }), publishing("t", "4", { qos: 0 }));
  await world.advance();
  p.drop();
  await world.advance();
  world.store.kept[0]!.commit();
  await world.advance();
  expect(appended(world)).toBe("12");
});

describe("a retained message at a member", () => {
  test("is not put again over a later one of its topic", async () => {
    const world = await start(shared);
    const p = await world.connect("p", durable);
    const shard = (world.store.inner as FakeStore).state("t");
    const write = shard.write.bind(shard);
    shard.write = (_writes, _guards, done) => {
      shard.write = write;
      world.clock.schedule(1, () => done(busy, 0));
    };
    p.say(...[1, 2].map((id) => publishing("t", `${id}`, { id, retain: true })));
    await world.advance(500);
    expect(p.take()).toEqual(["puback #1 0x97", "puback #2"]);
    const late = await world.connect("late", { cleanStart: true });
    late.subscribe("t", { qos: 0 });
    await world.advance();
    expect(late.take().at(-1)).toMatch(/^publish t 2 /);
  });

  test("that is put waits for no room for rows", async () => {
    const world = await start(shared);
    const p = await world.connect("p", durable);
    const shard = (world.store.inner as FakeStore).state("t");
    const write = shard.write.bind(shard);
    shard.write = (...all) => {
      world.store.refusesGrowth = full;
      write(...all);
    };
    p.say(publishing("t", "1", { id: 1, retain: true }), publishing("t", "2", { id: 2 }));
    await world.advance(500);
    expect(p.take()).toEqual(["puback #1", "puback #2"]);
  });
});

test("who has waited for room in vain takes those behind it along: its link may be dead", async () => {
  const world = await start(shared);
  const p = await world.connect("p", durable);
  const shard = (world.store.inner as FakeStore).state("t");
  const write = shard.write.bind(shard);
  shard.write = (writes, guards, done) => {
    shard.write = write;
    write(writes, guards, (...answer) => {
      world.store.refusal = full;
      done(...answer);
    });
  };
  p.say(publishing("t", "1", { id: 1, retain: true }), publishing("t", "2", { id: 2 }));
  // Room comes in the moment of the first refusal.
  const { counters } = world.broker;
  world.store.refusalOf = () => (counters.publishesRefused > 0 ? undefined : world.store.refusal);
  await world.advance(16_000);
  expect(p.take()).toEqual(["puback #1 0x97", "puback #2 0x97"]);
  expect(appended(world)).toBe("");
});

test("of those that waited for a decision, none is stored behind one that the store refuses at once", async () => {
  const world = await start(shared);
  const { store } = world;
  const p = await world.connect("p", { level: 4 });
  const append = store.append.bind(store);
  vi.spyOn(store, "append").mockImplementation((request, done) => {
    if (request.frame.at(-1) === 0x32) return done(tooMany, undefined);
    // The first is still on its way when the second is refused.
    world.clock.schedule(10, () => append(request, done));
  });
  p.say(
    publishing("t", "1", { id: 1, retain: true }),
    ...[2, 3].map((id) => publishing("t", `${id}`, { id })),
  );
  await world.advance(500);
  expect(p.isClosed).toBe(true);
  expect(appended(world)).toBe("1");
});

test("what a hook lets go behind the end of a connection comes before the next one's", async () => {
  let allow = (_: true): void => undefined;
  const allowed = new Promise<true>((resolve) => {
    allow = resolve;
  });
  const world = await start({ hooks: [{ authorizePublish: () => allowed }] });
  const watcher = (await world.connect("watcher")).subscribe("state", { qos: 0 });
  (await world.connect("p")).publish("state", "1", { qos: 0, retain: true }).disconnect();
  await world.advance();
  (await world.connect("p")).publish("state", "2", { qos: 0 });
  await world.advance();
  allow(true);
  await world.advance();
  expect(watcher.take().slice(1)).toEqual(["publish state 1 q0", "publish state 2 q0"]);
});
