// Which start of a directory speaks. A directory that was copied, or restored from a copy, has the
// identity of the original and has forgotten what that promised since.
//
// Keeps: a start is counted, and its mark drawn, durably before anything is said in it; who heard of a
// start takes neither an earlier one of that disk nor another one of the same number. A start that
// goes on is renewed under a higher number, which leaves behind the copies made of it. Counted in
// place, so that a full volume keeps no node from starting. What was heard of peers is written
// with each renewal, and outlasts this start. A directory that was called a copy is retired: no start
// of it is counted until a recovery revives it. Nor is one counted in a copy of the file in which the
// last was, until somebody adopts it (docs/decisions/073-copies-of-a-disk.md).

import {
  type ByteConnection,
  ByteReader,
  ByteWriter,
  crc32,
  type Disk,
  type DiskFile,
  isCodedError,
  joinPath,
  parentDir,
  type Random,
  syncFully,
  writeFully,
} from "../../base/index.ts";
import { raftErrors } from "../errors.ts";
import { drawUuid, readUuid, type Uuid } from "./identity.ts";

export type Life = {
  /** Grows by one at each start of the directory, and by far more at each renewal. */
  readonly start: number;
  /** Drawn at the start. */
  readonly mark: Uuid;
};

/** When the file of the count was made, and the folder `log` beside its own; where the volume says. */
type Births = {
  readonly birthMs?: number | undefined;
  readonly logBirthMs?: number | undefined;
};

export type OwnLife = Life &
  Births & {
    /** The latest that was heard of other disks, by their ids. */
    readonly heard?: ReadonlyMap<Uuid, Life>;
    /** A peer has called it a copy. */
    readonly isRetired?: boolean;
    /** Members up to this number were left behind by a recovery: they do not say what is a copy. */
    readonly formerNodeMax?: number;
    /** The log was synced as far as this flush, at the last renewal. */
    readonly logFlush?: number;
  };

/** Why no start is counted: a peer called it a copy, its files are copies, or the count is lost. */
export type LifeFault = "retired" | "displaced" | "damaged";

const slotBytes = 512;
const magic = 0x464c_5253; // "FLRS"
const version = 1;
const retiredFlag = 1;
const crcAt = slotBytes - 4;
/** Four numbers end a slot, where former releases write zeros. */
const tailAt = crcAt - 4 * 8;
/** So many fit into a slot; a cluster has six other members at most. */
const heardMax = 11;
/** No supervisor starts a copy so often that it makes up for one renewal. 53 bits last 2,000 years. */
const renewalStarts = 1_000_000;

/**
 * Counts a start of the directory. Undefined when there is no space to count the first one.
 * @throws RAFT_DIR_COPIED, RAFT_DIR_DISPLACED, RAFT_DIR_DAMAGED, RAFT_DIR_NEWER, or what the disk says.
 */
export async function beginLife(
  disk: Disk,
  dir: string,
  random: Random,
): Promise<OwnLife | undefined> {
  try {
    return await withStarts(disk, dir, async (file, path) => {
      const found = await examine(disk, file, path);
      if (found.fault !== undefined) throw refusal(found.fault, dir);
      const life = nextLife(found, random);
      await writeSlots(file, path, life);
      // The start that made the file may have been cut off before this, also behind its count.
      await disk.syncDir(dir);
      return life;
    });
  } catch (error) {
    if (!isCodedError(error, "DISK_FULL")) throw error;
    return undefined;
  }
}

/**
 * The same start under a higher number, durably.
 * @throws what the disk says; the number before holds then.
 */
export async function renewLife(disk: Disk, dir: string, before: OwnLife): Promise<OwnLife> {
  const logBirthMs = before.logBirthMs ?? (await disk.birthMs(logPath(dir)));
  const life = { ...before, start: before.start + renewalStarts, logBirthMs };
  await writeLife(disk, dir, life);
  return life;
}

/** REQUIRES: it is of the start that runs. @throws what the disk says. */
export function writeLife(disk: Disk, dir: string, life: OwnLife): Promise<void> {
  return withStarts(disk, dir, (file, path) => writeSlots(file, path, life));
}

/** This start is the last one of the directory, durably. @throws what the disk says. */
export function retireLife(disk: Disk, dir: string, life: OwnLife): Promise<void> {
  return writeLife(disk, dir, { ...life, isRetired: true });
}

/** Why `beginLife` refuses the directory; undefined if it does not. @throws RAFT_DIR_NEWER. */
export async function findLifeFault(disk: Disk, dir: string): Promise<LifeFault | undefined> {
  if (!(await disk.exists(startsPath(dir)))) return undefined;
  return (await withStarts(disk, dir, (file, path) => examine(disk, file, path))).fault;
}

/** The flush that the log had synced at the last renewal; 0 where that is not known. */
export async function readLogFlush(disk: Disk, dir: string): Promise<number> {
  if (!(await disk.exists(startsPath(dir)))) return 0;
  return (await withStarts(disk, dir, readLast))?.logFlush ?? 0;
}

