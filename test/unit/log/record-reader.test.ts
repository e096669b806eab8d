import { describe, expect, test } from "vitest";
import { crc32 } from "../../../src/base/index.ts";
import { FlushLayout } from "../../../src/log/flush-layout.ts";
import { defaultLogSettings, type LogRecord, openLog } from "../../../src/log/index.ts";
import { createSegment } from "../../../src/log/segments.ts";
import { ShardIndex } from "../../../src/log/shard-index.ts";
import { indexesOf, LogHarness, logDir, makeRecord } from "../../support/log-harness.ts";
import { layoutOf } from "../../support/log-layout.ts";
import { MemoryDisk } from "../../support/memory-disk.ts";

const segmentBytes = 4 * 1024 * 1024;
const unreadable = { code: "LOG_RECORD_UNREADABLE" };

class CountingDisk extends MemoryDisk {
  readBytes = 0;
  /** Reads begun while no other was under way. */
  waits = 0;
  #reads = 0;

  override async open(...args: Parameters<MemoryDisk["open"]>) {
    const file = await super.open(...args);
    const read = file.read.bind(file);
    file.read = (into, position) => {
      this.readBytes += into.length;
      if (this.#reads++ === 0) this.waits++;
      return read(into, position).finally(() => this.#reads--);
    };
    return file;
  }
}

async function start(seed = 1) {
  const harness = new LogHarness({ seed, settings: { ...defaultLogSettings, segmentBytes } });
  const disk = new CountingDisk();
  const open = () =>
    harness.clock.complete(openLog(harness.settings, harness.components(disk), logDir));
  const world = {
    harness,
    disk,
    log: await open(),
    read: (shard: number, from = 1) => harness.read(world.log, shard, from),
    reopen: async () => {
      await harness.close(world.log);
      world.log = await open();
    },
  };
  return world;
}

/** Ten flushes, each with a record of `sizes[shard]` bytes for every shard. */
async function filled(sizes: number[]) {
  const world = await start();
  for (let index = 1; index <= 10; index++) {
    const records = sizes.map((size, shard) => makeRecord(shard, index, Buffer.alloc(size)));
    await world.harness.appendAll(world.log, records);
  }
  return world;
}

describe("the cost of a read", () => {
  test.each([
    ["one busy and 31 quiet", [240_000, ...Array(31).fill(20)]],
    ["4 busy", Array(4).fill(60_000)],
    ["32 busy", Array(32).fill(7500)],
  ])("%s shards together read the log about once, also after a reopen", async (_, sizes) => {
    const world = await filled(sizes);
    const { bytes } = world.log.counters;
    for (let round = 0; round < 2; round++) {
      world.disk.readBytes = 0;
      for (const shard of sizes.keys()) expect(await world.read(shard)).toHaveLength(10);
      expect(world.disk.readBytes).toBeLessThan(1.5 * bytes);
      await world.reopen();
    }
  });

  test("scattered records wait for the disk once a window, not once a flush", async () => {
    const { harness, log, disk } = await filled([100_000, 20]);
    disk.waits = 0;
    await harness.clock.complete(log.read(1, 1, () => undefined, segmentBytes));
    expect(disk.waits).toBeLessThanOrEqual(2);
  });

  test.each([100, 20_000, 33_000])(
    "a record every %i bytes makes a mark in 32 KiB at most",
    (step) => {
      const header = { order: 1, firstFlush: 1, sizeBytes: segmentBytes, id: Buffer.alloc(8) };
      const segment = createSegment("a", header);
      const index = new ShardIndex();
      for (let at = 1; at * step < segmentBytes; at++) {
        const span = { shard: 1, firstIndex: at, lastIndex: at, lastTerm: 1 };
        index.addSpan(segment, new FlushLayout(at * step, 60, 100), span);
      }
      expect(index.get(1)!.extents[0]!.marks.length).toBeLessThanOrEqual(segmentBytes / 32_768);
    },
  );
});

describe("a read that skips other shards", () => {
  test.each(["header", "block"])(
    "fails at its rotten %s, and passes it after a reopen",
    async (what) => {
      const world = await filled([100_000, 20]);
      const { path, from, to } = (await layoutOf(world.disk))[4]!;
      world.disk.files.get(path)![what === "header" ? from + 40 : to - 1]! ^= 1;
      await expect(world.read(1)).rejects.toMatchObject(unreadable);
      await world.reopen();
      expect(indexesOf(await world.read(1))).toEqual([1, 2, 3, 4, 6, 7, 8, 9, 10]);
      expect(world.log.gapsOf(1)).toMatchObject([{ fromIndex: 5, toIndex: 5 }]);
    },
  );

  test("leaves rot in a skipped block to the shard that owns it", async () => {
    const { disk, read } = await filled([100_000, 20]);
    const { path, headerTo } = (await layoutOf(disk))[4]!;
    disk.files.get(path)![headerTo + 50]! ^= 1;
    expect(await read(1)).toHaveLength(10);
    await expect(read(0)).rejects.toMatchObject(unreadable);
  });

  test("fails when the file has lost its end", async () => {
    const { disk, read } = await filled([100_000, 20]);
    const { path, headerTo } = (await layoutOf(disk))[9]!;
    disk.files.set(path, disk.files.get(path)!.subarray(0, headerTo + 50));
    await expect(read(1)).rejects.toMatchObject(unreadable);
  });

  test("is not disturbed by what is appended meanwhile", async () => {
    const { harness, log } = await filled([20, 20_000]);
    const seen: number[] = [];
    const reading = log.read(0, 1, ({ index }) => {
      seen.push(index);
      return new Promise<void>((resolve) => log.append(makeRecord(0, index + 10), () => resolve()));
    });
    await harness.clock.complete(reading);
    expect(seen).toHaveLength(10);
  });

  test.each([1, 2, 3])(
    "gives what was appended, not replaced or released: seed %i",
    async (seed) => {
      const world = await start(seed);
      const { random } = world.harness;
      const noise = random.bytes(100_000);
      const shards = Array.from({ length: 6 }, () => ({ records: [] as LogRecord[], released: 0 }));
      const digest = ({ index, term, payload }: LogRecord) => `${index} ${term} ${crc32(payload)}`;
      for (let term = 1; term <= 80; term++) {
        const batch = Array.from({ length: random.between(1, 30) }, () => {
          const shard = random.below(1 + random.below(shards.length));
          const { records, released } = shards[shard]!;
          if (random.chance(0.03))
            records.length = Math.max(released, records.length - random.below(9));
          const size = random.below(shard === 0 ? 50_000 : 3000);
          const payload = noise.subarray(random.below(50_000)).subarray(0, size);
          records.push(makeRecord(shard, records.length + 1, payload, { term }));
          return records.at(-1)!;
        });
        await world.harness.appendAll(world.log, batch);
        if (random.chance(0.05)) await world.reopen();
        for (const [shard, model] of shards.entries()) {
          const after = random.between(model.released, model.records.length);
          if (random.chance(0.03)) model.released = after;
          world.log.release(shard, model.released);
          const found = await world.read(shard, after + 1);
          expect(found.map(digest)).toEqual(model.records.slice(after).map(digest));
        }
      }
    },
  );
});
