import { expect, test, vi } from "vitest";
import { nodeDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { diskError } from "../../../src/base/node-disk.ts";
import { createClassicDriver, createGate, kvErrors } from "../../../src/kv/index.ts";
import { DurableKv } from "../../../src/store/durable-kv.ts";
import { KvBench } from "../../support/store-parts.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const key = Buffer.from("k");
const value = Buffer.from("v");

test("a batch that fails is written again after the store was opened again", async () => {
  for (const fails of ["EIO", "ENOSPC"] as const) {
    const bench = new KvBench(1);
    const kv = await bench.openKv();
    bench.driver.inject({ on: "write", fails, times: 3 });
    bench.driver.inject({ on: "open", fails: "ENOSPC", times: 2 });
    let fills = 0;
    await bench.run(
      kv.write((batch) => {
        fills++;
        batch.put(key, value);
      }),
    );
    expect(fills).toBe(4);
    expect(await bench.run(kv.get(key))).toEqual(value);
    expect(bench.clock.elapsedMs()).toBeLessThan(10_000);
  }
});

test("two writers that meet one failure open the store again once and keep their order", async () => {
  const bench = new KvBench(2);
  const kv = await bench.openKv();
  const { open } = bench.driver;
  let opens = 0;
  bench.driver.open = (path, options) => {
    opens++;
    return open.call(bench.driver, path, options);
  };
  bench.driver.inject({ on: "write", fails: "EIO" });
  const first = kv.write((batch) => batch.put(key, Buffer.from("1")));
  const second = kv.write((batch) => batch.put(key, Buffer.from("2")));
  await bench.run(Promise.all([first, second]));
  expect(opens).toBe(1);
  expect((await bench.run(kv.get(key)))?.toString()).toBe("2");
});

test("reads that meet the opening anew begin again, and a scan goes on behind what it has visited", async () => {
  const bench = new KvBench(7);
  const kv = await bench.openKv();
  const keys = Array.from({ length: 2_500 }, (_, at) => String(at).padStart(4, "0"));
  await bench.run(
    kv.write((batch) => {
      for (const each of keys) batch.put(Buffer.from(each), value);
    }),
  );
  bench.driver.inject({ on: "write", fails: "ENOSPC", times: 2 });
  // Each read is under way when the write fails, which closes the store.
  bench.driver.inject({ on: "read", delayMs: 3, times: Number.POSITIVE_INFINITY });
  const visited: string[] = [];
  const scan = kv.scan({ gte: Buffer.from("0001") }, (each) => visited.push(each.toString()));
  await bench.clock.advance(4);
  let rounds = 0;
  const list = kv.steady(async () => {
    rounds++;
    const cursor = await kv.cursor({});
    const found = [...(await cursor.next(2)), ...(await cursor.next(2))];
    return found.map(([each]) => each.toString());
  });
  const write = kv.write((batch) => batch.put(key, value));
  await bench.clock.advance(4);
  const get = kv.get(Buffer.from("0003"));
  await bench.run(Promise.all([write, scan]));
  expect(visited).toEqual(keys.slice(1).concat(visited.slice(keys.length - 1)));
  expect(await bench.run(get)).toEqual(value);
  expect(await bench.run(list)).toEqual(keys.slice(0, 4));
  expect(rounds).toBeGreaterThan(1);
});

test("a fault of the caller's own is not waited out", async () => {
  const bench = new KvBench(3);
  const kv = await bench.openKv();
  const write = kv.write(() => {
    throw new Error("mine");
  });
  await expect(bench.run(write)).rejects.toThrow("mine");
});

test("a failed sync is final, one without space may be tried again", async () => {
  const bench = new KvBench(4);
  const kv = await bench.openKv();
  await bench.run(kv.write((batch) => batch.put(key, value)));
  bench.driver.inject({ on: "sync", fails: "ENOSPC" });
  await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "KV_DISK_FULL" });
  await bench.run(kv.sync());
  bench.driver.inject({ on: "sync", fails: "EIO" });
  await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "STORE_SYNC_FAILED" });
});

test("closing ends a write that waits for a sick volume", async () => {
  const bench = new KvBench(5);
  const kv = await bench.openKv();
  bench.driver.inject({ on: "write", fails: "EIO", times: Number.POSITIVE_INFINITY });
  const write = kv.write((batch) => batch.put(key, value));
  write.catch(() => undefined);
  await bench.clock.advance(7_000);
  await bench.run(kv.close(), 1_000);
  await expect(write).rejects.toMatchObject({ code: "STORE_CLOSED" });
  await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "STORE_CLOSED" });
});

