// The ballast: a file of the data directory that is there to be removed. On a full volume LevelDB
// cannot be opened and the log has no segment to go on with; the room of the ballast lets a node
// start, serve reads, and write the progress and deletes by which it gets room again.
//
// Invariants: a running node gives up a quarter of it at most, since whatever has filled the volume
// takes that too; the rest is for the next start. It is made only where it leaves three times its size
// free, in small synced steps with rests between them, some time after a start, so that it never
// competes with one; whoever spends it holds the lock of the directory. It refuses nobody: who may
// write on a nearly full volume is the store's matter.

import {
  type Cancel,
  type Clock,
  type Disk,
  type DiskFile,
  type DiskSpace,
  isCodedError,
  joinPath,
  type Logger,
  type Random,
  syncFully,
  toError,
  writeFully,
} from "../base/index.ts";

export const ballastName = "ballast";
const halfName = `${ballastName}.new`;

const mib = 2 ** 20;

/** Of the ballast: what only a start gives up. */
const startShare = 3 / 4;
/** What a start needs is that part of a ballast of this size. */
const usualBytes = 64 * mib;
/** Less free room than this in a running node, and it gives up its part. */
const runningRoomBytes = 8 * mib;

/** On a small volume it takes no more than this share. */
const volumeShare = 1 / 16;
/** Free room in sizes of the ballast at which it is made. */
const roomToMake = 4;

const checkMs = 10_000;
/** A flush of the log may have to wait for a step. */
const stepBytes = mib / 4;
/** Behind a step the disk is left to others for so many times as long. */
const restSteps = 4;

/** Whether the error says that there is no room, whichever room of the house it comes from. */
export function isFullError(error: unknown): boolean {
  return isCodedError(error, "DISK_FULL") || isCodedError(error, "KV_DISK_FULL");
}

/** What the setting comes to on this volume: whole MiB, 0 for none. */
export function ballastBytes(settingBytes: number, { totalBytes }: DiskSpace): number {
  const share = Math.floor((totalBytes * volumeShare) / mib) * mib;
  return Math.min(settingBytes, share);
}

/** With less free room the ballast is spent before a start. */
export function startRoomBytes(space: DiskSpace): number {
  return Math.max(mib, ballastBytes(usualBytes, space) * startShare);
}

type Place = { readonly disk: Disk; readonly logger: Logger };

/** Removes the ballast. False when there is none. REQUIRES: the lock of the directory. */
export async function spendBallast(dir: string, place: Place): Promise<boolean> {
  const { disk } = place;
  const path = joinPath(dir, ballastName);
  await disk.remove(joinPath(dir, halfName));
  if (!(await disk.exists(path))) return false;
  await disk.remove(path);
  await disk.syncDir(dir);
  await tellSpent(dir, 0, place);
  return true;
}

async function tellSpent(dir: string, keptBytes: number, { disk, logger }: Place): Promise<void> {
  const path = joinPath(dir, ballastName);
  const { freeBytes } = await disk.space(dir);
  const advice = "the volume is full: free space; the ballast is made again when there is room";
  logger.warn("node.ballast_spent", { path, keptBytes, freeBytes, advice });
}

export type BallastComponents = Place & { readonly clock: Clock; readonly random: Random };

export type Ballast = {
  /** Begins to look after it; the first time after a while. */
  start(): void;
  /** The log has no room: gives up what may go, which before `start` is all. */
  spend(): void;
  close(): Promise<void>;
};

export function createBallast(
  dir: string,
  settingBytes: number,
  components: BallastComponents,
): Ballast {
  return new BallastKeeper(dir, settingBytes, components);
}

class BallastKeeper implements Ballast {
  readonly #dir: string;
  readonly #settingBytes: number;
  readonly #components: BallastComponents;
  #cancel: Cancel | undefined;
  #endRest: Cancel | undefined;
  #work: Promise<void> = Promise.resolve();
  /** The most that the setting has come to: a volume in a pool gets smaller as others fill that. */
  #wholeBytes = 0;
  #stopped = false;
  #isSpending = false;

