// Where a flush, a segment or a backlog file ends, and what is told on which side of it.

import { describe, expect, test } from "vitest";
import { writeFully } from "../../../src/base/index.ts";
import { writeBacklog } from "../../../src/log/backlog.ts";
import {
  flushHeaderBytes,
  recordHeaderBytes,
  segmentHeaderBytes,
} from "../../../src/log/format.ts";
import { readBacklog } from "../../../src/log/index.ts";
import { RecordGroup } from "../../../src/log/writer.ts";
import {
  appendOne,
  indexesOf,
  LogHarness,
  logDir,
  makeRecord,
  recordsOf,
  tinySettings,
} from "../../support/log-harness.ts";

test("only the records of a flush hear that it is written, also behind one that does not ask", async () => {
  const harness = new LogHarness();
  const log = await harness.open();
  const records = recordsOf(1, 1, tinySettings.flushRecordsMax + 4);
  const written: number[] = [];
  for (const record of records) {
    const hear = record.index === 1 ? undefined : () => void written.push(record.index);
    log.append(record, () => undefined, hear);
  }
  await harness.clock.runUntil(() => written.length > 0);
  expect(written).toEqual(indexesOf(records).slice(1, tinySettings.flushRecordsMax));
});

test("a flush that is synced while the one before is being told is told behind it", async () => {
  const harness = new LogHarness();
  const { clock } = harness;
  const log = await harness.openHasty();
  const records = recordsOf(1, 1, 40);
  const told: number[] = [];
  for (const record of records) log.append(record, () => told.push(record.index));
  await clock.advance(1_000);
  expect(told).toEqual(indexesOf(records));
});

test("a sync that returns when the log has failed adds nothing to it", async () => {
  const harness = new LogHarness();
  const log = await harness.open();
  harness.disk.inject({ on: "fdatasync", path: "00000001", delayMs: 200 });
  harness.disk.inject({ on: "fdatasync", path: "00000002", delayMs: 50, fails: "EIO" });
  const appended = harness.clock.complete(appendOne(log, makeRecord(1, 1)));
  await expect(appended).rejects.toMatchObject({ code: "LOG_IO_FAILED" });
  await harness.clock.advance(500);
  expect([log.counters.flushes, log.range(1)]).toEqual([0, undefined]);
});

test("a proof comes behind its record and at once, also where that begins a segment", async () => {
  const harness = new LogHarness();
  const log = await harness.open();
  for (let index = 1; index <= 12; index++) {
    const sinceMs = harness.clock.elapsedMs();
    log.append(makeRecord(1, index, Buffer.alloc(900)), () => undefined);
    await harness.clock.complete(log.prove());
    expect(log.range(1)?.lastIndex).toBe(index);
    expect(harness.clock.elapsedMs() - sinceMs).toBeLessThan(tinySettings.idleProofMs);
  }
});

test("no flush reaches into the header at the end of its segment", async () => {
  const roomBytes = tinySettings.segmentBytes - 2 * segmentHeaderBytes;
  const harness = new LogHarness();
  const log = await harness.open();
  const [name] = await harness.names();
  const end = () => harness.disk.peek(`${logDir}/${name}`).subarray(-segmentHeaderBytes);
  const before = Buffer.from(end());
  const payload = Buffer.alloc(roomBytes - flushHeaderBytes(1, 1) - recordHeaderBytes + 1, 1);
  await harness.appendAll(log, [makeRecord(1, 1, payload)]);
  expect(end()).toEqual(before);
});

describe("a group", () => {
  test("keeps to its bytes with what a shard and a block add to its header", () => {
    for (let bytesMax = 4_200; bytesMax < 4_400; bytesMax++) {
      const group = new RecordGroup({ bytesMax, recordsMax: 2 });
      group.tryAdd(makeRecord(1, 1, Buffer.alloc(4_096)));
      group.tryAdd(makeRecord(2, 1));
      expect(group.sizeBytes).toBeLessThanOrEqual(bytesMax);
    }
  });

  test("names the term of the last record of a shard", () => {
    const group = new RecordGroup({ bytesMax: 1_000, recordsMax: 2 });
    for (const term of [1, 2]) group.tryAdd(makeRecord(1, term, "", { term }));
    expect(group.spans.get(1)).toEqual({ shard: 1, firstIndex: 1, lastIndex: 2, lastTerm: 2 });
  });
});

describe("a backlog file", () => {
  const path = "backlog";
  const values = [1, 2, 3, 4, 5, 6];

  /** Flushes of two records, whose payloads are lent as a reader of the log lends them. */
  async function written(seed: number): Promise<LogHarness> {
    const harness = new LogHarness({ seed });
    const lent = Buffer.alloc(1);
    const caps = { bytesMax: 1_000, recordsMax: 2 };
    await harness.clock.complete(
      writeBacklog(harness.components(), path, caps, async (visit) => {
        for (const value of values) await visit(makeRecord(1, value, lent.fill(value)));
      }),
    );
    return harness;
  }

  async function read({ clock, disk }: LogHarness): Promise<number[]> {
    const found: number[] = [];
    await clock.complete(readBacklog(disk, path, ({ payload }) => void found.push(...payload)));
    return found;
  }

  test("has what was lent to it, behind a power cut at its end", async () => {
    for (let seed = 1; seed <= 8; seed++) {
      const harness = await written(seed);
      harness.disk.crash();
      expect(await read(harness)).toEqual(values);
    }
  });

  test("is damaged where a sound flush stands in the place of another", async () => {
    const harness = await written(1);
    const { clock, disk } = harness;
    const group = new RecordGroup({ bytesMax: 1_000, recordsMax: 2 });
    for (const index of [1, 2]) group.tryAdd(makeRecord(1, index, "x"));
    const secondAt = segmentHeaderBytes + group.sizeBytes;
    const first = disk.peek(path).subarray(segmentHeaderBytes, secondAt);
    const file = await clock.complete(disk.open(path, "write"));
    await clock.complete(writeFully(file, first, secondAt));
    await expect(read(harness)).rejects.toMatchObject({ code: "LOG_BACKLOG_DAMAGED" });
  });
});
