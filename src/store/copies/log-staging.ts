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
import type { MendParts } from "../mending.ts";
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
import { joinedBlocks, joinIndex, type SlabJoin } from "./joined-slab.ts";
import { damagedMark } from "./log-supply.ts";
import { checkpointOf, readNote, type StagedSlab, writeNote } from "./staged.ts";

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
/** Bytes after which what is copied is synced and noted. */
const noteBytes = 16 * 1024 * 1024;
/** Rows of a checkpoint that are the same on all replicas. */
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
  const round = async (asOf: readonly KvEntry[]) => {
    const beganMs = clock.elapsedMs();
    const staged = await new LogStaging(source, asOf, parts).run();
    return { ...staged, tookMs: clock.elapsedMs() - beganMs };
  };
  let last = await round(facts);
  for (let isGaining = true; isGaining; ) {
    const newer = await source.facts();
    if (checkpointOf(newer).index <= last.checkpoint.index) break;
    const next = await round(newer);
    next.counts.slabsResumed = last.counts.slabsResumed;
    next.counts.bytes += last.counts.bytes;
    next.counts.rounds += last.counts.rounds;
    isGaining = next.tookMs < last.tookMs;
    last = next;
  }
  return last;
}

class LogStaging {
  readonly #source: CopySource;
  readonly #facts: readonly KvEntry[];
  readonly #parts: LogStagingParts;
  readonly #place;
  readonly #folders: SlabFolders;
  readonly #counts = noCounts();
  readonly #staged: StagedSlab[] = [];
  readonly #checkpoint: CheckpointRecord;

  constructor(source: CopySource, facts: readonly KvEntry[], parts: LogStagingParts) {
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
    this.#staged.push(...((await readNote(this.#place))?.slabs ?? []));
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
    if ((await generations.slabOf(number)) === undefined) return false;
    const [here, there] = [await this.#parts.own.hash(number), await this.#source.hash(number)];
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
    const joined = known?.origin === whole.id ? undefined : this.#joined(generation, whole);
    if (joined === undefined) return this.#copyFrom(whole, generation);
    try {
      return await this.#copyFrom(joined, generation);
    } catch (error) {
      if (!isDamage(error)) throw error;
      const fields = { slab: folderName(generation), reason: toError(error).message };
      this.#parts.kv.logger.warn("store.slab_copied_whole", { dir: this.#parts.dir, ...fields });
      return this.#copyFrom(whole, generation);
    }
  }

  #whole({ number, pack }: Generation): Origin {
    const other: SlabPages = async (store, after) => {
      const page = await this.#source.slab({ number, pack }, store, after);
      this.#counts.bytes += sizeOfRows(page.rows);
      return page;
    };
    return { id: `${this.#source.id}/${pack}`, other };
  }

  /** Undefined unless it is the slab that was current at the checkpoint here. */
  #joined(generation: Generation, { id, other }: Origin): Origin | undefined {
    const { generations, store } = this.#parts;
    const here = generations.readable.find((each) => each.number === generation.number);
    const [borderUs, untilUs] = [store.checkpoint.timeUs, this.#checkpoint.timeUs];
    if (here === undefined || here.state === "sealed" || !beginAlike(here, generation)) return;
    if (borderUs < here.fromUs || borderUs > untilUs) return;
    const own: SlabPages = (name, after) => this.#parts.own.slab(here, name, after);
    const join = { own, other, borderUs, untilUs, generation };
    return { id: `${id} above ${here.pack}/${borderUs}`, other, join };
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
      await this.#copyBlocks(join === undefined ? other : joinedBlocks(join), slab, blocks);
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
    for (let waitingBytes = 0, isEnd = false; !isEnd; ) {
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
    const options = { proof: slab.proofs?.[store] };
    const kv = await DurableKv.open(this.#pathOf(slab, store), options, this.#parts.kv);
    try {
      return await work(kv);
    } finally {
      await kv.close();
    }
  }

  /** What there is of it from a try before, or nothing. */
  async #begin(origin: string, generation: Generation): Promise<StagedSlab> {
    const { number, pack, fromUs, toUs = 0 } = generation;
    const known = this.#staged.find((each) => each.number === number);
    const isSame = known?.fromUs === fromUs && known.toUs === toUs;
    if (isSame && known.proofs !== undefined) return known;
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
    // The note never names a folder that is gone.
    await this.#note(slab);
    if (known !== undefined) await this.#folders.remove(known);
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

  async #forget(slab: StagedSlab): Promise<void> {
    const at = this.#staged.findIndex((each) => each.number === slab.number);
    if (at >= 0) this.#staged.splice(at, 1);
    await writeNote(this.#place, { index: this.#checkpoint.index, slabs: this.#staged });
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
