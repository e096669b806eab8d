// Writes of one `state` shard: everything wanted in a turn, of all sessions, goes in one write; while
// it is under way the next one gathers. One write at a time, so absolute values never go back.
//
// An operation builds its writes only when its turn has come, so that they hold the latest state. It
// is guarded by its session's claim; when a guard fails in a shared write, each operation is tried
// alone, so that a session that lost its claim does not hold up the others. An operation larger than
// a write is split in order: its writes must be safe to be cut off anywhere before a guarded key,
// except between a put and a delete that follows it, as where a will becomes its mark.

import type { Clock, CodedError } from "../base/index.ts";
import { isCodedError, Queue } from "../base/index.ts";
import { countedBytes, type MapGuard, type MapShard, type MapWrite } from "../store/index.ts";
import { Pump } from "./pump.ts";
import type { SessionCounters } from "./settings.ts";

/** `changedCount`: records of a bundle. Turns and rounds are bounded as if each had its own row. */
export type StateWrite = MapWrite & { readonly changedCount?: number };

export type BuiltWrites = {
  readonly writes: readonly StateWrite[];
  readonly guards: readonly MapGuard[];
  /** Never split. For some small rows beside one of any size, which no split makes smaller. */
  readonly isWhole?: boolean;
};

export type StateOperation = {
  /** Undefined: nothing to write after all; `done` is called with time 0. */
  build(): BuiltWrites | undefined;
  done(error: CodedError | undefined, timeUs: number): void;
};

/** A full window at QoS 2 has two records and a delete for each message: they share one flush. */
const writeRowsMax = 4000;
/** An operation counts as so many rows more, for its building: a turn builds a thousand at most. */
const operationRows = 3;
/** As the store counts. The largest entry of its log has 1 MiB and more. */
const writeBytesMax = 1_000_000;

type Built = { readonly operation: StateOperation; readonly built: BuiltWrites };

export class StateWriter {
  readonly #shard: MapShard;
  readonly #clock: Clock;
  readonly #counters: SessionCounters;
  readonly #queue = new Queue<StateOperation>();
  /** A shard may refuse at once, each of a thousand: a write begins behind the last, not within. */
  readonly #pump: Pump;
  #begin: (() => void) | undefined;
  #scheduled = false;
  #writing = false;
  #idleWaiters: Array<() => void> = [];
  #failing = false;

  constructor(shard: MapShard, clock: Clock, counters: SessionCounters) {
    this.#shard = shard;
    this.#clock = clock;
    this.#counters = counters;
    this.#pump = new Pump(clock, () => this.#begin?.());
  }

  get shard(): MapShard {
    return this.#shard;
  }

  /** The last write failed, for another reason than a guard. */
  get failing(): boolean {
    return this.#failing;
  }

  submit(operation: StateOperation): void {
    this.#queue.push(operation);
    if (this.#writing || this.#scheduled) return;
    this.#scheduled = true;
    this.#clock.soon(() => {
      this.#scheduled = false;
      if (!this.#writing) this.#writeNext();
    });
  }

  /** Writes once; rejects with the store's error. */
  write(build: () => BuiltWrites): Promise<number> {
    return new Promise((resolve, reject) => {
      this.submit({
        build,
        done: (error, timeUs) => (error === undefined ? resolve(timeUs) : reject(error)),
      });
    });
  }

  /** Resolves when nothing is queued or under way. */
  idle(): Promise<void> {
    if (!this.#writing && this.#queue.size === 0) return Promise.resolve();
    return new Promise((resolve) => {
      this.#idleWaiters.push(resolve);
    });
  }

  #writeNext(): void {
    const batch = this.#takeBatch();
    if (batch.length === 0) {
      for (const resolve of this.#idleWaiters.splice(0)) resolve();
      return;
    }
    this.#writing = true;
    const last = batch[batch.length - 1] as Built;
    // The last one may have brought it over the limit: it goes after the others.
    if (batch.length > 1 && isOverLimit(batch)) {
      this.#writeShared(batch.slice(0, -1), () => this.#writeAlone(last, () => this.#writeOn()));
    } else {
      this.#writeShared(batch, () => this.#writeOn());
    }
  }

  #writeOn(): void {
    this.#writing = false;
    this.#writeNext();
  }

