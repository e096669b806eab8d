// Looks at a little of everything that is stored, for `doctor`: enough to know that each shard can be
// read and that what it wrote last is whole. `verify` reads all blocks. What is dropped meanwhile is
// passed over.

import { type Disk, isCodedError, joinPath, parentDir, readFile } from "../base/index.ts";
import { isWholeCopy } from "./copy-file.ts";
import type { OpenDatabase } from "./databases.ts";
import type { DurableKvParts } from "./durable-kv.ts";
import { LostBatch } from "./layout/lost-batch.ts";
import type { LogShard } from "./log-shard.ts";
import { listMapCopyParts, mapCopyName } from "./map/map-copy.ts";
import type { SpotCheck } from "./operator-api.ts";
import { factsName } from "./shard-facts.ts";
import { peekCheckpoint } from "./shard-store-open.ts";
import { parseFolderName } from "./slab/slab-name.ts";

/** One block for each log shard, past the cache. @throws codes of a volume that does not answer. */
export async function checkNewestBlocks(databases: readonly OpenDatabase[]): Promise<SpotCheck> {
  let read = 0;
  const damaged: number[] = [];
  for (const log of databases.flatMap(({ logs }) => logs)) {
    const found = (await unlessGone(newestBlockOf(log))) ?? "none";
    if (found !== "none") read++;
    if (found === "damaged") damaged.push(log.number);
  }
  return { read, damaged };
}

/** Of the newest slab that has one on disk, of the last two: no old slab is opened for it. */
async function newestBlockOf({ generations }: LogShard): Promise<"whole" | "damaged" | "none"> {
  for (const { number } of generations.readable.slice(-2).reverse()) {
    const slab = await generations.slabOf(number);
    if (slab === undefined) continue;
    const endWalk = slab.beginWalk();
    try {
      const batch = await slab.readNewest();
      if (batch !== undefined) return batch instanceof LostBatch ? "damaged" : "whole";
    } finally {
      endWalk();
    }
  }
  return "none";
}

/** Of all files together. */
const copiesBytesMax = 256 * 1024 * 1024;

/**
 * The checksums of the copies that checkpoints leave beside each shard's stores, which cannot be opened
 * without being changed. Changes nothing. `dir`: of all databases. @throws DISK_*.
 */
export async function checkCopies(
  disk: Disk,
  dir: string,
  onFile?: () => void,
): Promise<SpotCheck> {
  let [read, sizeBytes] = [0, 0];
  const damaged = new Set<number>();
  for await (const { shard, path } of copiesAndPartsIn(disk, dir)) {
    if (sizeBytes >= copiesBytesMax) break;
    const bytes = await unlessGone(readFile(disk, path));
    onFile?.();
    if (bytes === undefined) continue;
    read++;
    sizeBytes += bytes.length;
    if (!isWholeCopy(bytes)) damaged.add(shard);
  }
  return { read, damaged: [...damaged] };
}

/** Shards of a store that is closed whose folders hold slabs of messages. `dir`: of all databases. */
export async function listLogShards(disk: Disk, dir: string): Promise<Set<number>> {
  const found = new Set<number>();
  for await (const { shard, path } of copiesIn(disk, dir)) {
    const entries = await disk.list(parentDir(path));
    if (entries.some(({ name }) => parseFolderName(name) !== undefined)) found.add(shard);
  }
  return found;
}

/**
 * By shard of a store that is closed: the index that a start would go on behind. Opens each shard
 * store, and mends nothing. `dir`: of all databases.
 * @throws DISK_*, KV_*, STORE_FORMAT_NEWER.
 */
export async function listCheckpoints(
  dir: string,
  parts: DurableKvParts & { readonly disk: Disk },
): Promise<Map<number, number>> {
  const found = new Map<number, number>();
  for await (const { shard, path } of copiesIn(parts.disk, dir)) {
    if (!found.has(shard)) found.set(shard, await peekCheckpoint(parentDir(path), parts));
  }
  return found;
}

async function* copiesIn(disk: Disk, dir: string) {
  const list = async (path: string) => (await unlessGone(disk.list(path))) ?? [];
  for (const database of await list(dir)) {
    if (!database.isDirectory) continue;
    for (const { name } of await list(joinPath(dir, database.name))) {
      if (!/^s\d+$/.test(name)) continue;
      for (const file of [factsName, mapCopyName]) {
        yield { shard: Number(name.slice(1)), path: joinPath(dir, database.name, name, file) };
      }
    }
  }
}

/** Parts last: they may be more than is read. */
async function* copiesAndPartsIn(disk: Disk, dir: string) {
  yield* copiesIn(disk, dir);
  for await (const { shard, path } of copiesIn(disk, dir)) {
    if (!path.endsWith(mapCopyName)) continue;
    for (const part of await listMapCopyParts(disk, parentDir(path))) yield { shard, path: part };
  }
}

/** Undefined where it is not there, or not any more. */
async function unlessGone<T>(reading: Promise<T>): Promise<T | undefined> {
  try {
    return await reading;
  } catch (error) {
    if (isCodedError(error, "DISK_NOT_FOUND") || isCodedError(error, "KV_CLOSED")) return undefined;
    throw error;
  }
}
