// Stored messages of the past, in order of time over all shards: one reader for each shard, held back
// while its next message is not the oldest, merged by time. Ends at what was stored when it began.
//
// Memory: `aheadBytesMax` and one message for each shard. What retention or damage removed is left
// out, and counted.

import { type Clock, Queue } from "../../base/index.ts";
import { tryReachLogs } from "../../session/index.ts";
import type { DeliverableTtv, ShardNumber, Store, Subscriber } from "../../store/index.ts";
import { amountRule, type Rules } from "./arguments.ts";
import type { Calls } from "./calls.ts";
import { type InsideMessage, messageBytesOf, messageOf } from "./message.ts";

export type HistoryOptions = {
  /** Wall clock in microseconds, inclusive; default: the beginning. */
  readonly fromUs?: number;
  /** Exclusive; default: now. */
  readonly untilUs?: number;
  readonly countMax?: number;
};

export const historyRules: Rules<HistoryOptions> = {
  fromUs: amountRule,
  untilUs: amountRule,
  countMax: amountRule,
};

export type InsideHistory = AsyncGenerator<InsideMessage, void, void> & {
  /**
   * Messages of its range that were gone before the loop got to them, by retention, a quota, an
   * operator or damage: an upper bound, which is whole when the loop has come to its end.
   */
  readonly lostCount: number;
};

export type HistoryParts = {
  readonly store: Store;
  readonly clock: Clock;
  /** Waits for the store, which may be closed meanwhile. */
  readonly calls: Calls;
  readonly lost: (count: number) => void;
};

/** To read on takes a turn of the event loop, which beside a load is milliseconds. */
const aheadBytesMax = 64 * 1024;

export async function* readHistory(
  { store, clock, calls, lost }: HistoryParts,
  filter: string,
  options: HistoryOptions,
): AsyncGenerator<InsideMessage, void, void> {
  const { fromUs = 0, untilUs = Number.POSITIVE_INFINITY, countMax = Infinity } = options;
  // What another node has acked was stored before too.
  if (store.isShared) await calls.track(tryReachLogs(store));
  // Times are whole numbers.
  const afterUs = Math.min(Math.ceil(fromUs) - 1, Number.MAX_SAFE_INTEGER);
  const readers = [...store.tail()].map(([shard, tailUs]) => {
    const endUs = Math.min(tailUs, Math.ceil(untilUs) - 1);
    return new ShardReader(store, clock, { shard, filter, afterUs, endUs, countMax }, lost);
  });
  try {
    for (let count = 0; count < countMax; count++) {
      if (readers.some(isEmpty)) await calls.track(Promise.all(readers.map((one) => one.fill())));
      calls.check();
      const message = oldestOf(readers)?.take();
      if (message === undefined) return;
      yield message;
    }
  } finally {
    for (const reader of readers) reader.close();
  }
}

const isEmpty = (reader: ShardReader): boolean => reader.isEmpty;

function oldestOf(readers: readonly ShardReader[]): ShardReader | undefined {
  let oldest = readers[0];
  for (const reader of readers) if (reader.nextUs < (oldest?.nextUs ?? 0)) oldest = reader;
  return oldest;
}

type ShardRange = {
  readonly shard: ShardNumber;
  readonly filter: string;
  readonly afterUs: number;
  /** Inclusive. */
  readonly endUs: number;
  readonly countMax: number;
};

/** The messages of one shard, a few ahead. */
class ShardReader {
  readonly #ahead = new Queue<InsideMessage>();
  readonly #subscriber: Subscriber<undefined>;
  readonly #range: ShardRange;
  readonly #clock: Clock;
  #isOver = false;
  /** Of what was read since there was nothing ahead. */
  #readBytes = 0;
  #told: (() => void) | undefined;

  constructor(store: Store, clock: Clock, range: ShardRange, lost: HistoryParts["lost"]) {
    this.#range = range;
    this.#clock = clock;
    const { shard, filter, afterUs } = range;
    const elsewhere = [...store.tail().keys()].filter((number) => number !== shard);
    const positions = new Map(elsewhere.map((number) => [number, Number.MAX_SAFE_INTEGER]));
    positions.set(shard, Math.max(0, afterUs));
    this.#isOver = range.endUs <= afterUs;
    this.#subscriber = store.subscribe({
      filters: [{ filter, start: new Map(), context: undefined }],
      positions,
      port: {
        offer: (ttv) => this.#offer(ttv),
        moved: (number, positionUs) => {
          if (number === shard && positionUs >= range.endUs) this.#end();
        },
        missed: (gap) => {
          if (gap.shard === shard && gap.fromUs < range.endUs) lost(gap.count);
        },
        reachedTail: (number) => {
          if (number === shard) this.#end();
        },
      },
    });
  }

  /** More may come, and must be read before anything is given. */
  get isEmpty(): boolean {
    return this.#ahead.size === 0 && !this.#isOver;
  }

  /** Time of the next message; infinite at the end. */
  get nextUs(): number {
    return this.#ahead.first?.timeUs ?? Number.POSITIVE_INFINITY;
  }

  async fill(): Promise<void> {
    while (this.isEmpty) {
      await new Promise<void>((resolve) => {
        this.#told = resolve;
        this.#subscriber.wake();
      });
    }
  }

  take(): InsideMessage | undefined {
    return this.#ahead.shift();
  }

  close(): void {
    this.#subscriber.close();
  }

  #offer(ttv: DeliverableTtv): boolean {
    if (ttv.ref.shard !== this.#range.shard || this.#isOver) return true;
    if (ttv.timeUs > this.#range.endUs) {
      this.#end();
      return true;
    }
    const { size } = this.#ahead;
    if (size === 0) this.#readBytes = 0;
    if (this.#readBytes >= aheadBytesMax || size >= this.#range.countMax) return false;
    this.#readBytes += messageBytesOf(ttv);
    this.#ahead.push(messageOf(ttv));
    this.#tell();
    return true;
  }

  // What was offered before the end was told must be taken first; it is ahead by then.
  #end(): void {
    this.#isOver = true;
    this.#tell();
  }

  #tell(): void {
    const told = this.#told;
    this.#told = undefined;
    if (told !== undefined) this.#clock.soon(told);
  }
}
