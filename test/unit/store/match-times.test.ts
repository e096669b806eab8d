import { expect, onTestFinished, test, vi } from "vitest";
import { MatchTimesTable } from "../../../src/store/pools/match-times.ts";

const none = { lastMatchUs: 0, lastLastingUs: 0, expiredUs: 0 };
const rowCount = 3000;

function tableOf(shardCount: number): MatchTimesTable {
  const table = new MatchTimesTable();
  for (let row = 0; row < rowCount; row++) table.reach(row);
  for (let shard = 0; shard < shardCount; shard++) table.addShard();
  return table;
}

test("a shard in which nothing has matched takes no memory for times", () => {
  let madeCount = 0;
  onTestFinished(() => void vi.unstubAllGlobals());
  const construct = (kind: Float64ArrayConstructor, [length]: number[]): Float64Array => {
    madeCount++;
    return new kind(length!);
  };
  vi.stubGlobal("Float64Array", new Proxy(Float64Array, { construct }));
  const table = tableOf(8);
  for (let row = 0; row < rowCount; row++) table.set(row % 8, row, none);
  expect(madeCount).toBe(0);
  table.matched(3, 1, 100, 0);
  expect(madeCount).toBe(1);
});

test.each<[string, (table: MatchTimesTable) => void]>([
  ["a match", (table) => table.matched(0, 1, 100, 0)],
  ["a match that expires", (table) => table.matched(0, 1, 100, 200)],
  ["a saved row", (table) => table.set(0, 1, { ...none, lastMatchUs: 100, lastLastingUs: 100 })],
  ["a saved row that expires", (table) => table.set(0, 1, { ...none, expiredUs: 200 })],
])("%s shows in its own shard and row alone", (_, write) => {
  const table = tableOf(2);
  write(table);
  expect(table.get(0, 1)).not.toEqual(none);
  expect([table.get(1, 1), table.get(0, 1025), table.get(0, 2)]).toEqual([none, none, none]);
});
