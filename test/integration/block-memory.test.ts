import { expect, test } from "vitest";
import { decodeBlock, encodeBlock } from "../../src/store/layout/block.ts";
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
