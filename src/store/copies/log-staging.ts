// Copies the slabs of a log shard that this replica lacks, each into a folder of its own.
//
// Keeps: a sealed slab that is here already, over the same times and with the same hash, is not
// copied, and a whole one never gives way to a damaged one; of one that is here in part only the rest
// is asked for; blocks above the checkpoint of the copy are not taken, since their borders may yet
// change at their source; the index of a slab is taken anew by each try, so that it leads to nothing
// else.

import { isCodedError, joinPath, toError } from "../../base/index.ts";
import type { KvEntry } from "../../kv/index.ts";
import { encodeGenerationRow } from "../core/generation-codec.ts";
import type { Generation } from "../core/generations.ts";
import { isDamage } from "../damage-codes.ts";
import { DurableKv } from "../durable-kv.ts";
import { storeErrors } from "../errors.ts";
import { flushAtCloseBytes, type MendParts } from "../mending.ts";
import { type CheckpointRecord, rowPrefix, type ShardStore } from "../shard-store.ts";
import { encodeProofs, generationKey, generationRows, proofKey } from "../slab/generation-rows.ts";
import type { Generations } from "../slab/generations.ts";
import { SlabFolders } from "../slab/slab-folders.ts";
import { folderName, type SlabName } from "../slab/slab-name.ts";
import type { SlabProofs } from "../slab/slab-parts.ts";
import {
  type CopySource,
  pagesOf,
  putRows,
  type SlabPages,
  type SlabStoreName,
  sizeOfRows,
} from "./copy-source.ts";
import { copyOwnBlocks, joinIndex, type SlabJoin } from "./joined-slab.ts";
import { damagedMark, hashLasting } from "./log-supply.ts";
import { checkpointOf, removeNote, type StagedSlab, stagedFolders, writeNote } from "./staged.ts";

export type LogStagingParts = {
  readonly dir: string;
  readonly kv: MendParts;
  readonly store: ShardStore;
  readonly generations: Generations;
  /** This replica, as it would give itself to another. */
  readonly own: CopySource;
  readonly phase: (name: string) => void;
};

export type StagedLog = {
  readonly checkpoint: CheckpointRecord;
  /** As of now: what is kept may be packed anew until the switch. @throws STORE_COPY_GONE. */
  rows(): Promise<readonly KvEntry[]>;
  readonly counts: ReturnType<typeof noCounts>;
};

/** Slabs that are joined or resumed are among those copied; `bytes` came from the other. */
const noCounts = () => ({
  slabsKept: 0,
  slabsCopied: 0,
  slabsJoined: 0,
  slabsResumed: 0,
  bytes: 0,
  rounds: 1,
});

/** Where the rows of a slab come from. Those of two origins do not go together. */
type Origin = { readonly id: string; readonly other: SlabPages; readonly join?: SlabJoin };

/** Far above what packing anew reaches meanwhile. */
const packStep = 1_000;
/** Each is shorter than the one before: so many mean that little is gained. */
const roundsMax = 32;
/** Bytes after which what is copied is synced and noted. */
const noteBytes = 16 * 1024 * 1024;
/** Rows of a checkpoint that say the same on all replicas. */
const sharedPrefixes: readonly number[] = [
  rowPrefix.nextGeneration,
  rowPrefix.dropped,
  rowPrefix.writer,
  rowPrefix.evidence,
  rowPrefix.owner,
  rowPrefix.hold,
];

/**
 * Resolves when all is synced. What the other has checkpointed meanwhile is taken in further rounds, as
 * long as each is shorter than the one before: its log may not reach back to where the first began.
 * @throws STORE_COPY_GONE, codes of disk and stores: try it again.
 */
