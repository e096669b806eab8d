// Many subscriptions of one remote consumer, over the bytes of the wire, beside plain subscribers.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import {
  decodeSparseBatch,
  encodeSparseBatch,
  type LocalStore,
  type MissedReport,
  type Positions,
  SparseDispatch,
} from "../../src/store/index.ts";
import { amount } from "../support/amount.ts";
import { append, appendRequest, Reader, type Received } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

type Got = Omit<Received, "filters">;
type Remote = {
  readonly filters: readonly string[];
  readonly got: Got[];
  readonly missed: MissedReport[];
  readonly positions: Map<number, number>;
  granted: number;
  atTail: boolean;
};

/** The other end: it knows what the bytes say, and takes while its link has room. */
class Gateway {
  readonly dispatch: SparseDispatch;
  readonly remotes: Remote[] = [];
  readonly wire: Buffer[] = [];
  #hasRoom = true;

  constructor(m: StoreMachine, store: LocalStore, batchBytesMax = 1024 * 1024) {
    const onReady = (): void => void (this.#hasRoom && this.take());
    this.dispatch = new SparseDispatch(store, { clock: m.clock, batchBytesMax, onReady });
  }

  add(filters: readonly string[], window: number, from: Positions = new Map()): Remote {
    const positions = new Map(from);
    const remote = { filters, positions, got: [], missed: [], granted: window, atTail: false };
    const wanted = filters.map((filter) => ({ filter, start: new Map() }));
    this.dispatch.add(this.remotes.push(remote) - 1, { filters: wanted, positions, window });
    return remote;
  }

  grant(id: number, count: number): void {
    if (id >= this.remotes.length) return;
    this.remotes[id]!.granted += count;
    this.dispatch.grant(id, count);
  }

  setRoom(hasRoom: boolean): void {
    this.#hasRoom = hasRoom;
    if (hasRoom) this.take();
  }

  take(): void {
    const batch = this.dispatch.take();
    if (batch === undefined) return;
    this.wire.push(encodeSparseBatch(batch));
    const { ttvs, subscriptions } = decodeSparseBatch(this.wire.at(-1)!);
    expect(new Set(ttvs.map(({ ref }) => `${ref.shard} ${ref.timeUs}`)).size).toBe(ttvs.length);
    for (const { id, indexes, positions, missed, atTail } of subscriptions) {
      const remote = this.remotes[id]!;
      for (const { topic, frame, timeUs, ref } of indexes.map((index) => ttvs[index]!)) {
        remote.got.push({ topic, value: frame.toString(), timeUs, shard: ref.shard, ref });
      }
      for (const [shard, positionUs] of positions) remote.positions.set(shard, positionUs);
      remote.missed.push(...missed);
      remote.atTail = atTail;
    }
  }
}

async function boot(seed = 1): Promise<{ m: StoreMachine; store: LocalStore }> {
  const m = new StoreMachine({ seed, store: { blockCacheBytesMax: 4_096 } });
  return { m, store: (await m.boot()).store };
}

async function put(m: StoreMachine, store: LocalStore, topic: string, values: string[]) {
  await m.clock.complete(
    Promise.all(values.map((value) => append(store, appendRequest(topic, value)))),
  );
  await m.clock.advance(100);
}

async function plainly(
  m: StoreMachine,
  store: LocalStore,
  filters: readonly string[],
  from: Positions,
) {
  const reader = new Reader(store, filters, from);
  await m.clock.runUntil(() => reader.subscriber.atTail);
  reader.subscriber.close();
  const got = reader.received.map(({ filters: _, ...rest }): Got => rest);
  return { got, missed: reader.missedReports, positions: reader.subscriber.positions() };
}

/** Shards have no order among each other; that within each is kept. */
const byShard = (got: readonly Got[]): Got[] => got.toSorted((a, b) => a.shard - b.shard);
const numbered = (count: number): string[] => Array.from({ length: count }, (_, n) => `<v${n}>`);

const topics = ["a/1/x", "a/2/x", "a/2/y", "b", "b/c", "$s/x"];
const filters = ["#", "a/+/x", "+", "b/#", "$s/#", "+/2/#"];
const kinds = [
  ...Array<string>(8).fill("append"),
  ...["add", "add", "grant", "grant", "pass", "pass", "room", "take", "checkpoint", "rotate"],
];
const step = fc.record({
  kind: fc.constantFrom(...kinds),
  n: fc.nat(5),
  set: fc.subarray(filters, { minLength: 1 }),
});
const history = fc.array(step, { minLength: 30, maxLength: 90 });

test("each subscription gets what a plain one gets, in order, within its window, and resumes from its positions", async () => {
  const sizes = fc.constantFrom(1, 40, 4_096);
  const property = fc.asyncProperty(fc.nat(1_000), sizes, history, async (seed, size, steps) => {
    const { m, store } = await boot(seed);
    const gateway = new Gateway(m, store, size);
    const begins: Positions[] = [];
    const work: Array<Promise<unknown>> = [];
    for (const [at, { kind, n, set }] of steps.entries()) {
      const request = appendRequest(topics[n]!, `v${at}`, { publisher: `p${at % 3}` });
      if (kind === "append") work.push(append(store, request));
      else if (kind === "add") {
        begins.push(at % 2 === 0 ? new Map() : store.tail());
        gateway.add(set, n, begins.at(-1));
      } else if (kind === "grant") gateway.grant(n, set.length);
      else if (kind === "room") gateway.setRoom(n > 2);
      else if (kind === "take") gateway.take();
      else if (kind === "checkpoint") work.push(store.checkpoint());
      else if (kind === "rotate") work.push(store.rotate());
      else await m.clock.advance(n);
    }
    await m.clock.complete(Promise.all(work));
    const stops = gateway.remotes.map(({ got, positions, granted }) => {
      expect(got.length).toBeLessThanOrEqual(granted);
      return { count: got.length, positions: new Map(positions) };
    });
    for (const id of gateway.remotes.keys()) gateway.grant(id, 1_000);
    gateway.setRoom(true);
    await m.clock.advance(2_000);
    for (const [id, { filters: set, got, atTail }] of gateway.remotes.entries()) {
      expect(byShard(got)).toEqual(byShard((await plainly(m, store, set, begins[id]!)).got));
      expect(atTail).toBe(true);
      const { count, positions } = stops[id]!;
      const rest = await plainly(m, store, set, positions);
      expect(byShard(got.slice(count))).toEqual(byShard(rest.got));
    }
  });
  await fc.assert(property, { numRuns: amount(15, 30, 2_000) });
});

test("a TTV that 1,000 subscriptions want is on the wire once, from the slabs and at the tail", async () => {
  const { m, store } = await boot();
  const values = numbered(30);
  await put(m, store, "a", values.slice(0, 15));
  await m.clock.complete(store.rotate());
  const gateway = new Gateway(m, store, 30);
  gateway.setRoom(false);
  for (let n = 0; n < 1_000; n++) gateway.add([n % 2 === 0 ? "#" : "a"], 100);
  // A link that is slower than the disk.
  while (!gateway.remotes.every(({ atTail }) => atTail)) {
    await m.clock.advance(100);
    gateway.take();
  }
  gateway.setRoom(true);
  await put(m, store, "a", values.slice(15));
  const wire = Buffer.concat(gateway.wire).toString("latin1");
  expect(wire.match(/<v\d+>/g)).toEqual(values);
  for (const { got } of gateway.remotes) expect(got.map(({ value }) => value)).toEqual(values);
  expect(gateway.dispatch.counters).toMatchObject({ ttvs: 30, deliveries: 30_000 });
});

test("only the subscription that a drop overtook is told, as a plain one is", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store);
  const [slow, quick] = [gateway.add(["a"], 0), gateway.add(["a"], 100)];
  await put(m, store, "a", numbered(5));
  await m.clock.complete(store.rotate());
  await m.clock.complete(store.dropUntil(Number.MAX_SAFE_INTEGER));
  await put(m, store, "a", ["kept"]);
  const plain = await plainly(m, store, ["a"], slow.positions);
  gateway.grant(0, 100);
  await m.clock.advance(1_000);
  expect(slow.missed).toMatchObject([{ reason: "expired", count: 5 }]);
  expect(slow).toMatchObject({ got: plain.got, positions: plain.positions });
  expect([quick.got.length, quick.missed]).toEqual([6, []]);
});

