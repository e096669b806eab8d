// Prints how many of the things that have passed through old tables a minor collection cannot free.
// Needs --expose-gc.

import { getHeapSpaceStatistics } from "node:v8";
import { SlimMap, SlimSet } from "../../../dist/base/index.js";

const [count, windowCount, thingBytes] = [20_000, 100, 400];
const [map, set] = [new SlimMap(), new SlimSet()];

function pass(from, to) {
  for (let id = from; id < to; id++) {
    map.set(id, new Array(thingBytes / 8).fill(0));
    set.add(map.get(id));
    set.delete(map.get(id - windowCount) ?? "none");
    map.delete(id - windowCount);
  }
}

function heapBytes() {
  for (let times = 0; times < 3; times++) globalThis.gc({ type: "minor" });
  return getHeapSpaceStatistics().reduce((sum, space) => sum + space.space_used_size, 0);
}

pass(0, count);
globalThis.gc();
const beforeBytes = heapBytes();
pass(count, 2 * count);
console.log(JSON.stringify({ count, kept: (heapBytes() - beforeBytes) / thingBytes }));
