import { describe, expect, test } from "vitest";
import { ChunkPool, OutputBuffer } from "../../../src/mqtt/index.ts";

function outputOf(pool = new ChunkPool()): {
  output: OutputBuffer;
  dirty: () => number;
  take: () => Buffer[];
} {
  let dirty = 0;
  const output = new OutputBuffer(pool, () => {
    dirty++;
  });
  const take = (): Buffer[] => {
    const parts: Buffer[] = [];
    output.drain((bytes) => parts.push(Buffer.from(bytes)));
    return parts;
  };
  return { output, dirty: () => dirty, take };
}

describe("the output of a connection", () => {
  test("comes out in order and whole, whatever the sizes", () => {
    const { output, take } = outputOf();
    const parts: Buffer[] = [];
    for (const size of [1, 500, 600, 7_000, 60_000, 3, 200_000, 0, 5, 64 * 1024, 1]) {
      const bytes = Buffer.alloc(size, parts.length + 1);
      parts.push(bytes);
      output.write(bytes);
    }
    const all = Buffer.concat(parts);
    expect(output.pendingBytes).toBe(all.length);
    expect(Buffer.concat(take()).equals(all)).toBe(true);
    expect(output.pendingBytes).toBe(0);
    expect(take()).toEqual([]);
  });

  test("up to 64 KiB it is one write", () => {
    const { output, take } = outputOf();
    for (let count = 0; count < 64; count++) output.write(Buffer.alloc(1024, count));
    expect(take()).toHaveLength(1);
  });

  test("its owner hears of the first byte after a drain, once", () => {
    const { output, dirty, take } = outputOf();
    for (let count = 0; count < 200; count++) output.write(Buffer.alloc(1000));
    expect(dirty()).toBe(1);
    take();
    output.write(Buffer.alloc(1));
    expect(dirty()).toBe(2);
  });

  test("chunks given back are used again, and the pool is bounded", () => {
    const pool = new ChunkPool(2048);
    const chunks = [1, 2, 3].map(() => pool.acquire(10));
    for (const chunk of chunks) pool.release(chunk);
    const again = [1, 2, 3].map(() => pool.acquire(10));
    expect(again.filter((chunk) => chunks.includes(chunk))).toHaveLength(2);
    const own = pool.acquire(100_000);
    pool.release(own);
    expect(pool.acquire(100_000)).not.toBe(own);
  });

  test("a surplus is used again until it is trimmed, and is bounded too", () => {
    const pool = new ChunkPool(2048, 3072);
    const turn = (): Buffer[] => {
      const chunks = Array.from({ length: 8 }, () => pool.acquire(10));
      for (const chunk of chunks) pool.release(chunk);
      return chunks;
    };
    const first = turn();
    const oldCount = () => turn().filter((chunk) => first.includes(chunk)).length;
    expect([oldCount(), oldCount(), pool.surplusBytes]).toEqual([5, 5, 3072]);
    pool.trim();
    expect([pool.surplusBytes, oldCount()]).toEqual([0, 2]);
  });

  test("chunks of large packets are kept as surplus alone", () => {
    const pool = new ChunkPool(2 ** 30, 2 ** 30);
    const chunk = pool.acquire(200_000);
    pool.release(chunk);
    expect(pool.surplusBytes).toBe(chunk.length);
    expect(pool.acquire(150_000) === chunk).toBe(true);
    expect(pool.surplusBytes).toBe(0);
    pool.release(chunk);
    pool.trim();
    expect(pool.acquire(200_000) === chunk).toBe(false);
  });
});

test("parts that replace a chunk are sent in its place, and never get into the pool", () => {
  const pool = new ChunkPool();
  const output = new OutputBuffer(pool, () => undefined);
  // Of a size that the pool would take.
  const shared = Buffer.alloc(1024, "s");
  output.write(shared);
  output.replaceLast([shared]);
  output.write(Buffer.from("end"));
  expect(output.pendingBytes).toBe(1027);
  let sent = "";
  output.drain((bytes, chunk) => {
    sent += bytes;
    pool.release(chunk);
  });
  expect(sent).toBe(`${shared}end`);
  expect([pool.acquire(1), pool.acquire(1)]).not.toContain(shared);
});