/** Members up to this number were left behind by a recovery; 0: none. */
export async function readFormerNodeMax(disk: Disk, dir: string): Promise<number> {
  if (!(await disk.exists(startsPath(dir)))) return 0;
  return (await withStarts(disk, dir, readLast))?.formerNodeMax ?? 0;
}

/**
 * Takes a stopped directory whose files were copied for the original; false if nothing spoke against
 * that. Peers that have heard of a later start still refuse it.
 * REQUIRES: the original has not run since it was copied, and never will.
 * @throws RAFT_DIR_COPIED, RAFT_DIR_DAMAGED, RAFT_DIR_NEWER, or what the disk says.
 */
export async function adoptLife(disk: Disk, dir: string): Promise<boolean> {
  if (!(await disk.exists(startsPath(dir)))) return false;
  return withStarts(disk, dir, async (file, path) => {
    const { last, births, fault } = await examine(disk, file, path);
    if (fault === undefined) return false;
    if (fault !== "displaced" || last === undefined) throw refusal(fault, dir);
    await writeSlots(file, path, { ...last, ...births });
    return true;
  });
}

/**
 * Lets a stopped directory start again, also where its count is lost. The count does not leap: that
 * would end an original that still runs.
 * REQUIRES: it is the only voter of its groups, so that what it has forgotten binds nobody.
 * @throws RAFT_DIR_NEWER, or what the disk says.
 */
export function reviveLife(
  disk: Disk,
  dir: string,
  random: Random,
  formerNodeMax: number,
): Promise<void> {
  return withStarts(disk, dir, async (file, path) => {
    const life = nextLife(await examine(disk, file, path), random);
    await writeSlots(file, path, { ...life, isRetired: false, formerNodeMax, logFlush: 0 });
    await disk.syncDir(dir);
  });
}

type Found = {
  readonly last: OwnLife | undefined;
  /** As they are now. */
  readonly births: Births;
  readonly fault: LifeFault | undefined;
};

async function examine(disk: Disk, file: DiskFile, path: string): Promise<Found> {
  const last = await readLast(file, path);
  const log = logPath(parentDir(path));
  const births = { birthMs: await disk.birthMs(path), logBirthMs: await disk.birthMs(log) };
  const found = (fault?: LifeFault): Found => ({ last, births, fault });
  if (last === undefined) {
    // The first write of all fills one slot after the other.
    return (await file.sizeBytes()) < 2 * slotBytes ? found() : found("damaged");
  }
  if (last.isRetired) return found("retired");
  if (differ(last.birthMs, births.birthMs)) return found("displaced");
  // An empty one, as on a new volume, is a log that was lost.
  const isOtherLog = differ(last.logBirthMs, births.logBirthMs) && (await hasFiles(disk, log));
  return isOtherLog ? found("displaced") : found();
}

function differ(noted: number | undefined, found: number | undefined): boolean {
  return noted !== undefined && found !== undefined && noted !== found;
}

async function hasFiles(disk: Disk, dir: string): Promise<boolean> {
  return (await disk.list(dir)).some(({ isDirectory }) => !isDirectory);
}

function refusal(fault: LifeFault, dir: string): Error {
  if (fault === "damaged") return raftErrors.dirDamaged({ path: startsPath(dir) });
  return fault === "retired" ? raftErrors.dirCopied({ dir }) : raftErrors.dirDisplaced({ dir });
}

function nextLife({ last, births }: Found, random: Random): OwnLife {
  return { ...last, start: (last?.start ?? 0) + 1, mark: drawUuid(random), ...births };
}

function logPath(dir: string): string {
  return joinPath(parentDir(dir), "log");
}

function startsPath(dir: string): string {
  return joinPath(dir, "starts");
}

async function withStarts<T>(
  disk: Disk,
  dir: string,
  run: (file: DiskFile, path: string) => Promise<T>,
): Promise<T> {
  const path = startsPath(dir);
  const file = await disk.open(path, (await disk.exists(path)) ? "write" : "create");
  try {
    return await run(file, path);
  } finally {
    await file.close();
  }
}

// One after the other, and the only whole one last: one is always whole, whatever a power cut tears.
async function writeSlots(file: DiskFile, path: string, life: OwnLife): Promise<void> {
  const write = async (what: OwnLife, at: number): Promise<void> => {
    await writeFully(file, encodeStart(what, at), at);
    await syncFully(file);
  };
  const second = await readSlot(file, slotBytes, path);
  const kept = second ?? (await readSlot(file, 0, path));
  const lastAt = kept === second ? slotBytes : 0;
  // What another start wrote may be in the system's cache alone.
  if (kept !== undefined && kept.mark !== life.mark) await write(kept, lastAt);
  await write(life, slotBytes - lastAt);
  await write(life, lastAt);
}

/** The later that either slot holds; undefined when neither is whole. */
async function readLast(file: DiskFile, path: string): Promise<OwnLife | undefined> {
  return later(await readSlot(file, 0, path), await readSlot(file, slotBytes, path));
}

