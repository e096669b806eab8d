// When each filter matched last: a column of numbers for each shard, since there may be millions of
// filters. A shard to which nothing was published has no times, and takes no memory for them.
//
// Beside the times stands whether the filter's row in the shard store is out of date. Where nothing
// that expires has matched, which is mostly so, the last match says all.

/** Rows come in blocks of so many, so that growing never copies what is there. */
const blockBits = 10;
const blockRows = 1 << blockBits;
/** The times of all blocks that have none. Never written to. */
const never = new Float64Array(blockRows);

/** Of a row in a shard store. */
export const rowState = {
  current: 0,
  /** It is out of date, and there may be one. */
  stale: 1,
  /** There is none, and it needs one. */
  missing: 2,
} as const;

export type RowState = (typeof rowState)[keyof typeof rowState];

/** Times of a filter in a shard, microseconds; 0 = never. */
export type RowTimes = {
  /** Nothing later than this has matched. */
  readonly lastMatchUs: number;
  /** Nothing later than this has matched that never expires. */
  readonly lastLastingUs: number;
  /** All that expires and has matched has expired by then. */
  readonly expiredUs: number;
};

/** Of one shard, each by row. */
type Block = {
  readonly states: Uint8Array;
  lastMatchUs: Float64Array;
  /** The very same as `lastMatchUs` until there is `expiredUs`. */
  lastLastingUs: Float64Array;
  expiredUs: Float64Array | undefined;
};

export class MatchTimesTable {
  /** By shard ordinal. */
  readonly #blocks: Block[][] = [];
  #blockCount = 0;
  readonly #dirty: number[] = [];

  /** The ordinal of one more shard: nothing has matched in it, and no row is out of date. */
  addShard(): number {
    this.#dirty.push(0);
    return this.#blocks.push(Array.from({ length: this.#blockCount }, createBlock)) - 1;
  }

  /** Gives the memory of its times back: it is as a new one. */
  clearShard(ordinal: number): void {
    this.#dirty[ordinal] = 0;
    this.#blocks[ordinal] = Array.from({ length: this.#blockCount }, createBlock);
  }

  /** Room for a row that was not used before. */
  reach(row: number): void {
    if (row >>> blockBits < this.#blockCount) return;
    this.#blockCount++;
    for (const blocks of this.#blocks) blocks.push(createBlock());
  }

  get(ordinal: number, row: number): RowTimes {
    const block = this.#blockOf(ordinal, row);
    const at = placeOf(row);
    return {
      lastMatchUs: block.lastMatchUs[at] as number,
      lastLastingUs: block.lastLastingUs[at] as number,
      expiredUs: block.expiredUs?.[at] ?? 0,
    };
  }

  set(ordinal: number, row: number, { lastMatchUs, lastLastingUs, expiredUs }: RowTimes): void {
    const block = this.#blockOf(ordinal, row);
    const at = placeOf(row);
    const isLasting = expiredUs === 0 && lastLastingUs === lastMatchUs;
    if (block.lastMatchUs === never) {
      if (isLasting && lastMatchUs === 0) return;
      giveTimes(block);
    }
    if (!isLasting || block.expiredUs !== undefined) expiriesOf(block)[at] = expiredUs;
    block.lastMatchUs[at] = lastMatchUs;
    block.lastLastingUs[at] = lastLastingUs;
  }

  lastMatchUs(ordinal: number, row: number): number {
    return this.#blockOf(ordinal, row).lastMatchUs[placeOf(row)] as number;
  }

  /** Something matched at `timeUs`, which never expires, or at `expiryUs`. */
  matched(ordinal: number, row: number, timeUs: number, expiryUs: number): void {
    const block = this.#blockOf(ordinal, row);
    const at = placeOf(row);
    if (block.lastMatchUs === never) giveTimes(block);
    if (expiryUs === 0) block.lastLastingUs[at] = timeUs;
    else expiriesOf(block)[at] = Math.max(expiryUs, block.expiredUs?.[at] ?? 0);
    block.lastMatchUs[at] = timeUs;
  }

  /** No time of the row stays below these. */
  raise(ordinal: number, row: number, least: RowTimes): void {
    const { lastMatchUs, lastLastingUs, expiredUs } = this.get(ordinal, row);
    this.set(ordinal, row, {
      lastMatchUs: Math.max(lastMatchUs, least.lastMatchUs),
      lastLastingUs: Math.max(lastLastingUs, least.lastLastingUs),
      expiredUs: Math.max(expiredUs, least.expiredUs),
    });
  }

  /** Something that matched after `afterUs` may still wait, not expired at `nowUs`. */
  mayWait(ordinal: number, row: number, afterUs: number, nowUs: number): boolean {
    return waits(this.#blockOf(ordinal, row), placeOf(row), afterUs, nowUs);
  }

  /** The same in any shard; `readTo` is by ordinal. */
  anyWaits(row: number, readTo: readonly number[], nowUs: number): boolean {
    for (let ordinal = 0; ordinal < readTo.length; ordinal++) {
      if (this.mayWait(ordinal, row, readTo[ordinal] as number, nowUs)) return true;
    }
    return false;
  }

  // -------------------------------------------------------------- rows of the shard stores

  /** Rows of a shard that wait for its checkpoint. */
  dirtyCount(ordinal: number): number {
    return this.#dirty[ordinal] as number;
  }

  state(ordinal: number, row: number): RowState {
    const { states } = this.#blockOf(ordinal, row);
    return states[placeOf(row)] as RowState;
  }

  mark(ordinal: number, row: number, state: RowState): void {
    const { states } = this.#blockOf(ordinal, row);
    const at = placeOf(row);
    const wasDirty = states[at] === rowState.current ? 0 : 1;
    const isDirty = state === rowState.current ? 0 : 1;
    this.#dirty[ordinal] = this.dirtyCount(ordinal) + isDirty - wasDirty;
    states[at] = state;
  }

  /** If there may be a row, it is no longer right. */
  outdate(ordinal: number, row: number): void {
    if (this.state(ordinal, row) === rowState.current) this.mark(ordinal, row, rowState.stale);
  }

  /** The first row from `from` on that is not current; undefined where there is none. */
  nextDirty(ordinal: number, from: number): number | undefined {
    const end = this.dirtyCount(ordinal) === 0 ? 0 : this.#blockCount * blockRows;
    for (let row = from; row < end; row++) {
      if (this.state(ordinal, row) !== rowState.current) return row;
    }
    return undefined;
  }

  #blockOf(ordinal: number, row: number): Block {
    return (this.#blocks[ordinal] as Block[])[row >>> blockBits] as Block;
  }
}

function placeOf(row: number): number {
  return row & (blockRows - 1);
}

function waits(block: Block, at: number, afterUs: number, nowUs: number): boolean {
  if ((block.lastMatchUs[at] as number) <= afterUs) return false;
  return (block.lastLastingUs[at] as number) > afterUs || (block.expiredUs?.[at] ?? 0) > nowUs;
}

function createBlock(): Block {
  const states = new Uint8Array(blockRows);
  return { states, lastMatchUs: never, lastLastingUs: never, expiredUs: undefined };
}

function giveTimes(block: Block): void {
  block.lastMatchUs = new Float64Array(blockRows);
  block.lastLastingUs = block.lastMatchUs;
}

function expiriesOf(block: Block): Float64Array {
  if (block.expiredUs === undefined) {
    block.lastLastingUs = block.lastMatchUs.slice();
    block.expiredUs = new Float64Array(block.lastMatchUs.length);
  }
  return block.expiredUs;
}
