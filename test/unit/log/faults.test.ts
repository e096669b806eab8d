import { describe, expect, test, vi } from "vitest";
import { diskError, diskErrors, readFile } from "../../../src/base/index.ts";
import { openLog } from "../../../src/log/index.ts";
import {
  appendAll,
  appendOne,
  indexesOf,
  LogHarness,
  logDir,
  makeRecord,
  recordsOf,
} from "../../support/log-harness.ts";

// An open file keeps the name it was opened by: the first two segments of a new log.
const current = "00000001";
const next = "00000002";

describe("a process without descriptors", () => {
  /** Syncs of the folder fail while `lacks` says so. */
  async function opened(lacks: () => boolean) {
    const harness = new LogHarness();
    const [disk, other] = [harness.disk.attach(), harness.disk.attach()];
    const log = await harness.clock.complete(
      openLog(harness.settings, harness.components(disk), logDir),
    );
    const error = diskError(
      "open",
      logDir,
      Object.assign(new Error("none left"), { code: "EMFILE" }),
    );
    vi.spyOn(disk, "syncDir").mockImplementation((path) =>
      lacks() ? Promise.reject(error) : other.syncDir(path),
    );
    return { harness, log };
  }

  test("for a moment begins its segments, and gives them back, a moment later", async () => {
    let calls = 0;
    const { harness, log } = await opened(() => ++calls % 5 > 0);
    await harness.appendAll(log, recordsOf(1, 1, 300));
    log.release(1, 299);
    await harness.clock.advance(10_000);
    expect(log.counters.spaceWaits).toBeGreaterThan(0);
    expect(harness.failures).toEqual([]);
    expect((await harness.names()).filter((name) => name.endsWith(".wal"))).toHaveLength(1);
  });

  test("for good acks nothing out of a segment whose name is not durable", async () => {
    const { harness, log } = await opened(() => true);
    await expect(harness.appendAll(log, recordsOf(1, 1, 300))).rejects.toThrow(
      "too many open files",
    );
  });
});

test("a refusal of direct writes is logged once, and no flush counts as direct", async () => {
  const harness = new LogHarness();
  const { disk, logger, ...rest } = harness.components();
  const [open, info] = [disk.open.bind(disk), vi.fn()];
  const direct = { wasUsed: false, refusal: "EINVAL" };
  disk.open = async (path, mode) => Object.assign(await open(path, mode), { direct });
  const components = { ...rest, disk, logger: { ...logger, info } };
  const log = await harness.clock.complete(openLog(harness.settings, components, logDir));
  await harness.appendAll(log, recordsOf(1, 1, 300));
  expect(info.mock.calls).toEqual([["log.direct_refused", { path: logDir, errno: "EINVAL" }]]);
  expect(log.counters.directFlushes).toBe(0);
});

describe("a device error", () => {
  for (const on of ["write", "fdatasync"] as const) {
    test(`at ${on} is final: pending and later appends get the same coded error`, async () => {
      const harness = new LogHarness();
      const log = await harness.open();
      await harness.appendAll(log, [makeRecord(1, 1)]);
      harness.disk.inject({ on, path: current, fails: "EIO" });
      const errors: unknown[] = [];
      const order: number[] = [];
      for (let index = 2; index <= 30; index++) {
        log.append(makeRecord(1, index), (error) => {
          errors.push(error);
          order.push(index);
        });
      }
      await harness.clock.runUntil(() => errors.length === 29);
      expect(order).toEqual(recordsOf(1, 2, 30).map(({ index }) => index));
      expect(new Set(errors)).toEqual(new Set([log.failure]));
      expect(log.failure).toMatchObject({ code: "LOG_IO_FAILED", kind: "internal" });
      expect(() => log.append(makeRecord(1, 31), () => undefined)).toThrow(log.failure as Error);
      expect(harness.failures).toEqual([log.failure]);
      await expect(harness.clock.complete(log.prove())).rejects.toBe(log.failure);
      await harness.close(log);
    });
  }

  test("of a sync is never retried, not even when it says that there is no space", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.clock.advance(100);
    harness.disk.inject({ on: "fdatasync", path: current, fails: "ENOSPC" });
    const before = harness.disk.counters.syncs;
    const append = appendOne(log, makeRecord(1, 1));
    await expect(harness.clock.complete(append)).rejects.toMatchObject({ code: "LOG_IO_FAILED" });
    await harness.clock.advance(60_000);
    expect(harness.disk.counters.syncs).toBe(before);
    await harness.close(log);
  });

  test("while the next segment is filled ends the log as well", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    harness.disk.inject({ on: "fdatasync", path: next, fails: "EIO" });
    await harness.clock.advance(100);
    expect(log.failure).toMatchObject({ code: "LOG_IO_FAILED" });
    await harness.close(log);
  });

  test("leaves what was acked readable after the next start", async () => {
    const harness = new LogHarness();
    let log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 10));
    harness.disk.inject({ on: "fdatasync", path: current, fails: "EIO" });
    const lost = appendOne(log, makeRecord(1, 11));
    await expect(harness.clock.complete(lost)).rejects.toThrow();
    harness.disk.kill();
    log = await harness.open();
    expect(indexesOf(await harness.read(log, 1)).slice(0, 10)).toEqual(
      indexesOf(recordsOf(1, 1, 10)),
    );
    await harness.close(log);
  });
});