async function readSlot(file: DiskFile, at: number, path: string): Promise<OwnLife | undefined> {
  const bytes = Buffer.alloc(slotBytes);
  try {
    await file.read(bytes, at);
  } catch (error) {
    // An unreadable sector: its twin decides.
    if (isCodedError(error, "DISK_IO_FAILED")) return undefined;
    throw error;
  }
  if (bytes.readUInt32BE(0) !== magic) return undefined;
  if (crc32(bytes.subarray(0, crcAt), at) !== bytes.readUInt32BE(crcAt)) return undefined;
  const found = bytes.readUInt16BE(4);
  if (found > version) throw raftErrors.dirNewer({ path, version: found, known: version });
  const reader = new ByteReader(bytes, 8);
  const readLife = (): Life => ({ start: reader.u64(), mark: readUuid(reader) });
  const life = readLife();
  const heard = new Map<Uuid, Life>();
  for (let left = reader.u8(); left > 0; left--) heard.set(readUuid(reader), readLife());
  const isRetired = (bytes.readUInt16BE(6) & retiredFlag) !== 0;
  const tail = new ByteReader(bytes, tailAt);
  const logFlush = tail.u64();
  const births = { logBirthMs: tail.u64() || undefined, birthMs: tail.u64() || undefined };
  return { ...life, ...births, heard, isRetired, logFlush, formerNodeMax: tail.u64() };
}

export function encodeStart(life: OwnLife, at: number): Buffer {
  const flags = life.isRetired ? retiredFlag : 0;
  const writer = new ByteWriter(slotBytes).u32(magic).u16(version).u16(flags);
  const writeStart = ({ start, mark }: Life) => writer.u64(start).raw(Buffer.from(mark, "hex"));
  const heard = [...(life.heard ?? [])].slice(0, heardMax);
  writeStart(life).u8(heard.length);
  for (const [disk, other] of heard) {
    writer.raw(Buffer.from(disk, "hex"));
    writeStart(other);
  }
  writer.raw(Buffer.alloc(tailAt - writer.length));
  writer.u64(life.logFlush ?? 0).u64(life.logBirthMs ?? 0);
  writer.u64(life.birthMs ?? 0).u64(life.formerNodeMax ?? 0);
  return writer.u32(crc32(writer.finish(), at)).finish();
}

/** How the refusal of a copy begins, in all releases. */
export const copyRefusal = "an older copy of a disk";

type Speaker = {
  /** Unknown for one of a release that counts no starts. */
  readonly life: Life | undefined;
  readonly connection: ByteConnection | undefined;
};

/** Who speaks for the disks of members, as far as is known here. */
export class Speakers {
  readonly #speakers = new Map<Uuid, Speaker>();

  constructor(heard: OwnLife["heard"]) {
    for (const [disk, life] of heard ?? []) this.note(disk, life);
  }

  heard(): Map<Uuid, Life> {
    const all = [...this.#speakers];
    return new Map(all.flatMap(([disk, { life }]) => (life === undefined ? [] : [[disk, life]])));
  }

  /** Why this life of a member's disk is not taken; undefined if it may speak. */
  refusalOf(disk: Uuid, life: Life | undefined): string | undefined {
    const known = this.#speakers.get(disk)?.life;
    if (known === undefined || life === undefined) return undefined;
    if (life.start > known.start || life.mark === known.mark) return undefined;
    const starts =
      life.start === known.start
        ? `start ${life.start} was made twice`
        : `start ${life.start}, where ${known.start} is known`;
    return `${copyRefusal} (${starts}): remove that member, and join with an empty directory`;
  }

  /**
   * It speaks on this connection from here on; the one before is closed.
   * REQUIRES: `refusalOf` has no word against it.
   */
  take(disk: Uuid, life: Life | undefined, connection: ByteConnection): void {
    const before = this.#speakers.get(disk);
    this.#speakers.set(disk, { life: later(life, before?.life), connection });
    before?.connection?.destroy();
  }

  /** It answered when it was dialled, or has renewed its start. REQUIRES: as `take`. */
  note(disk: Uuid, life: Life | undefined): void {
    const before = this.#speakers.get(disk);
    this.#speakers.set(disk, { life: later(life, before?.life), connection: before?.connection });
  }

  /** Whether a member speaks on the connection. */
  has(connection: ByteConnection): boolean {
    return [...this.#speakers.values()].some((speaker) => speaker.connection === connection);
  }

  closed(connection: ByteConnection): void {
    for (const [disk, speaker] of this.#speakers) {
      if (speaker.connection !== connection) continue;
      this.#speakers.set(disk, { life: speaker.life, connection: undefined });
    }
  }

  /** Forgets whoever is no member any more. */
  keep(disks: { has(disk: Uuid): boolean }): void {
    for (const disk of this.#speakers.keys()) if (!disks.has(disk)) this.#speakers.delete(disk);
  }
}

function later<T extends Life>(one: T | undefined, other: T | undefined): T | undefined {
  return (one?.start ?? 0) > (other?.start ?? 0) ? one : other;
}
