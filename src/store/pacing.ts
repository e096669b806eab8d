// When the open entry of a shard goes to the log: at the end of the turn, or later for a group that
// trades time for fewer syncs (docs/decisions/026-one-place-a-setting.md).
//
// Nothing of an open entry is acked or seen by readers: waiting loses nothing. No entry passes the open
// one of a map shard into a node's own log, so what an append relies on is there before it
// (docs/decisions/160-shared-entries.md).

import type { Cancel, Clock } from "../base/index.ts";
import type { Shard } from "./shard.ts";

export type FlushSettings = {
  /** How long an entry stays open while the shard is busy. Default 0: to the end of the turn. */
  readonly flushIntervalMs?: number;
  /** The same when it has proposed nothing for `flushIntervalMs`. Default 0. */
  readonly idleFlushIntervalMs?: number;
  /** Appends at which it goes at once; a run is not cut. 2 to 1,000, the default. */
  readonly maxItems?: number;
};

/** The shards of a store that have opened an entry in this turn of the event loop. */
export class OpenEntries {
  readonly #clock: Clock;
  #shards = new Set<Shard>();
  #maps: Shard[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** It is proposed at the end of the turn. */
  readonly add = (shard: Shard): void => {
    if (this.#shards.size === 0) this.#clock.soon(() => this.#flushAll());
    this.#shards.add(shard);
  };

  /** The same, or by `flushMaps`. */
  readonly addMap = (shard: Shard): void => {
    this.add(shard);
    this.#maps.push(shard);
  };

  readonly flushMaps = (): void => {
    const maps = this.#maps;
    if (maps.length === 0) return;
    this.#maps = [];
    for (const shard of maps) shard.flush();
  };

  #flushAll(): void {
    const shards = this.#shards;
    this.#shards = new Set();
    this.flushMaps();
    for (const shard of shards) shard.flush();
  }
}

type OnOpened = (shard: Shard) => void;

/** For one shard: what is called whenever it opens an entry. `settings` are asked each time. */
export function createPacer(
  settings: () => FlushSettings,
  clock: Clock,
  endTurn: OnOpened,
): OnOpened {
  let busyUntilMs = Number.NEGATIVE_INFINITY;
  let cancel: Cancel | undefined;
  return (shard) => {
    // The entry before was full, and has gone before its time.
    cancel?.();
    const { flushIntervalMs = 0, idleFlushIntervalMs = 0 } = settings();
    if (flushIntervalMs === 0 && idleFlushIntervalMs === 0) return endTurn(shard);
    const nowMs = clock.elapsedMs();
    const delayMs = nowMs < busyUntilMs ? flushIntervalMs : idleFlushIntervalMs;
    busyUntilMs = nowMs + delayMs + flushIntervalMs;
    if (delayMs === 0) endTurn(shard);
    else cancel = clock.schedule(delayMs, () => endTurn(shard));
  };
}