test("for a consumer that takes nothing one batch is held, of 1,024 TTVs", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store);
  gateway.setRoom(false);
  const { got } = gateway.add(["a"], 10_000);
  await put(m, store, "a", numbered(1_100));
  gateway.take();
  expect(got).toHaveLength(1_024);
});

test("a backlog that fills each batch does not keep out the other subscriptions", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store, 1);
  gateway.setRoom(false);
  const remotes = ["a", "b", "c"].map((topic) => gateway.add([topic], 100));
  for (const topic of ["a", "b", "c"]) await put(m, store, topic, numbered(10));
  for (let batch = 0; batch < 9; batch++) {
    gateway.take();
    await m.clock.advance(100);
  }
  expect(remotes.map(({ got }) => got.length)).toEqual([3, 3, 3]);
});

test("filters change and subscriptions go while a dispatch runs; closed, it wants nothing", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store);
  const [changed, removed] = [gateway.add(["a"], 100), gateway.add(["b"], 100)];
  gateway.dispatch.setFilter(0, { filter: "b", start: store.tail() });
  gateway.dispatch.removeFilter(0, "a");
  gateway.setRoom(false);
  for (const topic of ["a", "b"]) await put(m, store, topic, [topic]);
  gateway.dispatch.remove(1);
  gateway.take();
  expect([changed.got.map(({ value }) => value), removed.got]).toEqual([["b"], []]);
  gateway.dispatch.close();
  expect(store.pools()).toMatchObject({ tail: 0, behind: 0 });
  expect(() => gateway.add(["a"], 1)).toThrow("closed");
});

test("a filter that was given twice is gone when it is removed once", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store);
  const { got } = gateway.add(["a", "a"], 100);
  await m.clock.advance(100);
  gateway.dispatch.removeFilter(0, "a");
  await put(m, store, "a", ["unwanted"]);
  expect(got).toEqual([]);
});

test("a store that is closed takes no subscription", async () => {
  const { m, store } = await boot();
  const gateway = new Gateway(m, store);
  await m.clock.complete(store.close());
  expect(() => gateway.add(["a"], 1)).toThrow("closed");
});
