import { expect, test } from "vitest";
import { Lts, ltsSettingsDefault } from "../../src/store/core/lts.ts";
import { decodeBlock, encodeBlock } from "../../src/store/layout/block.ts";
import { OpenBlock } from "../../src/store/layout/open-block.ts";
import { sourceOf } from "../../src/store/types.ts";
import { parseTopicFilter } from "../../src/topic/index.ts";
import { collectGarbage } from "../support/heap-size.ts";
import { blockOf, makeTtv, ttvsOf } from "../unit/store/blocks.ts";

const structure = "plant/+/line/a/cell/b/sensor/heat".split("/");

async function usedBytes(): Promise<number> {
  await collectGarbage();
  await collectGarbage();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  return heapUsed + arrayBuffers;
}

test.each([1, 256])("a block of %i topics that were read holds what it counts", async (topics) => {
  const ttvs = Array.from({ length: 256 }, (_, n) => {
    const topic = structure.with(1, `number-${n % topics}`).join("/");
    return makeTtv({ topic, timeUs: n + 1, frame: Buffer.from(topic) });
  });
  const bytes = encodeBlock(blockOf(ttvs, structure));
  const before = await usedBytes();
  const blocks = Array.from({ length: 1000 }, () => decodeBlock(Buffer.from(bytes)));
  for (const block of blocks) {
    ttvsOf(block, structure);
    block.matchVarying(["number-0"]);
  }
  const bytesEach = ((await usedBytes()) - before) / blocks.length;
  expect(bytesEach / blocks[0]!.memoryBytes).toBeLessThan(1.25);
});

test.each([
  { levels: 1, frequent: 0 },
  { levels: 4, frequent: 0 },
  { levels: 127, frequent: 0 },
  { levels: 1, frequent: 4 },
  { levels: 7, frequent: 4 },
  { levels: 127, frequent: 4 },
])(
  "an open block of new topics holds what it counts: $levels levels vary, beside $frequent known",
  async ({ levels, frequent }) => {
    const patterns = [parseTopicFilter(`t${"/+".repeat(levels)}`)];
    const lts = new Lts({ ...ltsSettingsDefault, patterns, cacheTopicsMax: 1_000 });
    let count = 0;
    const word = () => (2_000 + (count++ % 40_000)).toString(36);
    const fill = (): OpenBlock => {
      const block = new OpenBlock();
      for (let timeUs = 1; !block.isFull; timeUs++) {
        const topic = ["t", ...Array.from({ length: levels }, word)].join("/");
        const ttv = makeTtv({ topic, timeUs, frame: Buffer.from("v") });
        for (let left = frequent; left > 0; left--) lts.place("known", []);
        block.appendAt(sourceOf(ttv), lts.place(topic, []));
      }
      return block;
    };
    // Without known ones the cache of places is passed by behind these.
    for (let left = 40; left > 0; left--) fill();
    const before = await usedBytes();
    const blocks = Array.from({ length: 60 }, fill);
    const bytesEach = ((await usedBytes()) - before) / blocks.length;
    expect(bytesEach / blocks[0]!.memoryBytes).toBeLessThan(1.25);
  },
);

test("later blocks do not count the words of usual topics, which they share", () => {
  const countedBytes = (pattern: string): number => {
    const lts = new Lts({ ...ltsSettingsDefault, patterns: [parseTopicFilter(pattern)] });
    const ttv = makeTtv({ topic: "t/a/b/c/d/e/f/g", timeUs: 1, frame: Buffer.from("v") });
    const blocks = [new OpenBlock(), new OpenBlock()];
    for (const block of blocks) block.appendAt(sourceOf(ttv), lts.place(ttv.topic, []));
    return blocks[1]!.memoryBytes;
  };
  expect(countedBytes("t/+/+/+/+/+/+/+")).toBe(countedBytes("t/a/b/c/d/e/f/+"));
});
