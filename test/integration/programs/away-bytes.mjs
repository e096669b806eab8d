// Prints what the tables hold for a session that is away with one filter, of four shards: `[heap, all]`,
// in bytes. Needs `--expose-gc`.

import { SessionTable } from "../../../dist/session/inspect/table.js";
import { InterestTable } from "../../../dist/store/pools/interest.js";

function used() {
  // Twice: buffers that the first has found dead are freed by the second.
  globalThis.gc();
  globalThis.gc();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  return [heapUsed, heapUsed + arrayBuffers];
}

const interest = new InterestTable(() => 0);
const table = new SessionTable(interest);
const cursor = new Map([1, 2, 3, 4].map((shard) => [shard, 1.8e15]));
for (const shard of cursor.keys()) interest.addShard(shard);
const before = used();
for (let n = 0; n < 100_000; n++) {
  const [clientId, filter] = [`device-${n}`, `plant/${n}/cmd`];
  table.load(clientId, "plant", { cursor, inFlight: 0, dropped: 0 });
  table.addFilter(1, clientId, filter, interest.add(filter, cursor));
}
const each = used().map((bytes, at) => Math.round((bytes - before[at]) / table.size));
console.log(JSON.stringify(each));
