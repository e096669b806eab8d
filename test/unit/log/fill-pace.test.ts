// The next segment is filled with zeros at the pace of the log, and nobody ever waits for that pace.

import { expect, test } from "vitest";
import { LogHarness, logDir, makeRecord } from "../../support/log-harness.ts";

const KiB = 1024;
const segmentBytes = 64 * KiB;
/** With its headers, a flush of an eighth of a KiB. */
const smallBytes = 20;

/** A log that is written to every 20 ms, and an eighth of whose first segment is used. */
async function busyLog() {
  const harness = new LogHarness({ settings: { segmentBytes, zeroFillBytes: KiB } });
  const log = await harness.open();
  let index = 0;
  const append = (sizeBytes: number): Promise<void> =>
    harness.appendAll(log, [makeRecord(1, ++index, Buffer.alloc(sizeBytes))]);
  const writeUpTo = async (usedBytes: number): Promise<void> => {
    while (log.counters.bytes < usedBytes) {
      await append(smallBytes);
      await harness.clock.advance(20);
    }
  };
  await writeUpTo(segmentBytes / 8);
  const filledKib = (): number => harness.disk.peek(`${logDir}/00000002.free`)!.length / KiB;
  /** Of the simulated clock. */
  const tookMs = async (work: () => Promise<void>): Promise<number> => {
    const startMs = harness.clock.elapsedMs();
    await harness.clock.complete(work());
    return harness.clock.elapsedMs() - startMs;
  };
  return { harness, log, append, writeUpTo, filledKib, tookMs };
}

test("beside a busy log the next segment grows twice as fast, and is whole at its half", async () => {
  const { log, writeUpTo, filledKib } = await busyLog();
  expect(filledKib()).toBe(18);
  await writeUpTo(segmentBytes / 4);
  expect(filledKib()).toBe(34);
  await writeUpTo(segmentBytes / 2);
  expect(log.counters.segmentsCreated).toBe(2);
  const { segmentWaits } = log.counters;
  await writeUpTo(3 * segmentBytes);
  expect(log.counters.segmentWaits).toBe(segmentWaits);
});

test("a log that falls quiet has its next segment at once", async () => {
  const { harness, filledKib } = await busyLog();
  await harness.clock.advance(400);
  expect(filledKib()).toBe(64);
});

test.each(["a flush that needs it", "a trim", "a close"] as const)(
  "%s does not wait for a pause of the filling",
  async (who) => {
    const { log, append, tookMs } = await busyLog();
    const work = {
      "a flush that needs it": () => append(60 * KiB),
      "a trim": () => log.trim(),
      "a close": () => log.close(),
    };
    expect(await tookMs(work[who])).toBeLessThan(75);
  },
);

test("a volume that fills meanwhile is told while the log has room, and so is the end of that", async () => {
  const { harness, log, writeUpTo } = await busyLog();
  const release = harness.disk.inject({
    on: "write",
    path: /[2-9]\.free$/,
    fails: "ENOSPC",
    times: Number.POSITIVE_INFINITY,
  });
  await writeUpTo(segmentBytes / 8 + KiB);
  expect(log.full).toBe(true);
  release();
  await writeUpTo(segmentBytes / 4);
  expect(harness.fullChanges).toEqual([true, false]);
});

test("a volume that has become scarce is not taken to its last byte by the rest of the filling", async () => {
  const { harness, log } = await busyLog();
  const { disk, clock } = harness;
  disk.setCapacity(2 ** 40 - disk.freeBytes + 40 * KiB);
  const { writes } = disk.counters;
  await clock.advance(400);
  expect(disk.counters.writes).toBe(writes);
  expect(disk.freeBytes).toBeGreaterThan(40 * KiB);
  expect(log.full).toBe(true);
});

test("a segment that comes back takes the place of the one that is being filled", async () => {
  const { harness, log, writeUpTo } = await busyLog();
  await writeUpTo(segmentBytes + segmentBytes / 8);
  expect(await harness.names()).toContain("00000003.free");
  log.release(1, log.range(1)!.lastIndex);
  await writeUpTo(segmentBytes + segmentBytes / 4);
  expect(log.counters).toMatchObject({ segmentsCreated: 2, segmentsRecycled: 1 });
  expect(await harness.names()).not.toContain("00000003.free");
  expect(log.sizeBytes).toBe(2 * segmentBytes);
});

test("a power cut in the middle of it loses nothing, and leaves no short file", async () => {
  const { harness, log } = await busyLog();
  const { records } = log.counters;
  harness.disk.crash();
  const again = await harness.open();
  await harness.clock.advance(1000);
  expect(await harness.read(again, 1)).toHaveLength(records);
  const segments = (await harness.names()).filter((name) => /\.(wal|free)$/.test(name));
  const sizes = segments.map((name) => harness.disk.peek(`${logDir}/${name}`)!.length);
  expect(new Set(sizes)).toEqual(new Set([segmentBytes]));
});