  constructor(dir: string, settingBytes: number, components: BallastComponents) {
    this.#dir = dir;
    this.#settingBytes = settingBytes;
    this.#components = components;
  }

  start(): void {
    if (this.#stopped) return;
    this.#cancel = this.#components.clock.schedule(checkMs, () => {
      this.#then(() => this.#check());
      this.#work.then(() => this.start()).catch(() => undefined); // #then tells its own failures
    });
  }

  spend(): void {
    if (this.#isSpending || this.#stopped) return;
    this.#isSpending = true;
    this.#endRest?.();
    this.#then(async () => {
      if (this.#cancel === undefined) await spendBallast(this.#dir, this.#components);
      else await this.#look().then(() => this.#shorten());
      this.#isSpending = false;
    });
  }

  async close(): Promise<void> {
    this.#stopped = true;
    this.#cancel?.();
    this.#endRest?.();
    await this.#work;
  }

  /** One thing at a time; without a ballast a node runs as well, so failures are only told. */
  #then(work: () => Promise<void>): void {
    this.#work = this.#work.then(work).catch((error: unknown) => {
      this.#isSpending = false;
      this.#components.logger.warn("node.ballast_failed", { error: toError(error) });
    });
  }

  async #check(): Promise<void> {
    if (this.#stopped) return;
    const freeBytes = await this.#look();
    if (freeBytes < runningRoomBytes) return this.#shorten();
    if (freeBytes < roomToMake * this.#wholeBytes) return;
    const sizeBytes = (await this.#withFile((file) => file.sizeBytes())) ?? 0;
    if (sizeBytes < this.#wholeBytes) await this.#make(this.#wholeBytes);
  }

  /** Resolves with the free bytes. */
  async #look(): Promise<number> {
    const space = await this.#components.disk.space(this.#dir);
    this.#wholeBytes = Math.max(this.#wholeBytes, ballastBytes(this.#settingBytes, space));
    return space.freeBytes;
  }

  async #shorten(): Promise<void> {
    const keptBytes = Math.floor(this.#wholeBytes * startShare);
    await this.#withFile(async (file) => {
      if ((await file.sizeBytes()) <= keptBytes) return;
      await file.truncate(keptBytes);
      await syncFully(file);
      await tellSpent(this.#dir, keptBytes, this.#components);
    });
  }

  /** Undefined when there is none. */
  async #withFile<T>(use: (file: DiskFile) => Promise<T>): Promise<T | undefined> {
    const { disk } = this.#components;
    const path = joinPath(this.#dir, ballastName);
    if (!(await disk.exists(path))) return undefined;
    const file = await disk.open(path, "write");
    return use(file).finally(() => file.close());
  }

  async #make(sizeBytes: number): Promise<void> {
    const { disk, random, clock } = this.#components;
    const path = joinPath(this.#dir, halfName);
    await disk.remove(path);
    const file = await disk.open(path, "create");
    let isWhole = false;
    try {
      // Drawn bytes: a file system that compresses would keep no room for zeros.
      const step = random.bytes(stepBytes);
      for (let at = 0; at < sizeBytes && !this.#isUnwanted(); at += stepBytes) {
        const startMs = clock.elapsedMs();
        await writeFully(file, step, at);
        await syncFully(file);
        await this.#rest(clock.elapsedMs() - startMs);
      }
      isWhole = !this.#isUnwanted();
    } finally {
      await file.close();
      if (!isWhole) await disk.remove(path);
    }
    if (!isWhole) return;
    await disk.rename(path, joinPath(this.#dir, ballastName));
    await disk.syncDir(this.#dir);
  }

  #rest(stepMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (this.#isUnwanted()) return resolve();
      const cancel = this.#components.clock.schedule(restSteps * stepMs, resolve);
      this.#endRest = () => {
        cancel();
        resolve();
      };
    });
  }

  #isUnwanted(): boolean {
    return this.#stopped || this.#isSpending;
  }
}
