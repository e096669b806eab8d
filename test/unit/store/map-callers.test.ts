// Map shards under callers whose keys look like filters, and who use their memory again.

import { expect, test } from "vitest";
import type { MapShard, MapTransaction } from "../../../src/store/index.ts";
import { StoreMachine } from "../../support/store-machine.ts";

async function open(): Promise<{ shard: MapShard; m: StoreMachine }> {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  return { shard: (await m.boot()).store.state(""), m };
}

async function rowsOf(shard: MapShard, prefix: string): Promise<string[]> {
  const entries = await shard.list(prefix, { countMax: 10 });
  return entries.map(({ key, value }) => `${key}=${value}`);
}

test.each(["$", "c++/", "#1/", "a/#/"])(
  "of two transactions that count the keys under %s, one sees the key of the other",
  async (prefix) => {
    const { shard, m } = await open();
    const add = () =>
      shard.transact(async (tx) => {
        const { length } = await tx.list(prefix, 10);
        tx.put(`${prefix}${length}`, Buffer.from("v"));
      });
    await m.clock.complete(Promise.all([add(), add()]));
    expect(await m.clock.complete(rowsOf(shard, prefix))).toEqual([`${prefix}0=v`, `${prefix}1=v`]);
  },
);

test("a node by itself takes no reader of `fence/` in an idle `meta` for a late drop", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { meta } = (await m.boot()).store;
  await m.clock.advance(6_000);
  const read = meta.transact((tx) => tx.get("fence/north"));
  await expect(m.clock.complete(read)).resolves.toMatchObject({ value: undefined });
});

test("a transaction writes what a buffer held when it was put", async () => {
  const { shard, m } = await open();
  const scratch = Buffer.alloc(1);
  const done = shard.transact(async (tx) => {
    for (const letter of "ab") tx.put(`k/${letter}`, scratch.fill(letter));
  });
  await m.clock.complete(done);
  expect(await m.clock.complete(rowsOf(shard, "k/"))).toEqual(["k/a=a", "k/b=b"]);
});

test("a write whose guard waits for the disk writes what its buffer held at the call", async () => {
  const { shard, m } = await open();
  const scratch = Buffer.alloc(1);
  const written = [..."ab"].map((letter) => {
    const key = `k/${letter}`;
    const writes = [{ key, value: scratch.fill(letter) }];
    return new Promise((resolve) => shard.write(writes, [{ key, timeUs: undefined }], resolve));
  });
  await m.clock.complete(Promise.all(written));
  expect(await m.clock.complete(rowsOf(shard, "k/"))).toEqual(["k/a=a", "k/b=b"]);
});

test("a write that waited for the disk is answered when its decision throws", async () => {
  const { shard, m } = await open();
  const answers: unknown[] = [];
  const guards = [{ key: "k/a", timeUs: undefined }];
  const done = (error: { code: string } | undefined) => answers.push(error?.code);
  shard.write([{ key: "k/a", value: Buffer.from("a") }], guards, done);
  // A key that nobody has loaded.
  guards.push({ key: "k/unknown", timeUs: undefined });
  const next = shard.transact(async (tx) => {
    tx.assertAbsent("k/a");
    tx.put("k/b", Buffer.from("b"));
  });
  await m.clock.complete(next);
  expect(answers).toEqual([expect.any(String)]);
  expect(await m.clock.complete(rowsOf(shard, "k/"))).toEqual(["k/b=b"]);
});

test("a write without conditions does not look at each of those that wait for the disk", async () => {
  const { shard, m } = await open();
  let lookCount = 0;
  const written: Array<Promise<unknown>> = [];
  for (let n = 0; n < 500; n++) {
    const guarded = {
      get key() {
        lookCount++;
        return `guarded/${n}`;
      },
      value: undefined,
    };
    const guards = [{ key: `guarded/${n}`, timeUs: undefined }];
    written.push(new Promise((resolve) => shard.write([guarded], guards, resolve)));
    const blind = { key: `blind/${n}`, value: undefined };
    written.push(new Promise((resolve) => shard.write([blind], [], resolve)));
  }
  expect(lookCount).toBeLessThan(10 * 500);
  expect(new Set(await m.clock.complete(Promise.all(written)))).toEqual(new Set([undefined]));
});

test("a key holds writes back until the last that waits with it is decided, and no longer", async () => {
  const { shard, m } = await open();
  const order: string[] = [];
  const write = (name: string, key: string, guard?: string): void => {
    const guards = guard === undefined ? [] : [{ key: guard, timeUs: undefined }];
    shard.write([{ key, value: undefined }], guards, () => order.push(name));
  };
  // Refused as it is decided, while the next one waits.
  shard.write([{ key: "k", value: undefined }], [{ key: "once", timeUs: 1 }], () => {
    write("held", "k");
    write("passing", "once");
  });
  write("second", "k", "other");
  await m.clock.runUntil(() => order.length === 3);
  expect(order).toEqual(["passing", "second", "held"]);
});

