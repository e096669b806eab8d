// Reads 800 MB through cursors that it closes, and prints by how many bytes its RSS has peaked above
// that of its start. A process of its own: the heap of a test runner is collected for other reasons.
// Usage: closes-cursors.mjs FOLDER

import { nodeDisk } from "../../src/base/index.ts";
import { createClassicDriver } from "../../src/kv/index.ts";

const kv = await createClassicDriver({ disk: nodeDisk }).open(process.argv[2], {});
const batch = kv.batch();
for (let n = 0; n < 200; n++) batch.put(Buffer.from([n]), Buffer.alloc(2000));
await batch.write();
const beforeBytes = process.memoryUsage.rss();
let peakBytes = beforeBytes;
for (let n = 0; n < 1000; n++) {
  const cursor = kv.cursor({});
  while ((await cursor.next(256)).length > 0);
  cursor.seek(Buffer.from([0]));
  while ((await cursor.next(256)).length > 0);
  await cursor.close();
  peakBytes = Math.max(peakBytes, process.memoryUsage.rss());
}
await kv.close();
process.stdout.write(String(peakBytes - beforeBytes));