test("damage is not waited out: the store is condemned, until a start mends it", async () => {
  for (const where of ["write", "open"] as const) {
    const bench = new KvBench(6);
    const kv = await bench.openKv();
    await bench.run(kv.write((batch) => batch.put(key, value)));
    const { driver } = bench;
    if (where === "write") {
      driver.inject({ on: "write", path: kv.path, fails: "EBADMSG" });
    } else {
      driver.inject({ on: "write", path: kv.path, fails: "EIO" });
      driver.inject({ on: "open", path: kv.path, fails: "EBADMSG" });
    }
    const write = kv.write((batch) => batch.put(key, Buffer.from("2")));
    await expect(bench.run(write)).rejects.toMatchObject({ code: "KV_CORRUPT" });
    await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "KV_CORRUPT" });
    await expect(bench.run(kv.get(key))).rejects.toMatchObject({ code: "KV_CORRUPT" });
    await bench.run(kv.close());
    await expect(bench.openKv()).rejects.toMatchObject({ code: "KV_CORRUPT" });
    await bench.run(driver.salvage(kv.path, "aside"));
    const mended = await bench.openKv();
    expect((await bench.run(mended.get(key)))?.toString()).toMatch(/^[v2]$/);
  }
});

test.each([
  ["EMFILE", "KV_FAILED"],
  ["EIO", "STORE_SYNC_FAILED"],
])("a sync that lacked a descriptor is not final: %s is told as %s", (errno, code) =>
  withTemporaryFolder(async (dir) => {
    const disk = { ...nodeDisk };
    const parts = {
      driver: createClassicDriver({ disk }),
      clock: systemClock,
      logger: silentLogger,
    };
    const kv = await DurableKv.open(`${dir}/kv`, {}, parts);
    await kv.write((batch) => batch.put(key, value));
    disk.open = (path) =>
      Promise.reject(diskError("open", path, Object.assign(new Error(errno), { code: errno })));
    await expect(kv.sync()).rejects.toMatchObject({ code });
    disk.open = nodeDisk.open;
    if (errno === "EMFILE") await kv.sync();
    expect(await kv.get(key)).toEqual(value);
    await kv.close();
  }),
);

test("a write that fails in a compaction does not make the next sync final", () =>
  withTemporaryFolder(async (dir) => {
    const gate = createGate(1);
    const driver = createClassicDriver({ disk: nodeDisk, gate });
    const parts = { driver, clock: systemClock, logger: silentLogger };
    const kv = await DurableKv.open(`${dir}/kv`, {}, parts);
    await kv.write((batch) => batch.put(key, value));
    vi.spyOn(gate, "run").mockRejectedValueOnce(kvErrors.failed({ path: dir, reason: "EIO" }));
    await expect(kv.compact()).rejects.toMatchObject({ code: "KV_FAILED" });
    await kv.sync();
    expect(await kv.get(key)).toEqual(value);
    await kv.close();
  }));

test("damage that a compaction meets is mended at the next opening; reads go on", async () => {
  const bench = new KvBench(8);
  const kv = await bench.openKv();
  await bench.run(kv.write((batch) => batch.put(key, value)));
  bench.driver.inject({ on: "read", fails: "EBADMSG" });
  await expect(bench.run(kv.compact())).rejects.toMatchObject({ code: "KV_CORRUPT" });
  expect(await bench.run(kv.get(key))).toEqual(value);
  await bench.run(kv.close());
  const opened = bench.openKv().then(() => "opened");
  await expect(opened).rejects.toMatchObject({ code: "KV_CORRUPT" });
});

test("a sync behind a write without room is not final, at whichever step it comes", () =>
  withTemporaryFolder(async (dir) => {
    const gate = createGate(1);
    const driver = createClassicDriver({ disk: nodeDisk, gate });
    const clock = Object.create(systemClock) as typeof systemClock;
    clock.schedule = (_, run) => systemClock.schedule(0, run);
    const kv = await DurableKv.open(`${dir}/kv`, {}, { driver, clock, logger: silentLogger });
    const outcomes = new Set<string>();
    for (let steps = 0; steps < 16; steps++) {
      vi.spyOn(gate, "run").mockRejectedValueOnce(kvErrors.full({ path: dir }));
      const write = kv.write((batch) => batch.put(key, value));
      for (let step = 0; step < steps; step++) await undefined;
      outcomes.add(
        await kv.sync().then(
          () => "synced",
          (error) => error.code,
        ),
      );
      await write;
    }
    await kv.close();
    expect([...outcomes]).toEqual(["KV_DISK_FULL", "synced"]);
  }));
