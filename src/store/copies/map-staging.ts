// Copies the rows of a map shard into a new store beside the one that is read; those that are the same
// in that one are taken from there.
//
// Keeps: what a page was too new for is made good by the entries above the checkpoint, which hold
// absolute values; a copy that was cut off begins anew, since its first pages may be older than the
// next checkpoint.

import { joinPath } from "../../base/index.ts";
import type { KvEntry } from "../../kv/index.ts";
import { isDamage } from "../damage-codes.ts";
import { DurableKv } from "../durable-kv.ts";
import {
  encodeMapFolder,
  mapCopyNumber,
  mapFolder,
  mapFolderKey,
  removeMaps,
} from "../map/map-folder.ts";
import { type MendParts, verifyBytesMax } from "../mending.ts";
import { mapProofKey, type ShardStore } from "../shard-store.ts";
import { type CopySource, putRows, sizeOfRows } from "./copy-source.ts";
import { fillInKnown, type Run, runsOf } from "./known-rows.ts";

export type MapStagingParts = {
  readonly dir: string;
  readonly kv: MendParts;
  readonly store: ShardStore;
  /** This replica, as it would give itself to another. */
  readonly own: CopySource;
  readonly phase: (name: string) => void;
};

export type StagedMap = {
  readonly kv: DurableKv;
  readonly rows: readonly KvEntry[];
  readonly counts: { readonly bytes: number };
  readonly folder: string;
  /** It is not switched to. REQUIRES: `kv` is closed. */
  remove(): Promise<void>;
};

/** Resolves when all is synced. @throws STORE_COPY_GONE, codes of disk and stores: try it again. */
export async function stageMap(source: CopySource, parts: MapStagingParts): Promise<StagedMap> {
  const { dir, store, phase } = parts;
  const number = await mapCopyNumber(store);
  await removeMaps(dir, mapFolder(number), { ...parts.kv });
  const folder = mapFolder(number + 1);
  // Rows of a try before would outlive their deletion.
  await parts.kv.driver.destroy(joinPath(dir, folder));
  const kv = await DurableKv.open(joinPath(dir, folder), { verifyBytesMax }, parts.kv);
  // What stays goes with the next copy or start; why this one ended counts for more.
  const remove = () => parts.kv.driver.destroy(joinPath(dir, folder)).catch(() => undefined);
  try {
    let bytes = 0;
    for (let after: Uint8Array | undefined; ;) {
      const known = await knownAfter(parts.own, after);
      const page = await source.map(
        after,
        known.map(({ digest }) => digest),
      );
      const rows = fillInKnown(page.rows, known);
      await putRows(kv, rows);
      bytes += sizeOfRows(page.rows);
      after = rows.at(-1)?.[0] ?? after;
      phase("copy.page");
      if (page.isEnd) break;
    }
    const proof = Buffer.from(await kv.sync());
    phase("copy.synced");
    const rows: KvEntry[] = [
      [mapFolderKey, encodeMapFolder(number + 1)],
      [mapProofKey, proof],
    ];
    return { kv, rows, counts: { bytes }, folder, remove };
  } catch (error) {
    await kv.close();
    await remove();
    throw error;
  }
}

async function knownAfter(own: CopySource, after: Uint8Array | undefined): Promise<Run[]> {
  try {
    return runsOf((await own.map(after)).rows);
  } catch (error) {
    if (!isDamage(error)) throw error;
    return []; // then the other sends them
  }
}