describe("no space", () => {
  test("at a write keeps the records, and the flush goes to a fresh segment", async () => {
    const harness = new LogHarness();
    let log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 3));
    await harness.clock.advance(100);
    harness.disk.inject({ on: "write", path: current, fails: "ENOSPC" });
    await harness.appendAll(log, recordsOf(1, 4, 6));
    expect((await harness.names()).filter((name) => name.endsWith(".wal"))).toHaveLength(2);
    expect(log.counters.spaceWaits).toBe(1);
    harness.disk.crash();
    log = await harness.open();
    expect(indexesOf(await harness.read(log, 1))).toEqual([1, 2, 3, 4, 5, 6]);
    expect(log.damage).toEqual([]);
    await harness.close(log);
  });

  test("is told with a segment left for progress writes; then appends wait", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    const used = 2 ** 40 - harness.disk.freeBytes;
    harness.disk.setCapacity(used);
    await harness.clock.advance(100);
    expect(log.full).toBe(true);
    expect(log.failure).toBeUndefined();
    // 4,096 bytes less two headers, in flushes of one record of 200 bytes and 76 of headers.
    for (let index = 1; index <= 10; index++) {
      await harness.appendAll(log, [makeRecord(1, index, Buffer.alloc(168))]);
    }
    const waiting = recordsOf(1, 11, 30).map((record) => appendOne(log, record));
    await harness.clock.advance(120_000);
    expect(log.pendingBytes).toBeGreaterThan(0);
    harness.disk.setCapacity(2 ** 40);
    await harness.clock.complete(Promise.all(waiting));
    expect(log.full).toBe(false);
    expect(harness.fullChanges).toEqual([true, false]);
    expect(indexesOf(await harness.read(log, 1))).toHaveLength(30);
    await harness.close(log);
  });

  test("ends when a release frees a segment, without new space", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    for (let index = 1; index <= 60; index += 10) {
      await harness.appendAll(log, recordsOf(1, index, index + 9));
    }
    await harness.clock.advance(100);
    harness.disk.setCapacity(2 ** 40 - harness.disk.freeBytes);
    const appended: Promise<void>[] = [];
    for (let index = 61; index <= 300; index++) appended.push(appendOne(log, makeRecord(1, index)));
    await harness.clock.advance(20_000);
    expect(log.full).toBe(true);
    expect(log.pendingBytes).toBeGreaterThan(0);
    while (log.pendingBytes > 0) {
      log.release(1, log.range(1)?.lastIndex ?? 0);
      await harness.clock.advance(20_000);
    }
    await harness.clock.complete(Promise.all(appended));
    await harness.close(log);
  });

  test("for a header while another segment is prepared leaves no file forgotten", async () => {
    const harness = new LogHarness({ settings: { spareSegmentsMax: 4 } });
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 200));
    await harness.clock.advance(100);
    const freeNames = async () => (await harness.names()).filter((name) => name.endsWith(".free"));
    const [ready = ""] = await freeNames();
    harness.disk.inject({ on: "write", path: ready, fails: "ENOSPC", delayMs: 1_000 });
    harness.disk.inject({ on: "open", path: ".free", delayMs: 1_000 });
    const appending = appendAll(log, recordsOf(1, 201, 300));
    await harness.clock.advance(100);
    log.release(1, 200);
    await harness.clock.complete(appending);
    await harness.clock.advance(100);
    await harness.clock.complete(log.trim());
    expect(await freeNames()).toHaveLength(1);
    await harness.close(log);
  });

  test.each([
    ["is no loss", 0],
    ["hides no loss", 1],
  ])("at a start, which gives up the last segment, %s", async (_, lostCount) => {
    const harness = new LogHarness();
    const { disk, clock } = harness;
    for (let index = 1; index <= 2; index++) {
      const log = await harness.open();
      await harness.appendAll(log, [makeRecord(1, index)]);
      await harness.close(log);
    }
    const segments = async () => (await harness.names()).filter((name) => name.endsWith(".wal"));
    for (const name of (await segments()).sort().slice(2 - lostCount)) {
      await clock.complete(disk.remove(`${logDir}/${name}`));
    }
    const own = disk.attach();
    vi.spyOn(own, "rename").mockRejectedValue(diskErrors.full({ path: logDir }));
    const full = await clock.complete(openLog(harness.settings, harness.components(own), logDir));
    full.release(1, 2);
    await clock.complete(full.trim());
    await harness.close(full);
    expect(await segments()).toEqual([]);
    expect((await harness.open()).gapsOf(1)).toHaveLength(lostCount);
  });

  test("for a backlog file gives back the room that its beginning took", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 400));
    await harness.clock.advance(5_000);
    harness.disk.setCapacity(2 ** 40 - harness.disk.freeBytes + 8192);
    const copying = harness.clock.complete(log.copyBacklog(1, "data/backlog"));
    await expect(copying).rejects.toMatchObject({ code: "DISK_FULL" });
    expect(harness.disk.freeBytes).toBe(8192);
    await harness.close(log);
  });

  test("is put off: a start takes little of scarce room, and no free segment", async () => {
    const mib = 2 ** 20;
    const harness = new LogHarness({ settings: { segmentBytes: mib, zeroFillBytes: mib / 4 } });
    harness.disk.setCapacity(6 * mib);
    for (let index = 1; index <= 20; index++) {
      const log = await harness.open();
      await harness.appendAll(log, [makeRecord(1, index)]);
      await harness.clock.advance(5_000);
      await harness.close(log);
    }
    expect(harness.disk.freeBytes).toBeGreaterThan(3 * mib);
  });

  test("is told while there is room for what was taken, which needs no wait", async () => {
    const mib = 2 ** 20;
    const harness = new LogHarness({ settings: { segmentBytes: 8 * mib, zeroFillBytes: mib } });
    harness.disk.setCapacity(3 * mib);
    const log = await harness.open();
    await harness.clock.advance(60_000);
    expect(log.full).toBe(true);
    for (let index = 1; index <= 10; index++) {
      await harness.clock.complete(appendOne(log, makeRecord(1, index, Buffer.alloc(50_000))), 200);
    }
    await harness.close(log);
  });

  test("does not keep the log from opening, reading and closing", async () => {
    const harness = new LogHarness();
    let log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 5));
    harness.disk.kill();
    for (const name of await harness.names()) {
      if (name.endsWith(".free"))
        await harness.clock.complete(harness.disk.remove(`${logDir}/${name}`));
    }
    harness.disk.setCapacity(2 ** 40 - harness.disk.freeBytes);
    log = await harness.open();
    expect(log.full).toBe(true);
    expect(indexesOf(await harness.read(log, 1))).toEqual([1, 2, 3, 4, 5]);
    const refused = appendOne(log, makeRecord(1, 6));
    const told = expect(refused).rejects.toMatchObject({ code: "LOG_CLOSED" });
    await harness.clock.advance(1000);
    await harness.close(log);
    await told;
    harness.disk.setCapacity(2 ** 40);
    log = await harness.open();
    await harness.appendAll(log, [makeRecord(1, 6)]);
    await harness.close(log);
  });
});