const v = Buffer.from("v");

test.each<[string, (tx: MapTransaction) => unknown]>([
  ["a put", (tx) => tx.put("k/large", Buffer.alloc(1024 * 1024))],
  ["a range", (tx) => tx.deletePrefix("k/")],
  [
    "a precondition",
    (tx) => {
      for (let n = 0; n < 10_000; n++) void tx.get(`other/${n}`);
      tx.assertAbsent("k/0");
    },
  ],
])("%s that a limit refused is not committed, though the body goes on", async (_, refused) => {
  const { shard, m } = await open();
  const rows = Array.from({ length: 1_001 }, (_, n) => ({ key: `k/${n}`, value: v }));
  await m.clock.complete(new Promise((resolve) => shard.write(rows, [], resolve)));
  const done = shard.transact(async (tx) => {
    tx.put("before", v);
    await expect(async () => refused(tx)).rejects.toMatchObject({ code: "STORE_LIMIT_REACHED" });
    tx.put("behind", v);
  });
  await m.clock.complete(done);
  expect(await m.clock.complete(rowsOf(shard, "be"))).toEqual(["before=v", "behind=v"]);
  expect(await m.clock.complete(shard.list("k/", { countMax: 2_000 }))).toHaveLength(1_001);
});

test("a transaction whose body has ended takes no more calls", async () => {
  const { shard, m } = await open();
  const { value: tx } = await m.clock.complete(shard.transact(async (tx) => tx));
  const calls = [() => tx.put("k", v), () => tx.assertAbsent("k"), () => tx.deletePrefix("k")];
  for (const call of calls) {
    await expect(async () => call()).rejects.toMatchObject({ code: "STORE_ARGUMENT_INVALID" });
  }
});

async function openWith(...keys: string[]): ReturnType<typeof open> {
  const { shard, m } = await open();
  const rows = keys.map((key) => ({ key, value: v }));
  await m.clock.complete(new Promise((resolve) => shard.write(rows, [], resolve)));
  return { shard, m };
}

test.each([
  ["a", ["c/1", "c/2"]],
  ["c/1", ["c/2"]],
  ["d", []],
])("a page behind %s has only keys under its prefix", async (afterKey, keys) => {
  const { shard, m } = await openWith("a/1", "b/1", "c", "c/1", "c/2", "d/1");
  const page = { afterKey, countMax: 10 };
  const listed = await m.clock.complete(shard.list("c/", page));
  const { entries } = await m.clock.complete(shard.match("c", "+", page));
  for (const found of [listed, entries]) expect(found.map(({ key }) => key)).toEqual(keys);
});

test("a match of no rows has none", async () => {
  const { shard, m } = await openWith("a/1");
  expect((await m.clock.complete(shard.match("a", "#", { countMax: 0 }))).entries).toEqual([]);
});

test.each(["a\u00001", "a/\ud800"])(
  "%j, which no key holds, finds no other's row",
  async (text) => {
    const { shard, m } = await openWith("k/a/1", "k/a/\ufffd");
    const key = `k/${text}`;
    await m.clock.complete(rowsOf(shard, ""));
    expect(await m.clock.complete(shard.get(key))).toBeUndefined();
    expect(await m.clock.complete(rowsOf(shard, key))).toEqual([]);
    await m.clock.complete(shard.scan(key, (found) => expect.unreachable(found)));
    expect((await m.clock.complete(shard.match("k", text, { countMax: 9 }))).keysRead).toBe(0);
    const guarded = new Promise((resolve) =>
      shard.write([], [{ key, timeUs: undefined }], resolve),
    );
    expect(await m.clock.complete(guarded)).toBeUndefined();
  },
);

test.each([[[]], [["a/1"]]])("reads of a closed store say so, with the rows %j", async (keys) => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const shard = store.state("");
  const rows = keys.map((key) => ({ key, value: v }));
  await m.clock.complete(new Promise((resolve) => shard.write(rows, [], resolve)));
  await m.clock.complete(store.close());
  const page = { countMax: 9 };
  const reads = [shard.get("a/1"), shard.list("", page), shard.match("a", "#", page)];
  const outcomes = await m.clock.complete(Promise.allSettled([...reads, shard.scan("", () => 0)]));
  for (const outcome of outcomes)
    expect(outcome).toMatchObject({ reason: { code: "STORE_CLOSED" } });
});
