// Brings every intact entry of a damaged LevelDB over to a new store, by reading its files.
//
// Invariants: an entry is taken only when the checksum over it is right; of several entries of a key
// the newest counts, deletions included; the damaged folder is not written to.
// Where the manifest is whole only its live tables count. Where it cannot be read, or has lost its end
// (it misses a table, or there is one that it never spoke of), all files do: what a compaction
// removed just before the end may then come back, as with LevelDB's own repair.

import type { Disk } from "../../base/index.ts";
import { type LevelProof, logsFault, readState } from "./check.ts";
import { crc32c } from "./crc32c.ts";
import { entriesOfBatch, type LevelEntry } from "./entries.ts";
import { type LevelFiles, listLevel, logName, readLevelFile } from "./folder.ts";
import { readLevelLog } from "./log-file.ts";
import type { LevelState } from "./manifest.ts";
import { readTable } from "./table.ts";

export type Salvage = {
  /** What could not be read, in words of files. */
  readonly faults: readonly string[];
  /** Every file that holds entries was there, as far as can be told, and whole. */
  readonly isWhole: boolean;
};

/** Some 400 MB; a Map ends at 2^24. More are taken in shares, each of which reads all files. */
const heldKeysMax = 4_000_000;

/** `take` gets the newest entry of each key, in no order, and is awaited. */
export async function salvageLevel(
  disk: Disk,
  path: string,
  take: (entry: LevelEntry) => Promise<void> | undefined,
  proof?: LevelProof,
  keysMax = heldKeysMax,
): Promise<Salvage> {
  const sources = await sourcesOf(disk, path, proof);
  const faults = new Set(sources.faults);
  let isWhole = !sources.isMissingOne;
  // A medium that is failing may give a file only once.
  const read = async (source: Source): Promise<readonly LevelEntry[]> => {
    const { entries, fault } = await source();
    if (fault !== undefined) {
      faults.add(fault);
      isWhole = false;
    }
    return entries;
  };
  const survey = async (share: number, shares: number) => {
    const newest = new Map<string, number>();
    let beyondCount = 0;
    for (const source of sources.list) {
      for (const { key, sequence } of await read(source)) {
        if (shares > 1 && crc32c(key) % shares !== share) continue;
        const name = key.toString("latin1");
        if (shares === 1 && newest.size >= keysMax) beyondCount++;
        else if (sequence >= (newest.get(name) ?? -1)) newest.set(name, sequence);
      }
    }
    return { newest: beyondCount === 0 ? newest : new Map<string, number>(), beyondCount };
  };
  const whole = await survey(0, 1);
  const shares = 1 + Math.ceil(whole.beyondCount / keysMax);
  for (let share = 0; share < shares; share++) {
    const { newest } = shares === 1 ? whole : await survey(share, shares);
    // Read twice, so that only keys have to be held in memory.
    for (const source of sources.list) {
      for (const entry of await read(source)) {
        const name = entry.key.toString("latin1");
        if (newest.get(name) !== entry.sequence) continue;
        newest.set(name, Number.POSITIVE_INFINITY);
        if (entry.value !== undefined) await take(entry);
      }
    }
  }
  return { faults: [...faults], isWhole };
}

type Source = () => Promise<{
  readonly entries: readonly LevelEntry[];
  readonly fault: string | undefined;
}>;

type Sources = {
  readonly list: readonly Source[];
  readonly faults: readonly string[];
  readonly isMissingOne: boolean;
};

async function sourcesOf(disk: Disk, path: string, proof?: LevelProof): Promise<Sources> {
  const files = await listLevel(disk, path);
  const state = files.hasCurrent ? await readState(disk, path, files) : "CURRENT is missing";
  const faults = typeof state === "string" ? [state] : [];
  const known = typeof state === "string" || !isComplete(state, files) ? undefined : state;
  const missing =
    typeof state === "string"
      ? []
      : [...state.tables.keys()].filter((number) => !files.tables.has(number));
  faults.push(...missing.map((number) => `table ${number} is missing`));
  // Without a manifest, logs before the oldest one are taken to have become tables.
  const oldest = known?.logNumber ?? files.logs[0] ?? 0;
  const proved = proof?.logs.filter(([number]) => number >= oldest) ?? [];
  const short = await logsFault(disk, path, files, proved);
  if (short !== undefined) faults.push(short);
  const tables = [...files.tables].filter(([number]) => known?.tables.has(number) ?? true);
  const logs = files.logs.filter((number) => number >= (known?.logNumber ?? 0)).map(logName);
  return {
    list: [
      ...logs.map((name) => () => readLog(disk, path, name)),
      ...tables.map(
        ([, name]) =>
          () =>
            readOneTable(disk, path, name),
      ),
    ],
    faults,
    isMissingOne: missing.length > 0 || short !== undefined,
  };
}

function isComplete(state: LevelState, files: LevelFiles): boolean {
  for (const number of state.tables.keys()) if (!files.tables.has(number)) return false;
  for (const number of files.tables.keys()) if (!state.mentioned.has(number)) return false;
  return true;
}

async function readLog(disk: Disk, path: string, name: string): ReturnType<Source> {
  const log = readLevelLog(await readLevelFile(disk, path, name));
  const entries = log.records.flatMap((record) => entriesOfBatch(record).entries);
  const fault = log.badOffset === undefined ? undefined : `${name} at offset ${log.badOffset}`;
  return { entries, fault };
}

async function readOneTable(disk: Disk, path: string, name: string): ReturnType<Source> {
  const { entries, fault } = readTable(await readLevelFile(disk, path, name));
  return { entries, fault: fault === undefined ? undefined : `${name}: ${fault}` };
}