describe("segments", () => {
  test("filling the next segment does not delay acks", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    harness.disk.heal();
    harness.disk.inject({
      on: "write",
      path: next,
      delayMs: 1000,
      times: Number.POSITIVE_INFINITY,
    });
    await harness.clock.advance(10);
    const start = harness.clock.elapsedMs();
    await harness.appendAll(log, recordsOf(1, 1, 10));
    expect(harness.clock.elapsedMs() - start).toBeLessThan(10);
    await harness.close(log);
  });

  test("a start that finds no segment ready does not wait for a whole one", async () => {
    const sizes = { segmentBytes: 8 * 1024 * 1024, zeroFillBytes: 1024 * 1024 };
    const harness = new LogHarness({ settings: { ...sizes, flushBytesMax: 1024 * 1024 } });
    let log = await harness.open();
    expect(harness.disk.peek(`${logDir}/00000001.wal`)).toHaveLength(4 * 1024 * 1024);
    // Nor does the rest of the start share the disk with its filling.
    await harness.clock.advance(500);
    expect(log.counters.segmentsCreated).toBe(1);
    await harness.clock.advance(1500);
    expect(harness.disk.peek(`${logDir}/00000002.free`)).toHaveLength(8 * 1024 * 1024);
    await harness.appendAll(log, recordsOf(1, 1, 5));
    await harness.close(log);
    log = await harness.open();
    expect(harness.disk.peek(`${logDir}/00000002.wal`)).toHaveLength(8 * 1024 * 1024);
    await harness.close(log);
  });

  test("the folder is synced before the first ack out of a new segment", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.clock.advance(100);
    harness.disk.inject({ on: "syncDir", path: logDir, hangs: true });
    let acked = 0;
    for (let index = 1; index <= 100; index++) {
      log.append(makeRecord(1, index), () => acked++);
    }
    await harness.clock.advance(10_000);
    expect(acked).toBeGreaterThan(0);
    expect(acked).toBeLessThan(100);
    harness.disk.heal();
    await harness.clock.runUntil(() => acked === 100);
    await harness.close(log);
  });

  test("are recycled when every shard has released them; spare ones are removed", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    for (let index = 1; index <= 400; index += 10) {
      const slow = index < 100 ? [makeRecord(2, (index + 9) / 10)] : [];
      await harness.appendAll(log, [...recordsOf(1, index, index + 9), ...slow]);
    }
    const before = log.sizeBytes;
    log.release(1, 390);
    await harness.clock.advance(100);
    expect(log.sizeBytes).toBe(before);
    expect(log.pinnedBy()?.shard).toBe(2);
    expect(log.pinnedBy()?.bytes).toBeGreaterThan(before / 2);
    log.forget(2);
    await harness.clock.advance(100);
    expect(log.sizeBytes).toBeLessThan(before / 2);
    const names = await harness.names();
    expect(names.filter((name) => name.endsWith(".free"))).toHaveLength(2);
    expect(log.counters.segmentsRemoved).toBeGreaterThan(0);
    await harness.appendAll(log, recordsOf(1, 401, 500));
    expect(log.counters.segmentsRecycled).toBeGreaterThan(0);
    expect(indexesOf(await harness.read(log, 1, 391))).toHaveLength(110);
    await harness.close(log);
  });

  test.each([".wal", ".free"])("that nobody needs may be removed by hand: %s", async (suffix) => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 400));
    await harness.clock.advance(10_000);
    const name = (await harness.names()).sort().find((one) => one.endsWith(suffix));
    await harness.clock.complete(harness.disk.remove(`${logDir}/${name}`));
    log.release(1, 400);
    await harness.appendAll(log, recordsOf(1, 401, 800));
    await harness.clock.advance(10_000);
    const read = (file: string) => readFile(harness.disk, `${logDir}/${file}`);
    const segments = (await harness.names()).filter((one) => /\.(wal|free)$/.test(one));
    const files = await harness.clock.complete(Promise.all(segments.map(read)));
    expect(log.sizeBytes).toBe(Buffer.concat(files).length);
    await harness.close(log);
    expect(await harness.read(await harness.open(), 1, 401)).toHaveLength(400);
  });

  test("are trimmed to the one that is next, and the log goes on from there", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 400));
    log.release(1, 390);
    const trimming = log.trim();
    const appending = harness.appendAll(log, recordsOf(1, 401, 500));
    await harness.clock.complete(trimming);
    await appending;
    await harness.clock.advance(100);
    log.release(1, 490);
    await harness.clock.complete(log.trim());
    const names = await harness.names();
    expect(names.filter((name) => name.endsWith(".free"))).toHaveLength(1);
    await harness.appendAll(log, recordsOf(1, 501, 600));
    expect(indexesOf(await harness.read(log, 1, 491))).toHaveLength(110);
    await harness.close(log);
    const again = await harness.open();
    expect(indexesOf(await harness.read(again, 1, 491))).toHaveLength(110);
    await harness.close(again);
  });

  test("are not removed by a trim when they are being opened to be the next", async () => {
    const harness = new LogHarness({ settings: { spareSegmentsMax: 4 } });
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 400));
    log.release(1, 400);
    await harness.clock.advance(100);
    // The first removal ends while the log, which has begun a segment, opens the one behind it.
    harness.disk.inject({ on: "syncDir", path: logDir, delayMs: 1_000 });
    harness.disk.inject({ on: "open", path: logDir, delayMs: 2_000 });
    // The second one ends when that file is open.
    harness.disk.inject({ on: "names", path: ".free", skip: 2, delayMs: 5_000 });
    const trimming = log.trim();
    await harness.clock.advance(10);
    await harness.appendAll(log, recordsOf(1, 401, 480));
    await harness.clock.complete(trimming);
    await harness.appendAll(log, recordsOf(1, 481, 800));
    expect(indexesOf(await harness.read(log, 1, 401))).toHaveLength(400);
    await harness.close(log);
  });

  test("are kept while a read of them is under way", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    for (let index = 1; index <= 200; index += 10) {
      await harness.appendAll(log, recordsOf(1, index, index + 9));
    }
    let count = 0;
    const reading = log.read(1, 1, async () => {
      count++;
      if (count === 3) log.release(1, 200);
      await new Promise<void>((resolve) => {
        harness.clock.schedule(1, resolve);
      });
    });
    await harness.clock.complete(reading);
    expect(count).toBe(200);
    await harness.clock.advance(100);
    expect(log.sizeBytes).toBeLessThanOrEqual(4 * 4096);
    await harness.close(log);
  });

  test("bytesSinceRelease follows appends and releases of one shard", async () => {
    const harness = new LogHarness();
    const log = await harness.open();
    await harness.appendAll(log, recordsOf(1, 1, 100));
    const all = log.bytesSinceRelease(1);
    expect(all).toBeGreaterThan(100 * 32);
    log.release(1, 50);
    expect(Math.abs(log.bytesSinceRelease(1) - all / 2)).toBeLessThan(all / 20);
    log.release(1, 100);
    expect(log.bytesSinceRelease(1)).toBe(0);
    expect(log.bytesSinceRelease(7)).toBe(0);
    await harness.close(log);
  });
});

test("a segment that was given up just before a kill does not come back as damage", async () => {
  for (let seed = 0; seed < 100; seed++) {
    const harness = new LogHarness({ seed });
    const { disk, clock } = harness;
    const log = await harness.open();
    for (let index = 1; index <= 12; index++) {
      await harness.appendAll(log, [makeRecord(1, index, "x".repeat(800))]);
    }
    await clock.advance(1_000);
    disk.inject({ on: "syncDir", hangs: true });
    log.release(1, 8);
    await clock.advance(100);
    disk.kill();
    // The next start has only that file to begin its segment in.
    const free = (await harness.names()).filter((name) => name.endsWith(".free"));
    for (const name of free.slice(1)) await clock.complete(disk.remove(`${logDir}/${name}`));
    disk.inject({ on: "fdatasync", path: ".free", hangs: true });
    void openLog(harness.settings, harness.components(), logDir);
    await clock.advance(100);
    disk.crash();
    expect((await harness.open()).damage).toEqual([]);
  }
});
