// The rows of a shard store on their way from a replica with a slow disk, or over a slow link.

import { expect, test } from "vitest";
import { SimClock, silentLogger, sleep } from "../../../src/base/index.ts";
import { Copies } from "../../../src/cluster/copies.ts";
import { createClusterCounters } from "../../../src/cluster/counters.ts";
import type { CopySource } from "../../../src/store/index.ts";

const page = Buffer.alloc(256 * 1024);

/** Each reading gives twenty pages of one row, whose keys are its number. */
function pairOf({ readMs, wayMs }: { readMs: number; wayMs: number }) {
  const clock = new SimClock();
  let readings = 0;
  const facts: CopySource["facts"] = async () => {
    const key = Buffer.from([++readings]);
    await sleep(clock, readMs);
    return Array.from({ length: 20 }, () => [key, page]);
  };
  const start = (node: number): Copies =>
    new Copies({
      ...{ clock, logger: silentLogger, counters: createClusterCounters() },
      send: (shard, to, bytes) => {
        clock.schedule(wayMs, () => void nodes[to]?.receive(shard, node, bytes));
      },
      supplyOf: () => ({ facts }) as CopySource,
    });
  const nodes = [0, 1].map(start);
  const copy = async (): Promise<Array<number | undefined>> => {
    const rows = await clock.complete(nodes[0]!.from(1, 1).facts(), 600_000);
    return rows.map(([key]) => key[0]);
  };
  const restartTaker = () => void nodes.splice(0, 1, start(0));
  return { copy, restartTaker };
}

test("all pages of a shard store are of one reading, also where that takes over a second", async () => {
  expect(await pairOf({ readMs: 1_500, wayMs: 100 }).copy()).toEqual(Array(20).fill(1));
});

test("the rows of a shard store are held for as long as pages of them are asked for", async () => {
  expect(await pairOf({ readMs: 1, wayMs: 2_000 }).copy()).toEqual(Array(20).fill(1));
});

test("a node that has started again is not given the rows held for its earlier start", async () => {
  const { copy, restartTaker } = pairOf({ readMs: 1, wayMs: 1 });
  await copy();
  restartTaker();
  expect(await copy()).toEqual(Array(20).fill(2));
});