  #takeBatch(): Built[] {
    const batch: Built[] = [];
    let rows = 0;
    let bytes = 0;
    while (this.#queue.size > 0) {
      const operation = this.#queue.first as StateOperation;
      // Built only when it is sure to be written now: building settles what it holds.
      if (rows >= writeRowsMax || bytes >= writeBytesMax) break;
      this.#queue.shift();
      const built = operation.build();
      if (built === undefined || built.writes.length === 0) {
        operation.done(undefined, 0);
        continue;
      }
      batch.push({ operation, built });
      rows += operationRows + countRecords(built);
      bytes += sizeOf(built);
    }
    return batch;
  }

  #writeShared(batch: readonly Built[], then: () => void): void {
    if (batch.length === 1) {
      this.#writeAlone(batch[0] as Built, then);
      return;
    }
    const writes: MapWrite[] = [];
    const guards: MapGuard[] = [];
    for (const { built } of batch) {
      for (const write of built.writes) writes.push(write);
      for (const guard of built.guards) guards.push(guard);
    }
    this.#write(writes, guards, (error, timeUs) => {
      if (isCodedError(error, "STORE_GUARD_FAILED")) {
        this.#writeOneByOne(batch, 0, then);
        return;
      }
      for (const { operation } of batch) operation.done(error, timeUs);
      then();
    });
  }

  #writeOneByOne(batch: readonly Built[], index: number, then: () => void): void {
    const next = batch[index];
    if (next === undefined) then();
    else this.#writeAlone(next, () => this.#writeOneByOne(batch, index + 1, then));
  }

  #writeAlone({ operation, built }: Built, then: () => void): void {
    const parts = built.isWhole ? [built.writes] : splitWrites(built);
    const step = (index: number): void => {
      this.#write(parts[index] as MapWrite[], built.guards, (error, timeUs) => {
        if (error === undefined && index + 1 < parts.length) {
          step(index + 1);
          return;
        }
        operation.done(error, timeUs);
        then();
      });
    };
    step(0);
  }

  #write(
    writes: readonly MapWrite[],
    guards: readonly MapGuard[],
    done: (error: CodedError | undefined, timeUs: number) => void,
  ): void {
    this.#counters.checkpointWrites++;
    this.#counters.checkpointKeys += writes.length;
    const written: typeof done = (error, timeUs) => {
      this.#failing = error !== undefined && !isCodedError(error, "STORE_GUARD_FAILED");
      done(error, timeUs);
    };
    // Named first: assigned at once it would be made old, and keep each write alive (decision 053).
    const begin = (): void => {
      this.#begin = undefined;
      this.#shard.write(writes, guards, written, "admitted");
    };
    this.#begin = begin;
    this.#pump.run();
  }
}

export function countRecords({ writes }: BuiltWrites): number {
  let count = 0;
  for (const { changedCount = 1 } of writes) count += changedCount;
  return count;
}

function splitWrites({ writes, guards }: BuiltWrites): MapWrite[][] {
  const parts: MapWrite[][] = [];
  let part: MapWrite[] = [];
  let bytes = 0;
  for (const write of writes) {
    const size = countedBytes(write);
    const isFull = part.length >= writeRowsMax || (part.length > 0 && bytes + size > writeBytesMax);
    const isPair = write.value === undefined && part.at(-1)?.value !== undefined;
    // Behind the write of a guarded key another part would fail that guard.
    if (isFull && !isPair && !guards.some((guard) => part.some(({ key }) => key === guard.key))) {
      parts.push(part);
      part = [];
      bytes = 0;
    }
    part.push(write);
    bytes += size;
  }
  parts.push(part);
  return parts;
}

function isOverLimit(batch: readonly Built[]): boolean {
  let rows = 0;
  let bytes = 0;
  for (const { built } of batch) {
    rows += built.writes.length;
    bytes += sizeOf(built);
  }
  return rows > writeRowsMax || bytes > writeBytesMax;
}

/** Guards go to the leader with it, on a cluster. */
function sizeOf({ writes, guards }: BuiltWrites): number {
  let bytes = 0;
  for (const write of writes) bytes += countedBytes(write);
  for (const { key } of guards) bytes += countedBytes({ key, value: undefined });
  return bytes;
}
