import * as fc from "fast-check";
import { expect, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import type { DurableKv } from "../../../src/store/durable-kv.ts";
import { MapSlab } from "../../../src/store/map/map-slab.ts";
import { KvBench } from "../../support/store-parts.ts";

async function rig() {
  const bench = new KvBench();
  const kv = await bench.openKv();
  const memory = { heldBytes: 0 };
  const slab = new MapSlab(kv, bench.clock, bench.counters, (deltaBytes) => {
    memory.heldBytes += deltaBytes;
  });
  let timeUs = 0;
  const set = (key: string, value?: Buffer, isNew = false): void =>
    slab.set({ key, timeUs: ++timeUs, value, isNew });
  return { bench, slab, set, memory, writes: vi.spyOn(kv, "write") };
}

const value = Buffer.from([0, 0x80, 0xff]);

test("rows of many turns share a batch, which nobody has to ask for", async () => {
  const { bench, set, writes } = await rig();
  for (let turn = 0; turn < 20; turn++) {
    set(`k/${turn}`, value);
    await bench.clock.advance(1);
  }
  await bench.clock.advance(1100);
  expect(writes).toHaveBeenCalledTimes(1);
});

test("many bytes do not wait", async () => {
  const { bench, set, writes } = await rig();
  set("k", Buffer.alloc(2 * 1024 * 1024));
  await bench.clock.advance(1);
  expect(writes).toHaveBeenCalledTimes(1);
});

test("the records of some full windows come and go before the store hears of them", async () => {
  const { bench, set, writes } = await rig();
  const keys = Array.from({ length: 8000 }, (_, n) => `session/s/out/${String(n).padStart(16)}`);
  for (const key of keys) set(key, Buffer.alloc(20), true);
  await bench.clock.advance(100);
  for (const key of keys) set(key);
  await bench.clock.advance(1100);
  expect(writes).not.toHaveBeenCalled();
});

test("a listing waits for the rows under its prefix, and for no others", async () => {
  const { bench, slab, set, writes } = await rig();
  set("a/1", value);
  expect(await bench.run(slab.list("b/", { countMax: 9 }))).toEqual([]);
  expect(writes).not.toHaveBeenCalled();
  expect(await bench.run(slab.list("a/", { countMax: 9 }))).toMatchObject([{ key: "a/1", value }]);
});

test("a scan has the rows under its prefix, also those that are not written yet", async () => {
  const { bench, slab, set } = await rig();
  for (const key of ["a", "a/1/é", "a/2", "ab/1"]) set(key, value);
  const scanned = async (prefix: string): Promise<Array<[string, Buffer]>> => {
    const rows: Array<[string, Buffer]> = [];
    await bench.run(slab.scan(prefix, (...row) => rows.push(row)));
    return rows;
  };
  expect(await scanned("a/")).toEqual(["a/1/é", "a/2"].map((key) => [key, value]));
  expect(await scanned("")).toHaveLength(4);
});

test("a listing has a row that is set again while it waits", async () => {
  const { bench, slab, set, writes } = await rig();
  set("other", Buffer.alloc(2 * 1024 * 1024));
  await bench.clock.runUntil(() => writes.mock.calls.length === 1);
  set("a/1", value);
  const listed = slab.list("a/", { countMax: 9 });
  set("a/1", value);
  expect(await bench.run(listed)).toMatchObject([{ key: "a/1", value }]);
});

test("a listing does not wait for ever behind rows that are set all the time", async () => {
  const { bench, slab, set } = await rig();
  const setAll = (): void => {
    for (let row = 0; row < 5_000; row++) set(`hot/${row}`, value);
  };
  setAll();
  set("a/1", value);
  let listed: unknown;
  void slab.list("a/", { countMax: 9 }).then((entries) => {
    listed = entries;
  });
  await bench.clock.runUntil(() => {
    setAll();
    return listed !== undefined;
  }, 1_000);
  expect(listed).toMatchObject([{ key: "a/1", value }]);
});

test("the cache has what was written last, byte for byte", async () => {
  const { bench, slab, set } = await rig();
  await bench.run(slab.load("k"));
  for (const next of [value, Buffer.alloc(4096, 0xfe), Buffer.alloc(0)]) {
    set("k", next);
    await bench.run(slab.sync());
    expect(slab.peek("k")?.value).toEqual(next);
  }
  set("k");
  await bench.run(slab.sync());
  expect(slab.peek("k")).toBeUndefined();
});

test("a row that still waits while a copy is made is among the changes of the next one", async () => {
  const bench = new KvBench();
  const changed = new Set<string>();
  const copier = { changed: (key: string) => changed.add(key), write: () => changed.clear() };
  const { clock, counters } = bench;
  const slab = new MapSlab(await bench.openKv(), clock, counters, undefined, {
    copier: copier as never,
  });
  slab.set({ key: "k", timeUs: 1, value, isNew: false });
  await slab.copy({ index: 1, timeUs: 0 });
  await bench.run(slab.sync());
  expect([...changed]).toEqual(["k"]);
});

test("of a new row that is deleted soon the store never hears", async () => {
  const { bench, slab, set, memory, writes } = await rig();
  set("k", value, true);
  set("k", Buffer.alloc(9));
  set("k");
  expect(memory.heldBytes).toBe(0);
  await bench.clock.advance(1100);
  expect(writes).not.toHaveBeenCalled();
  expect((await bench.run(slab.load("k"))).value).toBeUndefined();
});

test("a row that comes and goes while the delete of an older one is written stays gone", async () => {
  const { bench, slab, set, writes } = await rig();
  set("k", value);
  await bench.run(slab.sync());
  set("k");
  set("large", Buffer.alloc(2 * 1024 * 1024));
  await bench.clock.runUntil(() => writes.mock.calls.length === 2);
  set("k", value, true);
  await bench.clock.advance(10);
  set("k");
  expect((await bench.run(slab.load("k"))).value).toBeUndefined();
});

test("whatever is set, and whenever it is written, rows read as they were set last", async () => {
  const key = fc.constantFrom("a/1", "a/2", "b/1");
  const step = fc.oneof(
    fc.record({ put: key, saysNew: fc.boolean() }),
    fc.record({ delete: key }),
    fc.record({ get: key }),
    fc.record({ list: fc.constantFrom("a/", "b/") }),
    fc.record({ waitMs: fc.constantFrom(0, 1, 49, 50, 51) }),
  );
  const property = fc.asyncProperty(
    fc.array(step, { maxLength: 60, size: "max" }),
    async (steps) => {
      const { bench, slab, set, memory } = await rig();
      const model = new Map<string, Buffer>();
      const expectListed = async (prefix: string): Promise<void> => {
        const listed = await bench.run(slab.list(prefix, { countMax: 9 }));
        const wanted = [...model].filter(([name]) => name.startsWith(prefix));
        expect(new Map(listed.map((row) => [row.key, row.value]))).toEqual(new Map(wanted));
      };
      for (const [at, each] of steps.entries()) {
        if ("put" in each) {
          set(each.put, Buffer.of(at), each.saysNew && !model.has(each.put));
          model.set(each.put, Buffer.of(at));
        } else if ("delete" in each) {
          set(each.delete);
          model.delete(each.delete);
        } else if ("get" in each) {
          expect((await bench.run(slab.load(each.get))).value).toEqual(model.get(each.get));
        } else if ("list" in each) await expectListed(each.list);
        else await bench.clock.advance(each.waitMs);
      }
      await expectListed("");
      expect(memory.heldBytes).toBe(0);
    },
  );
  await fc.assert(property);
});

test("a row on its way to a slow store is read from memory, and a listing waits for it", async () => {
  const { bench, slab, set, writes } = await rig();
  writes.mockImplementationOnce(async function (this: DurableKv, fill) {
    await sleep(bench.clock, 500);
    return this.write(fill);
  });
  set("a/1", value);
  await bench.clock.advance(1100);
  expect(writes).toHaveBeenCalledTimes(1);
  expect(slab.peek("a/1")?.value).toEqual(value);
  expect(await bench.run(slab.list("a/", { countMax: 9 }))).toMatchObject([{ key: "a/1", value }]);
});
