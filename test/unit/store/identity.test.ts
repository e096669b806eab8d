import { expect, onTestFinished, test, vi } from "vitest";
import { systemClock, systemRandom } from "../../../src/base/index.ts";
import { ensureStoreId } from "../../../src/store/identity.ts";
import {
  countTtvs,
  decodeSparseBatch,
  encodeSparseBatch,
  identityKey,
  type LocalStore,
  MemoryMachine,
  openLocalStore,
  type Positions,
  SparseDispatch,
} from "../../../src/store/index.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";

async function open(memory = new MemoryMachine(systemClock)): Promise<LocalStore> {
  const { store } = await openLocalStore({ memory, settings: { shards: 1 } });
  // One whose power was cut never ends its close.
  onTestFinished(() => void store.close());
  return store;
}
const put = (store: LocalStore, value: string) => append(store, appendRequest("t", value));
/** As a program keeps them. */
const stored = (positions: Positions): Map<number, number> =>
  new Map(JSON.parse(JSON.stringify([...positions])));
const coded = (code: string) => expect.objectContaining({ code });
const filterOf = (start: Positions) => ({ filter: "#", start, context: "#" });

async function readFrom(store: LocalStore, positions: Positions): Promise<Reader> {
  const reader = new Reader(store, ["#"], positions);
  await vi.waitUntil(() => reader.subscriber.atTail, { interval: 1 });
  return reader;
}

test("positions of another store are refused wherever they are given, though they lie within this one", async () => {
  const [store, other] = [await open(), await open()];
  await put(store, "early");
  await put(other, "elsewhere");
  await put(store, "late");
  const { subscriber } = await readFrom(store, new Map());
  const none = new Map();
  for (const given of [other.tail(), (await readFrom(other, none)).subscriber.positions()]) {
    const positions = stored(given);
    const calls = [
      () => new Reader(store, ["#"], positions),
      () => new Reader(store, ["#"], none, { start: positions }),
      () => subscriber.setFilter(filterOf(positions)),
      () => countTtvs(store, { filters: [], positions, toUs: 0, isCounted: () => true }).next(),
      () => store.operator.waiting([], { positions, nowUs: 0 }),
    ];
    for (const call of calls) {
      await expect(async () => call()).rejects.toThrow(coded("STORE_POSITION_FOREIGN"));
    }
  }
});

test("a store takes its own positions after a power cut, and plain times", async () => {
  const memory = new MemoryMachine(systemClock);
  const first = await open(memory);
  await put(first, "before");
  const positions = stored(first.tail());
  memory.crash();
  const store = await open(memory);
  await put(store, "after");
  expect((await readFrom(store, positions)).values).toEqual(["after"]);
  positions.delete(identityKey);
  expect((await readFrom(store, positions)).values).toEqual(["after"]);
});

test("on a full volume a store keeps its identity; one that has none says so, and does not wait", async () => {
  const store = await open();
  const ensure = () => ensureStoreId(store.meta, { full: true }, systemRandom);
  expect(await ensure()).toBe(store.tail().get(identityKey));
  await store.meta.transact(async (tx) => tx.delete("store_id"));
  await expect(ensure()).rejects.toThrow(coded("STORE_DISK_FULL"));
});

test("positions of a dropped database are refused, also when its name is there again", async () => {
  const store = await open();
  const spec = { name: "d", shards: 1, topics: ["t"] };
  const [shard] = (await store.operator.createDatabase(spec)).shards;
  const positions = stored(store.tail());
  await store.operator.dropDatabase("d");
  await store.operator.createDatabase(spec);
  await put(store, "new");
  expect(() => new Reader(store, ["#"], positions)).toThrow(
    expect.objectContaining({ code: "STORE_POSITION_GONE", details: { shard } }),
  );
  positions.delete(shard!);
  expect((await readFrom(store, positions)).values).toEqual(["new"]);
});

test("a remote consumer gets the identity with its positions; a refusal ends no subscription", async () => {
  const [store, other] = [await open(), await open()];
  const onReady = vi.fn();
  const dispatch = new SparseDispatch(store, { onReady });
  const plain = { filters: [filterOf(new Map())], positions: new Map(), window: 9 };
  dispatch.add(1, plain);
  expect(() => dispatch.add(1, { ...plain, positions: other.tail() })).toThrow(
    coded("STORE_POSITION_FOREIGN"),
  );
  await put(store, "v");
  await vi.waitUntil(() => onReady.mock.calls.length > 0, { interval: 1 });
  const [share] = decodeSparseBatch(encodeSparseBatch(dispatch.take()!)).subscriptions;
  expect(share?.positions).toEqual(store.tail());
  expect(() => other.checkPositions(share!.positions)).toThrow(coded("STORE_POSITION_FOREIGN"));
  dispatch.close();
});

test("a reader may have more filters than fit on the stack", async () => {
  const store = await open();
  await put(store, "v");
  const positions = new Map();
  const filters = Array(150_000).fill(filterOf(positions));
  const count = countTtvs(store, { filters, positions, toUs: 0, isCounted: () => true });
  expect.soft(() => count.next()).not.toThrow();
  expect.soft(() => new Reader(store, Array(filters.length).fill("#"), positions)).not.toThrow();
  const { streams } = await store.operator.waiting(filters, { positions, nowUs: 0 });
  expect(streams).toHaveLength(1);
});