export async function stageLog(
  source: CopySource,
  facts: readonly KvEntry[],
  parts: LogStagingParts,
): Promise<StagedLog> {
  const { clock } = parts.kv;
  // A note that could not be removed behind its switch names the folders of this replica.
  const place = { dir: parts.dir, ...parts.kv };
  const slabs = [...(await stagedFolders(place, parts.store.checkpoint.index))];
  const round = async (asOf: readonly KvEntry[]) => {
    const beganMs = clock.elapsedMs();
    const staged = await new LogStaging(source, asOf, parts, slabs).run();
    return { ...staged, tookMs: clock.elapsedMs() - beganMs };
  };
  let last = await round(facts);
  for (let isGaining = true; isGaining && last.counts.rounds < roundsMax;) {
    const newer = await factsAbove(source, last.checkpoint.index);
    if (newer === undefined) break;
    const next = await round(newer);
    const { slabsResumed, bytes, rounds } = last.counts;
    const counts = { slabsResumed, bytes: bytes + next.counts.bytes, rounds: rounds + 1 };
    isGaining = next.tookMs < last.tookMs;
    last = { ...next, counts: { ...next.counts, ...counts } };
  }
  return last;
}

/** Undefined also where the other is gone: what is staged is whole without it. */
async function factsAbove(source: CopySource, index: number) {
  try {
    const facts = await source.facts();
    return checkpointOf(facts).index > index ? facts : undefined;
  } catch (error) {
    if (!isCodedError(error, "STORE_COPY_GONE")) throw error;
    return undefined;
  }
}

/** One round. */
class LogStaging {
  readonly #source: CopySource;
  readonly #facts: readonly KvEntry[];
  readonly #parts: LogStagingParts;
  readonly #place;
  readonly #folders: SlabFolders;
  readonly #counts = noCounts();
  /** As in the note; the next round goes on with it. */
  readonly #staged: StagedSlab[];
  readonly #checkpoint: CheckpointRecord;

  constructor(
    source: CopySource,
    facts: readonly KvEntry[],
    parts: LogStagingParts,
    staged: StagedSlab[],
  ) {
    this.#staged = staged;
    this.#source = source;
    this.#facts = facts;
    this.#parts = parts;
    this.#place = { dir: parts.dir, ...parts.kv };
    this.#folders = new SlabFolders(parts);
    this.#checkpoint = checkpointOf(facts);
  }

  async run(): Promise<StagedLog> {
    const copied = this.#facts.filter(([key]) => sharedPrefixes.includes(key[0] ?? 0));
    const kept: number[] = [];
    const wanted = generationRows(this.#facts);
    for (const slab of [...this.#staged]) {
      if (wanted.every(({ number }) => number !== slab.number)) await this.#forget(slab);
    }
    for (const generation of wanted) {
      if (await this.#isHere(generation)) {
        kept.push(generation.number);
        continue;
      }
      const { slab, proofs } = await this.#copy(generation);
      const row = encodeGenerationRow({ ...generation, pack: slab.pack });
      copied.push([generationKey(slab.number), row]);
      copied.push([proofKey(slab.number), encodeProofs(proofs)]);
    }
    this.#counts.slabsKept = kept.length;
    const rows = async (): Promise<KvEntry[]> => {
      const own = await Promise.all(kept.map((number) => this.#ownRows(number)));
      return [...copied, ...own.flat()];
    };
    return { checkpoint: this.#checkpoint, rows, counts: this.#counts };
  }

  async #isHere({ number, fromUs, toUs }: Generation): Promise<boolean> {
    const { generations } = this.#parts;
    const own = generations.list.find((each) => each.number === number);
    if (own?.state !== "sealed" || toUs === undefined) return false;
    if (own.fromUs !== fromUs || own.toUs !== toUs) return false;
    const slab = await generations.slabOf(number);
    if (slab === undefined) return false;
    const known = await this.#parts.own.hash(number);
    // It may have been mended since that was taken.
    const here = known.startsWith(damagedMark) ? await hashLasting(slab) : known;
    const there = await this.#source.hash(number);
    return here === there || (there.startsWith(damagedMark) && !here.startsWith(damagedMark));
  }

  async #ownRows(number: number): Promise<KvEntry[]> {
    const { store } = this.#parts;
    const rows: KvEntry[] = [];
    for (const key of [generationKey(number), proofKey(number)]) {
      const value = await store.get(key);
      if (value !== undefined) rows.push([key, value]);
    }
    if (rows[0]?.[0][0] === rowPrefix.generation) return rows;
    throw storeErrors.copyGone({ what: `generation ${number}, which was here` });
  }

  async #copy(generation: Generation): Promise<{ slab: StagedSlab; proofs: SlabProofs }> {
    const whole = this.#whole(generation);
    const known = this.#staged.find((each) => each.number === generation.number);
    const joined = this.#joined(generation, whole, known?.origin ?? "");
    if (joined === undefined) return this.#copyFrom(whole, generation);
    try {
      return await this.#copyFrom(joined, generation);
    } catch (error) {
      if (!isDamage(error)) throw error;
      const isMisfit = isCodedError(error, "STORE_ROW_CORRUPT");
      const reason = isMisfit ? `${error.details.reason}` : toError(error).message;
      const fields = { slab: folderName(generation), reason };
      this.#parts.kv.logger.warn("store.slab_copied_whole", { dir: this.#parts.dir, ...fields });
      return this.#copyFrom(whole, generation);
    }
  }

  #whole({ number, pack, layout }: Generation): Origin {
    const other: SlabPages = async (store, after) => {
      const page = await this.#source.slab({ number, pack }, store, after);
      this.#counts.bytes += sizeOfRows(page.rows);
      return page;
    };
    return { id: `${layout} ${this.#source.id}/${pack}`, other };
  }

  /**
   * Undefined unless it is the slab that was current at the checkpoint here. A try goes on as the one
   * `before` began, whole or at its border, though there may be a later checkpoint by now.
   */
  #joined(generation: Generation, { id, other }: Origin, before: string): Origin | undefined {
    const { generations, store } = this.#parts;
    const here = generations.readable.find((each) => each.number === generation.number);
    if (here === undefined || here.state === "sealed" || before === id) return undefined;
    const stem = `${id} above ${here.pack}/`;
    const borderUs = before.startsWith(stem)
      ? Number(before.slice(stem.length))
      : store.checkpoint.timeUs;
    const untilUs = this.#checkpoint.timeUs;
    const isWithin = borderUs >= here.fromUs && borderUs <= untilUs;
    if (!isWithin || !beginAlike(here, generation)) return undefined;
    const own: SlabPages = (name, after) => this.#parts.own.slab(here, name, after);
    return { id: stem + borderUs, other, join: { own, other, borderUs, untilUs, generation } };
  }

