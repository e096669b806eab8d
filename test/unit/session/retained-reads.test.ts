// What reads of retained messages take of memory (docs/decisions/161-retained-reads.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { MemoryCursor } from "../../../src/kv/memory-cursor.ts";
import type { RetainedStore } from "../../../src/session/retained.ts";
import type { MatchPage } from "../../../src/store/index.ts";
import { World } from "../../support/session-world.ts";

const topic = "a/a/a/a/a/a/a/a";
/** 128 filters that match it. */
const filters = Array.from({ length: 128 }, (_, n) => {
  const levels = [...n.toString(2).padStart(7, "0")].map((bit) => (bit === "1" ? "+" : "a"));
  return `a/${levels.join("/")}/#`;
});

async function start(retainedHeldBytesMax = 1) {
  const world = await World.start({ settings: { retainedHeldBytesMax } });
  const retain = (to: string, text: string) => world.publish("p", to, text, { retain: true });
  await retain(topic, "m".repeat(1024 * 1024));
  const frames: Buffer[] = [];
  let count = 0;
  const reader = async (filter: string, room = Number.POSITIVE_INFINITY, expiryS = 0) => {
    const client = await world.client(`c${count++}`).connect({ expiryS });
    client.room = room;
    client.onPublish = ({ frame }) => void frames.push(frame);
    await client.subscribe(filter);
    await world.advance(100);
    return client;
  };
  await reader("listed/#");
  const shard = world.store.state(topic);
  const read = shard.match.bind(shard);
  const match = vi.spyOn(shard, "match");
  /** Until what it returns is called. */
  const hang = () => {
    let end = (): void => undefined;
    const over = new Promise<void>((resolve) => (end = resolve));
    match.mockImplementation((...all) => over.then(() => read(...all)));
    return end;
  };
  return { world, shard, retain, reader, frames, match, hang };
}

test("few large pages are read at a time, and none for those who have gone", async () => {
  // They are held until their turns.
  const { world, reader, frames, match, hang } = await start(64 * 1024 * 1024);
  const goOn = hang();
  const all = [];
  for (const filter of filters.slice(0, 40)) all.push(await reader(filter));
  expect(match).toHaveBeenCalledTimes(8);
  expect(world.sessions.counters.retainedReadsHeld).toBe(32);
  // One shares a read with who leaves, and one asks for a read that was given up.
  await reader(filters[20]!);
  for (const client of all.slice(10)) await client.drop();
  await reader(filters[21]!);
  goOn();
  await world.advance(1000);
  expect(frames).toHaveLength(12);
  expect(match.mock.calls.filter(([, , { afterKey }]) => !afterKey)).toHaveLength(12);
});

test("large reads that hang hold up neither small ones nor other shards", async () => {
  const { world, shard, retain, reader, frames, hang } = await start();
  const topics = Array.from({ length: 20 }, (_, n) => `b/${n}`);
  const near = topics.find((one) => world.store.state(one) === shard)!;
  const far = topics.find((one) => world.store.state(one) !== shard)!;
  await retain(near, "m");
  await retain(far, "m".repeat(100_000));
  hang();
  for (const filter of [...filters.slice(0, 20), near, far]) await reader(filter);
  expect(frames.map(({ length }) => length)).toEqual([1, 100_000]);
});

test("reads that fail give their room back", async () => {
  const { world, reader, frames, match } = await start();
  match.mockRejectedValue(new Error("no disk"));
  for (const filter of filters.slice(0, 20)) await reader(filter);
  match.mockRestore();
  await world.advance(5000);
  expect(frames).toHaveLength(20);
});

test("an UNSUBSCRIBE of many filters reads only for the one that is left", async () => {
  const { world, reader } = await start();
  const client = await reader(filters[0]!, 0);
  for (const filter of filters.slice(1)) await client.subscribe(filter);
  const read = vi.spyOn(world.sessions.retained as RetainedStore, "readPage");
  await world.clock.complete(client.session!.unsubscribe(filters.slice(0, -1)));
  await world.advance(100);
  expect([...new Set(read.mock.calls.map(([filter]) => filter))]).toEqual(filters.slice(-1));
});

test("who wait for one large topic share its page, until it is retained anew", async () => {
  const { world, retain, reader, frames } = await start();
  for (let n = 0; n < 10; n++) await reader(topic, 0);
  expect(world.sessions.counters.retainedPagesDropped).toBe(0);
  await retain(topic, "n".repeat(20_000));
  await reader(topic);
  expect(frames.map(({ length }) => length)).toEqual([20_000]);
});

