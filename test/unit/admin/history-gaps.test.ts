// Readers of the past and generations that are dropped before they come to them: pages of the API,
// exports, and the loop of an embedding program.

import { expect, test } from "vitest";
import type { AnswerOf } from "../../../src/admin/client.ts";
import { messageHandlers } from "../../../src/admin/handlers/messages.ts";
import { Tasks } from "../../../src/admin/tasks.ts";
import { Totals } from "../../../src/admin/totals.ts";
import { SeededRandom, SimDisk, silentLogger, sleep } from "../../../src/base/index.ts";
import { InsideFace } from "../../../src/node/embed/inside.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { adminSettings } from "../../support/admin-world.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing } from "../../support/raw-mqtt.ts";

type Page = AnswerOf<"queryHistory">;

/** Three generations of `each` messages of `a/1` in one shard, and between them as many of `b/1`. */
async function stored(each = 4) {
  const world = await BrokerWorld.start({ shards: 1 });
  const { clock } = world;
  const store = world.store.inner as LocalStore;
  const { operator } = store;
  await clock.complete(operator.createDatabase({ name: "other", shards: 1, topics: ["b/#"] }));
  const s = await world.connect("s", { properties: { sessionExpiryS: 36_000 } });
  s.subscribe("+/1", { qos: 1 });
  await world.advance(200);
  s.drop();
  const p = await world.connect("p");
  const endsUs: number[] = [];
  for (let generation = 0; generation < 3; generation++) {
    for (let id = 1; id <= each; id++) {
      p.say(publishing("a/1", "m", { id }), publishing("b/1", "m", { id: each + id }));
      if (each < 10 || id % 40 === 0) await world.advance(50);
    }
    await clock.complete(operator.rotate("messages"));
    await world.advance(500);
    endsUs.push(clock.wallUs());
  }
  const drop = (generations: number) =>
    clock.complete(
      operator.dropUntil(endsUs[generations - 1]!, { database: "messages", force: true }),
    );
  const access = { rightsOf: () => () => true };
  const handlers = messageHandlers(
    () => ({ store, access }) as never,
    clock,
    new Totals(clock),
    adminSettings.publishLimits,
  );
  const ask = (query: object, user?: string) => {
    const input = { query: { filter: "#", count: "none", ...query } };
    return clock.complete(
      handlers.queryHistory(input as never, { user } as never, () => false) as Promise<Page>,
    );
  };
  const rest = async (first: Page, query: object) => {
    const pages = [first];
    for (let after = first.next; after !== undefined; after = pages.at(-1)?.next) {
      pages.push(await ask({ ...query, after }));
    }
    const count = pages.flatMap(({ items }) => items).length;
    return { count, missed: pages.flatMap(({ missed }) => missed ?? []) };
  };
  return { world, clock, store, endsUs, drop, ask, rest };
}

test("a page says how many of its range are gone, and nothing where none can be", async () => {
  const { drop, ask, endsUs } = await stored();
  expect(await ask({})).not.toHaveProperty("missed");
  await drop(1);
  const page = await ask({});
  expect([page.items.length, page.missed]).toEqual([20, { count: 4, estimated: false }]);
  for (const query of [{ filter: "b/#" }, { fromUs: endsUs[0] }]) {
    expect(await ask(query), JSON.stringify(query)).not.toHaveProperty("missed");
  }
  const part = await ask({ toUs: page.items[1]?.timeUs });
  expect(part.missed).toEqual({ count: 4, estimated: true });
});

test("what is dropped between two pages is told once, however many pages lie across it", async () => {
  const { drop, ask, rest } = await stored();
  const first = await ask({ limit: 1 });
  await drop(2);
  const missed = [{ count: 8, estimated: true }];
  expect(await rest(first, { limit: 1 })).toEqual({ count: 17, missed });
});

test("a gap that grows while pages lie across it is told again, as an upper bound", async () => {
  const { drop, ask, rest } = await stored();
  await drop(1);
  const first = await ask({ limit: 2 });
  await drop(2);
  expect((await rest(first, { limit: 2 })).missed).toEqual([
    { count: 4, estimated: false },
    { count: 8, estimated: true },
  ]);
});

test("a user hears of a gap, but no count: that is of topics of others too", async () => {
  const { drop, ask } = await stored();
  await drop(1);
  expect((await ask({}, "u")).missed).toEqual({ estimated: true });
});

test("an export reports what was gone before it counted, also across a pause", async () => {
  const { clock, store, drop } = await stored(400);
  await drop(1);
  const random = new SeededRandom(1);
  const disk = new SimDisk({ clock, random });
  await clock.complete(disk.makeDir("admin"));
  const parts = { disk, clock, random, logger: silentLogger };
  const tasks = await clock.complete(Tasks.open("admin", parts));
  tasks.begin({ operator: store.operator, messages: store, door: undefined as never });
  const { id } = await clock.complete(tasks.start("export", { filter: "#" }));
  while (tasks.get(id).done === 0) await clock.complete(sleep(clock, 1));
  await clock.complete(tasks.steer(id, "pause"));
  await clock.complete(sleep(clock, 500));
  await clock.complete(tasks.steer(id, "resume"));
  await clock.complete(sleep(clock, 2000));
  expect(tasks.get(id)).toMatchObject({ state: "done", report: { messages: 2000, missed: 400 } });
});

test("a program's history counts what was dropped while it read", async () => {
  // More than it reads ahead.
  const each = 400;
  const { world, clock, store, drop } = await stored(each);
  const inside = new InsideFace({ store, clock, broker: world.broker });
  const countOf = async (messages: AsyncIterable<unknown>) => {
    let count = 0;
    for await (const _ of messages) count++;
    return count;
  };
  const messages = inside.history("a/#");
  await clock.complete(messages.next());
  expect(messages.lostCount).toBe(0);
  await drop(2);
  const count = 1 + (await clock.complete(countOf(messages)));
  expect(count).toBeLessThan(3 * each);
  expect(messages.lostCount).toBeGreaterThanOrEqual(3 * each - count);
  expect(messages.lostCount).toBeLessThanOrEqual(2 * each);
  const empty = inside.history("a/#", { fromUs: 2, untilUs: 2 });
  expect([await clock.complete(countOf(empty)), empty.lostCount]).toEqual([0, 0]);
});

test("what has expired in several streams at once is told once by the pages across it", async () => {
  const { world, clock, store, ask, rest } = await stored(0);
  const s = await world.connect("all", { properties: { sessionExpiryS: 36_000 } });
  s.subscribe("#", { qos: 1 });
  await world.advance(200);
  s.drop();
  const p = await world.connect("q");
  const properties = { messageExpiryS: 1 };
  let id = 0;
  for (let round = 0; round < 10; round++) {
    for (const topic of ["x", "y", "z"]) {
      p.say(publishing(topic, "m", { id: ++id, properties }));
      if (round === 9) p.say(publishing("kept", "m", { id: ++id }));
    }
    p.say(publishing("b/1", "m", { id: ++id }));
    await world.advance(50);
  }
  await clock.complete(store.operator.rotate("messages"));
  await world.advance(5000);
  await clock.complete(store.operator.repack());
  expect((await ask({})).missed?.count).toBe(30);
  for (const limit of [1, 2, 3]) {
    const { count, missed } = await rest(await ask({ limit }), { limit });
    expect([count, missed.reduce((sum, gap) => sum + gap.count!, 0)]).toEqual([13, 30]);
  }
});
