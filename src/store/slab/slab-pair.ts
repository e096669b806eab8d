// Opens the two stores of a log slab, and mends the slab when one of them is damaged.

import { joinPath } from "../../base/index.ts";
import {
  endMending,
  type MendedKv,
  type MendParts,
  openMarked,
  openMended,
  verifyBytesMax,
} from "../mending.ts";
import { mendSlab } from "./slab-mending.ts";
import type { SlabExpected, SlabPair } from "./slab-parts.ts";

/** Folders of the two stores in a slab's folder. */
export const storeNames = ["blocks", "index"] as const;
export const blocksWriteBufferBytes = 16 * 1024 * 1024;
/**
 * Decoded blocks are cached above; LevelDB's own caches are per store, and many may be open. Blocks
 * have checksums of their own, rows have none.
 */
const blocksOptions = { writeBufferBytes: blocksWriteBufferBytes, cacheBytes: 512 * 1024 };
/** Not compressed: the write log of `blocks`, and the one before it while that becomes a table. */
export const blockLogsBytesMax = 2 * blocksWriteBufferBytes;
const indexOptions = {
  writeBufferBytes: 2 * 1024 * 1024,
  cacheBytes: 1024 * 1024,
  verifyBytesMax,
};

/**
 * @throws KV_* when one cannot be opened for another reason than damage; STORE_* when what is left of
 * a damaged slab contradicts itself; what `refuse` does.
 */
export async function openSlabPair(
  path: string,
  parts: MendParts,
  expected?: SlabExpected,
): Promise<SlabPair> {
  const proofs = expected?.proofs;
  const [first, second] = storeNames;
  const opened = await Promise.allSettled([
    openMended(joinPath(path, first), { ...blocksOptions, proof: proofs?.blocks }, parts),
    openMarked(joinPath(path, second), { ...indexOptions, proof: proofs?.index }, parts),
  ]);
  const [blocks, index] = opened.map((one) => (one.status === "fulfilled" ? one.value : undefined));
  try {
    if (blocks === undefined || index === undefined) {
      throw opened.find((one) => one.status === "rejected")?.reason;
    }
    const pair = await mendTogether(path, { blocks, index }, parts, expected);
    if (index.damage !== undefined) await endMending(index.kv.path, parts);
    return pair;
  } catch (error) {
    await blocks?.kv.close();
    await index?.kv.close();
    throw error;
  }
}

async function mendTogether(
  path: string,
  { blocks, index }: { readonly blocks: MendedKv; readonly index: MendedKv },
  parts: MendParts,
  expected: SlabExpected | undefined,
): Promise<SlabPair> {
  const pair = { blocks: blocks.kv, index: index.kv };
  const isDamaged = blocks.damage !== undefined || index.damage !== undefined;
  if (!isDamaged || expected === undefined) return pair;
  const isIndexDamaged = index.damage !== undefined;
  // Entries to come name its topics by numbers that no mending finds again.
  const isCurrent = expected.generation.toUs === undefined;
  if (isCurrent && index.damage !== undefined) await parts.refuse?.(index.damage.reason);
  const beforeGaps = () => parts.refuse?.(`${path} has lost blocks and their index`);
  const { counts, lost } = await mendSlab(pair, { ...expected, isIndexDamaged, beforeGaps });
  const settled = expected.onMended(lost);
  parts.logger.error("store.slab_mended", { slab: path, ...counts });
  // Not awaited here: the checkpoint that comes may need the pair.
  return { ...pair, settled };
}
