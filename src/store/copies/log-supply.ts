// What a log shard gives to a replica that lacks it.
//
// Keeps: a slab is given under the name that the asker read in the shard store; once it was packed
// anew or dropped, it is gone. Each hash is taken once for as long as its folder stays.

import { createHash } from "node:crypto";
import type { KvEntry } from "../../kv/index.ts";
import { LostBatch } from "../layout/lost-batch.ts";
import type { ShardStore } from "../shard-store.ts";
import type { Generations } from "../slab/generations.ts";
import type { LogSlab } from "../slab/log-slab.ts";
import { folderName, type SlabName } from "../slab/slab-name.ts";
import { walkSlab } from "../walk.ts";
import { makeBlock, mendedRow } from "./block-supply.ts";
import {
  type CopyPage,
  type CopySource,
  gone,
  type SlabStoreName,
  type WantedBlock,
} from "./copy-source.ts";

/** Of a log shard. */
type Supplied = {
  readonly generations: Generations;
  readonly appliedUs: number;
  slabAfter(positionUs: number): LogSlab | undefined | Promise<LogSlab | undefined>;
};

export class LogSupply implements CopySource {
  readonly id = "own";
  readonly #store: ShardStore;
  readonly #shard: Supplied;
  /** By folder. */
  readonly #hashes = new Map<string, Promise<string>>();

  constructor(store: ShardStore, shard: Supplied) {
    this.#store = store;
    this.#shard = shard;
  }

  facts(): Promise<readonly KvEntry[]> {
    return this.#store.listRows();
  }

  async slab(
    name: SlabName,
    store: SlabStoreName,
    after: Uint8Array | undefined,
  ): Promise<CopyPage> {
    const slab = await this.#slabOf(name);
    const page = await slab?.page(store, after);
    if (slab === undefined || page === undefined || !this.#isNamed(name))
      return gone(folderName(name));
    if (store !== "blocks") return page;
    return { ...page, rows: await Promise.all(page.rows.map((row) => mendedRow(slab, row))) };
  }

  map(): Promise<CopyPage> {
    return gone("a map");
  }

  async hash(number: number): Promise<string> {
    const row = this.#shard.generations.list.find((each) => each.number === number);
    if (row === undefined) return gone(`generation ${number}`);
    const folder = folderName(row);
    const known = this.#hashes.get(folder);
    if (known !== undefined) return known;
    const hashing = this.#hash(row);
    this.#forgetOthers();
    this.#hashes.set(folder, hashing);
    hashing.catch(() => this.#hashes.delete(folder));
    return hashing;
  }

  async block(wanted: WantedBlock): Promise<Buffer | undefined> {
    if (this.#shard.appliedUs < wanted.lastTimeUs) return gone("a block that it has yet to get");
    const slab = await this.#shard.slabAfter(wanted.firstTimeUs - 1);
    return slab === undefined ? undefined : makeBlock(slab, wanted);
  }

  async #hash(name: SlabName): Promise<string> {
    const slab = await this.#slabOf(name);
    return slab === undefined ? gone(folderName(name)) : hashLasting(slab);
  }

  async #slabOf(name: SlabName): Promise<LogSlab | undefined> {
    return this.#isNamed(name) ? this.#shard.generations.slabOf(name.number) : undefined;
  }

  #isNamed({ number, pack }: SlabName): boolean {
    return this.#shard.generations.readable.some(
      (each) => each.number === number && each.pack === pack,
    );
  }

  #forgetOthers(): void {
    const folders = new Set(this.#shard.generations.list.map(folderName));
    for (const folder of this.#hashes.keys()) {
      if (!folders.has(folder)) this.#hashes.delete(folder);
    }
  }
}

/** How the hash of a slab begins that has lost something. */
export const damagedMark = "damaged ";

/** Of what never expires: each replica takes away what has expired when it likes. */
export async function hashLasting(slab: LogSlab): Promise<string> {
  const hash = createHash("sha256");
  let mark = "";
  for await (const { stream, batch, from } of walkSlab(slab)) {
    if (batch instanceof LostBatch) {
      if (batch.reason !== "damaged") continue;
      hash.update(`damaged ${stream} ${batch.row.lastTimeUs};`);
      mark = damagedMark;
      continue;
    }
    for (let at = from; at < batch.count; at++) {
      if (batch.expiryUs(at) > 0) continue;
      const varying = batch.varying(batch.topicId(at));
      const publisher = batch.publisher(batch.publisherId(at));
      const frame = batch.frame(at);
      const facts = [stream, batch.timeUs(at), batch.flags(at), frame.length, publisher, varying];
      hash.update(JSON.stringify(facts)).update(frame);
    }
  }
  return mark + hash.digest("hex");
}