  async #copyFrom(
    origin: Origin,
    generation: Generation,
  ): Promise<{ slab: StagedSlab; proofs: SlabProofs }> {
    const begun = await this.#begin(origin.id, generation);
    if (begun.proofs !== undefined || begun.after.length > 0) this.#counts.slabsResumed++;
    try {
      const proofs =
        begun.proofs === undefined
          ? await this.#copyStores(origin, begun)
          : await this.#proveAgain(begun);
      this.#counts.slabsCopied++;
      if (origin.join !== undefined && begun.origin === origin.id) this.#counts.slabsJoined++;
      this.#parts.phase("copy.slab");
      return { slab: begun, proofs };
    } catch (error) {
      // A crash has damaged it: it begins anew with the next try.
      if (isCodedError(error, "KV_CORRUPT")) await this.#forget(begun);
      throw error;
    }
  }

  #copyStores({ other, join }: Origin, slab: StagedSlab): Promise<SlabProofs> {
    return this.#inStore(slab, "blocks", async (blocks) => {
      const isBegun = join === undefined || slab.after.length > 0;
      const after = isBegun ? slab.after : await copyOwnBlocks(join, blocks);
      await this.#copyBlocks(other, { ...slab, after }, blocks);
      await this.#parts.kv.driver.destroy(this.#pathOf(slab, "index"));
      return this.#inStore(slab, "index", async (index) => {
        if (join !== undefined) await joinIndex(join, { blocks, index });
        else for await (const rows of pagesOf(other, "index")) await putRows(index, rows);
        const proofs = { blocks: await blocks.sync(), index: await index.sync() };
        this.#parts.phase("copy.synced");
        if (slab.toUs > 0) await this.#note({ ...slab, proofs });
        return proofs;
      });
    });
  }

  async #copyBlocks(pages: SlabPages, slab: StagedSlab, blocks: DurableKv): Promise<void> {
    let after = slab.after.length > 0 ? slab.after : undefined;
    for (let waitingBytes = 0, isEnd = false; !isEnd;) {
      const page = await pages("blocks", after);
      const rows = page.rows.filter(([key]) => this.#isFinal(key));
      await putRows(blocks, rows);
      waitingBytes += sizeOfRows(rows);
      isEnd = page.isEnd || rows.length < page.rows.length;
      after = rows.at(-1)?.[0] ?? after;
      if (!isEnd && waitingBytes < noteBytes) continue;
      await blocks.sync();
      waitingBytes = 0;
      if (after !== undefined) await this.#note({ ...slab, after });
      this.#parts.phase("copy.synced");
    }
  }

  /** @throws KV_CORRUPT: it does not hold what it did. */
  async #proveAgain(slab: StagedSlab): Promise<SlabProofs> {
    const prove = (store: SlabStoreName) => this.#inStore(slab, store, (kv) => kv.sync());
    return { blocks: await prove("blocks"), index: await prove("index") };
  }

  async #inStore<T>(
    slab: StagedSlab,
    store: SlabStoreName,
    work: (kv: DurableKv) => Promise<T>,
  ): Promise<T> {
    // Else it lies uncompressed until it is read, and takes more of the quota than at its source.
    const options = { proof: slab.proofs?.[store], flushAtCloseBytes };
    const kv = await DurableKv.open(this.#pathOf(slab, store), options, this.#parts.kv);
    try {
      return await work(kv);
    } finally {
      await kv.close();
    }
  }

  /** What there is of it from a try before, or nothing. */
  async #begin(origin: string, generation: Generation): Promise<StagedSlab> {
    const { number, pack, layout, fromUs, toUs = 0 } = generation;
    const known = this.#staged.find((each) => each.number === number);
    const isSame = known?.fromUs === fromUs && known.toUs === toUs;
    // Whoever gave it; but packing anew may have changed the layout that its row will say.
    if (isSame && known.proofs !== undefined && known.origin.startsWith(`${layout} `)) return known;
    // It may have ended since: its blocks stay what they were.
    const goesOn = known?.fromUs === fromUs && known.origin === origin;
    if (goesOn && known.proofs === undefined) return { ...known, toUs };
    const own = this.#parts.generations.list.find((each) => each.number === number);
    const packs = [pack, own?.pack ?? 0, known?.pack ?? 0];
    const after = Buffer.alloc(0);
    const name = { number, pack: Math.max(...packs) + packStep };
    await this.#folders.remove(name);
    const { disk } = this.#parts.kv;
    await disk.makeDir(joinPath(this.#parts.dir, folderName(name)));
    await disk.syncDir(this.#parts.dir);
    const slab = { ...name, fromUs, toUs, origin, proofs: undefined, after };
    if (known !== undefined) await this.#forget(known);
    await this.#note(slab);
    return slab;
  }

  /** Up to the checkpoint: what is above it may be written once more in other blocks. */
  #isFinal(key: Uint8Array): boolean {
    return Number(Buffer.from(key).readBigUInt64BE(0)) <= this.#checkpoint.timeUs;
  }

  async #note(slab: StagedSlab): Promise<void> {
    const at = this.#staged.findIndex((each) => each.number === slab.number);
    if (at < 0) this.#staged.push(slab);
    else this.#staged[at] = slab;
    await writeNote(this.#place, { index: this.#checkpoint.index, slabs: this.#staged });
  }

  /** The note never names a folder that is gone. */
  async #forget(slab: StagedSlab): Promise<void> {
    const at = this.#staged.findIndex((each) => each.number === slab.number);
    if (at >= 0) this.#staged.splice(at, 1);
    const note = { index: this.#checkpoint.index, slabs: this.#staged };
    if (!(await writeNote(this.#place, note))) await removeNote(this.#place);
    await this.#folders.remove(slab);
  }

  #pathOf(slab: SlabName, store: SlabStoreName): string {
    return joinPath(this.#parts.dir, folderName(slab), store);
  }
}

/** As far as their rows tell: what a stream number means must be the same in both. */
function beginAlike(here: Generation, there: Generation): boolean {
  if (here.fromUs !== there.fromUs || here.layout !== there.layout) return false;
  return [...here.streams].every(([stream, { structure, dollar }]) => {
    const other = there.streams.get(stream) ?? { structure, dollar };
    return other.dollar === dollar && other.structure.join("/") === structure.join("/");
  });
}
