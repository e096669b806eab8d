// A block for another replica whose own is damaged (docs/decisions/109-damaged-blocks.md). Borders of
// blocks are local, so it is made anew of whatever holds its TTVs here.
//
// Keeps: it is given whole or not at all; nobody else is asked for it where it is damaged here too, so
// that two replicas never wait for each other.

import type { KvEntry } from "../../kv/index.ts";
import { encodeBlock, isBlockIntact } from "../layout/block.ts";
import { decodeBlockKey } from "../layout/index-row.ts";
import { OpenBlock } from "../layout/open-block.ts";
import { indexAfter, ttvAt } from "../layout/ttv-view.ts";
import type { LogSlab } from "../slab/log-slab.ts";
import { readNow } from "../walk.ts";
import { isBlockOf, type WantedBlock } from "./copy-source.ts";

/** Undefined unless just these TTVs are here. @throws codes of the slab's stores. */
export async function makeBlock(slab: LogSlab, wanted: WantedBlock): Promise<Buffer | undefined> {
  const { stream, firstTimeUs, lastTimeUs, count } = wanted;
  const block = new OpenBlock();
  for (let afterUs = firstTimeUs - 1; afterUs < lastTimeUs && block.count < count;) {
    const found = await slab.next(stream, afterUs);
    if (found === undefined) return undefined;
    const batch = found.kind === "memory" ? found.batch : await slab.readOwn(stream, found.row);
    if (batch === undefined) return undefined;
    await slab.ready();
    const structure = slab.structureOf(stream);
    for (let at = indexAfter(batch, afterUs); at < batch.count && block.count < count; at++) {
      const ttv = ttvAt(batch, structure, at);
      // No block is larger, whatever is asked for.
      if (!block.fits(ttv.frame.length)) return undefined;
      block.append(ttv, batch.varying(batch.topicId(at)));
    }
    afterUs = batch.timeUs(batch.count - 1);
  }
  return isBlockOf(block, wanted) ? encodeBlock(block) : undefined;
}

/** A row of `blocks` for a copy, so that rot does not spread; as it lies, where nobody gives it now. */
export async function mendedRow(slab: LogSlab, [key, value]: KvEntry): Promise<KvEntry> {
  if (isBlockIntact(value)) return [key, value];
  const { stream, lastTimeUs } = decodeBlockKey(key);
  const [row] = await slab.rows(stream, lastTimeUs - 1, 1);
  if (row?.lastTimeUs !== lastTimeUs) return [key, value];
  const batch = await readNow(slab, row);
  return [key, batch.count === 0 ? value : encodeBlock(batch)];
}
