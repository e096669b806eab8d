// Opens the store of a map shard; a damaged one is mended from its files and from the copy of its rows.

import { joinPath } from "../../base/index.ts";
import {
  flushAtCloseBytes,
  type MendedKv,
  type MendParts,
  openMarked,
  verifyBytesMax,
} from "../mending.ts";
import { mapProofKey, type ShardStore } from "../shard-store.ts";
import {
  type LeftCopy,
  readMapCopy,
  readMapCopyHead,
  restoreMapCopy,
  takeLeftCopy,
} from "./map-copy.ts";
import { mapCopyNumber, mapFolder, removeMaps } from "./map-folder.ts";

export type OpenedMapStore = MendedKv & {
  /** How far the copy goes; its rows are brought over already where the store was damaged. */
  readonly copy: { readonly index: number } | "missing" | "damaged";
  /** The same, where it needs no more than what changes behind the checkpoint. */
  readonly left?: LeftCopy | undefined;
  /** Its name in the folder of the shard. */
  readonly folder: string;
};

/** What the log still has is replayed by the caller, who then says `endMending`. */
export async function openMapStore(
  dir: string,
  store: ShardStore,
  parts: MendParts,
): Promise<OpenedMapStore> {
  const place = { dir, ...parts };
  const head = await readMapCopyHead(place);
  const left =
    typeof head !== "string" && "group" in head ? await takeLeftCopy(place, head) : undefined;
  const options = { proof: await store.get(mapProofKey), verifyBytesMax, flushAtCloseBytes };
  const folder = mapFolder(await mapCopyNumber(store));
  await removeMaps(dir, folder, parts);
  const { kv, damage } = await openMarked(joinPath(dir, folder), options, parts);
  const opened = { kv, damage, copy: head, folder };
  if (typeof head === "string") return opened;
  if (damage === undefined) {
    const { index, timeUs } = store.checkpoint;
    const isCurrent = head.index === index && head.timeUs === timeUs && !store.isMended;
    return isCurrent ? { ...opened, left } : opened;
  }
  try {
    const copy = await readMapCopy(place);
    if (typeof copy === "string") return { kv, damage, copy, folder };
    const isExact = copy.index >= store.checkpoint.index;
    const { rowsRestored } = await restoreMapCopy(kv, copy, isExact);
    parts.logger.info("store.map_rows_restored", { path: kv.path, rowsRestored });
    return { kv, damage, copy, folder };
  } catch (error) {
    await kv.close();
    throw error;
  }
}