test("durable readers that do not ack hold one copy of a large message", async () => {
  const { reader, frames } = await start();
  for (const filter of [topic, topic, ...filters.slice(0, 3)]) await reader(filter, 10, 1000);
  expect([frames.length, new Set(frames).size]).toEqual([5, 1]);
});

/** 3,000 topics of one shard before the one that `d/+/+/#` finds; searches there hang at first. */
async function startSearches() {
  const world = await World.start({ machineSeed: 1 });
  const shard = world.anyStore.state("d/z/state/deeper");
  const topics = Array.from(
    { length: 3000 * world.anyStore.stateShards.length },
    (_, n) => `d/${n}`,
  );
  const near = topics.filter((one) => world.anyStore.state(one) === shard);
  const retain = (to: string) => world.publish("p", to, "m", { retain: true });
  for (const one of [...near, "d/z/state/deeper"]) await retain(one);
  const read = shard.match.bind(shard);
  const { promise: over, resolve: goOn } = Promise.withResolvers<void>();
  const isSearch = ({ vainRowsMax = 0 }: MatchPage) => vainRowsMax > 1000;
  const match = vi
    .spyOn(shard, "match")
    .mockImplementation((...all) =>
      isSearch(all[2]) ? over.then(() => read(...all)) : read(...all),
    );
  const searchCount = () => match.mock.calls.filter(([, , page]) => isSearch(page)).length;
  const reader = async (filter: string) => {
    const client = await world.client(filter).connect({ expiryS: 0 });
    await client.subscribe(filter);
    await world.advance(1000);
    return client;
  };
  return { world, near, reader, goOn, searchCount };
}

test("searches go two at a time, hold up no other read, and end with their clients", async () => {
  const { world, near, reader, goOn, searchCount } = await startSearches();
  const searchers = [];
  for (const first of ["d", "+"]) {
    for (const rest of ["+/#", "+/+", "+/+/#", "+/deeper/#", "+/deeper"]) {
      searchers.push(await reader(`${first}/+/${rest}`));
    }
  }
  expect(searchCount()).toBe(2);
  expect((await reader(`${near[7]}/#`)).take()).toHaveLength(2);
  for (const client of searchers.slice(4)) await client.drop();
  goOn();
  await world.advance(10_000);
  const found = searchers.slice(0, 4).map((client) => client.take());
  expect(found).toEqual(new Array(4).fill(["suback 1", expect.stringContaining("deeper")]));
  expect(searchCount()).toBe(4);
});

test("a page that is cut is counted, a full one is not", async () => {
  const { world, reader, goOn } = await startSearches();
  goOn();
  await reader("d/+");
  expect(world.sessions.counters.retainedPagesCut).toBe(0);
  await reader("d/+/+/#");
  expect(world.sessions.counters.retainedPagesCut).toBe(1);
});

test("a device below one of 100 first levels is found in a few trips, also in a new one", async () => {
  const world = await World.start({ machineSeed: 1 });
  const retain = (to: string) => world.publish("p", to, to, { retain: true });
  for (let n = 0; n < 4000; n++) await retain(`site${n % 100}/dev${n}/config`);
  const trips = vi.spyOn(MemoryCursor.prototype, "next");
  onTestFinished(() => trips.mockRestore());
  const found = async (filter: string) => {
    const client = await world.client(filter).connect({ expiryS: 0 });
    trips.mockClear();
    await client.subscribe(filter);
    await world.advance(1000);
    return client.take().slice(1);
  };
  await found("listed/#");
  expect(await found("+/dev1742/config")).toEqual([expect.stringContaining("site42/dev1742")]);
  expect(trips.mock.calls.length).toBeLessThan(4);
  await retain("new/dev1742/state");
  expect(await found("+/dev1742/#")).toHaveLength(2);
  expect(trips.mock.calls.length).toBeLessThan(10);
});

test.each([
  ["behind", ["own", "other"]],
  ["before", ["other", "own"]],
] as const)(
  "a filter that reads like another with its position shares no page with it: %s",
  async (_, order) => {
    const world = await World.start({
      settings: { retainedPageMax: 1 },
      store: { stateShards: 1 },
    });
    // So deep that both filters have one revision.
    const branch = "d/".repeat(12);
    const topics = [`${branch}a/t `, `${branch}b/t `];
    for (const name of topics) await world.publish("p", name, "m", { retain: true });
    const asked = { own: `${branch}+/t `, other: `${branch}+/t  0:${branch}a/t` };
    const got = { own: [] as string[], other: [] as string[] };
    for (const who of order) {
      const client = await world.client(who).connect({ expiryS: 0 });
      client.onPublish = (message) => void got[who].push(message.topic);
      await client.subscribe(asked[who]);
      await world.advance(100);
    }
    expect(got).toEqual({ own: topics, other: [] });
  },
);
