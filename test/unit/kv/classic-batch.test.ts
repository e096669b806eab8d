import { join } from "node:path";
import { setImmediate } from "node:timers/promises";
import { ClassicLevel } from "classic-level";
import { afterEach, expect, test, vi } from "vitest";
import { nodeDisk } from "../../../src/base/index.ts";
import { createClassicDriver, type Kv } from "../../../src/kv/index.ts";
import { collectGarbage } from "../../support/garbage.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const bytes = (text: string): Buffer => Buffer.from(text);

afterEach(() => vi.restoreAllMocks());

/** `made` has the native batches so far, without keeping them alive. */
function withStore(program: (kv: Kv, made: WeakRef<object>[]) => Promise<void>): Promise<void> {
  const made: WeakRef<object>[] = [];
  const spy = vi.spyOn(ClassicLevel.prototype, "attachResource");
  return withTemporaryFolder(async (folder) => {
    const kv = await createClassicDriver({ disk: nodeDisk }).open(join(folder, "store"));
    spy.mockImplementation(function (this: ClassicLevel, resource) {
      made.push(new WeakRef(resource));
      spy.mockClear();
      Object.getPrototypeOf(ClassicLevel.prototype).attachResource.call(this, resource);
    });
    try {
      await program(kv, made);
    } finally {
      await kv.close();
    }
  });
}

test("batches that follow each other share their native memory", async () => {
  await withStore(async (kv, made) => {
    for (let at = 0; at < 100; at++) await kv.batch(2).put(bytes("a"), bytes("1")).write();
    // A full collection between two of them takes the spare one.
    expect(made.length).toBeGreaterThan(0);
    expect(made.length).toBeLessThan(10);
  });
});

test.each([undefined, 5_000_000])(
  "one of %s bytes neither takes that memory nor leaves its own",
  async (expectedBytes) => {
    await withStore(async (kv, made) => {
      await kv.batch(expectedBytes).put(bytes("a"), bytes("1")).write();
      await kv.batch(2).put(bytes("a"), bytes("2")).write();
      await kv.batch(expectedBytes).put(bytes("a"), bytes("3")).write();
      expect(made).toHaveLength(3);
    });
  },
);

test("a store at rest keeps no native batch, be it written or given up", async () => {
  await withStore(async (kv, made) => {
    kv.batch(2).put(bytes("a"), bytes("1"));
    await kv.batch(2).put(bytes("b"), bytes("1")).write();
    await setImmediate();
    collectGarbage();
    expect(made.map((batch) => batch.deref())).toEqual([undefined, undefined]);
  });
});

test("a batch has nothing of the one before it", async () => {
  await withStore(async (kv) => {
    await kv.batch(2).put(bytes("a"), bytes("1")).write();
    await kv.clear({});
    await kv.batch(2).put(bytes("b"), bytes("2")).write();
    expect(await kv.getMany([bytes("a"), bytes("b")])).toEqual([undefined, bytes("2")]);
  });
});

test("batches that are filled at the same time are written each by itself", async () => {
  await withStore(async (kv) => {
    await kv.batch(2).delete(bytes("a")).write();
    const [first, second] = [kv.batch(2), kv.batch(2)];
    first.put(bytes("a"), bytes("1"));
    second.put(bytes("b"), bytes("2"));
    const writing = first.write();
    kv.batch(2).put(bytes("c"), bytes("3"));
    await writing;
    const keys = ["a", "b", "c"].map(bytes);
    expect(await kv.getMany(keys)).toEqual([bytes("1"), undefined, undefined]);
    await second.write();
    expect(await kv.getMany(keys)).toEqual([bytes("1"), bytes("2"), undefined]);
  });
});

test("a batch that was written cannot reach into the next", async () => {
  await withStore(async (kv) => {
    const written = kv.batch(2).put(bytes("a"), bytes("1"));
    await written.write();
    expect(() => written.put(bytes("b"), bytes("2"))).toThrow("a batch is written once");
    expect(() => written.delete(bytes("a"))).toThrow("a batch is written once");
    expect(() => written.write()).toThrow("a batch is written once");
  });
});
