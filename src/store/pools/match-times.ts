// When each filter matched last, by shard: a row of numbers for each filter. There may be millions of
// filters: arrays of their own would be most of what a filter costs, and a walk over all filters would
// miss the processor's cache for each shard of each.
//
// Beside the times stands whether the filter's row in the shard store is out of date. Where nothing
// that expires has matched, which is mostly so, the last match says all.

/** Rows come in blocks of so many, so that growing never copies what is there. */
const blockBits = 10;
const blockRows = 1 << blockBits;
/** Room for so many shards at a time: with more of them all rows are copied once. */
const shardsStep = 4;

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

/** Each by row, then shard. */
type Block = {
  readonly states: Uint8Array;
  readonly lastMatchUs: Float64Array;
  /** The very same as `lastMatchUs` until there is `expiredUs`. */
  lastLastingUs: Float64Array;
  expiredUs: Float64Array | undefined;
};

export class MatchTimesTable {
  #blocks: Block[] = [];
  /** Shards that a row has room for. */
  #room = shardsStep;
  #shards = 0;
  readonly #dirty: number[] = [];

  /** The ordinal of one more shard: nothing has matched in it, and no row is out of date. */
  addShard(): number {
    const ordinal = this.#shards++;
    this.#dirty.push(0);
    if (ordinal === this.#room) {
      const before = this.#room;
      this.#room += shardsStep;
      this.#blocks = this.#blocks.map((block) => widened(block, before, this.#room));
    }
    return ordinal;
  }

  /** Room for a row that was not used before. */
  reach(row: number): void {
    if (row >>> blockBits < this.#blocks.length) return;
    this.#blocks.push(createBlock(this.#room));
  }

  get(ordinal: number, row: number): RowTimes {
    const block = this.#blockOf(row);
    const at = this.#at(ordinal, row);
    return {
      lastMatchUs: block.lastMatchUs[at] as number,
      lastLastingUs: block.lastLastingUs[at] as number,
      expiredUs: block.expiredUs?.[at] ?? 0,
    };
  }

  set(ordinal: number, row: number, { lastMatchUs, lastLastingUs, expiredUs }: RowTimes): void {
    const block = this.#blockOf(row);
    const at = this.#at(ordinal, row);
    const isLasting = expiredUs === 0 && lastLastingUs === lastMatchUs;
    if (!isLasting || block.expiredUs !== undefined) expiriesOf(block)[at] = expiredUs;
    block.lastMatchUs[at] = lastMatchUs;
    block.lastLastingUs[at] = lastLastingUs;
  }

  lastMatchUs(ordinal: number, row: number): number {
    return this.#blockOf(row).lastMatchUs[this.#at(ordinal, row)] as number;
  }

  /** Something matched at `timeUs`, which never expires, or at `expiryUs`. */
  matched(ordinal: number, row: number, timeUs: number, expiryUs: number): void {
    const block = this.#blockOf(row);
    const at = this.#at(ordinal, row);
    if (expiryUs === 0) block.lastLastingUs[at] = timeUs;
    else expiriesOf(block)[at] = Math.max(expiryUs, block.expiredUs?.[at] ?? 0);
    block.lastMatchUs[at] = timeUs;
  }

  /** Something that matched after `afterUs` may still wait, not expired at `nowUs`. */
  mayWait(ordinal: number, row: number, afterUs: number, nowUs: number): boolean {
    return waits(this.#blockOf(row), this.#at(ordinal, row), afterUs, nowUs);
  }

  /** The same in any shard; `readTo` is by ordinal. */
  anyWaits(row: number, readTo: readonly number[], nowUs: number): boolean {
    const block = this.#blockOf(row);
    const at = this.#at(0, row);
    for (let ordinal = 0; ordinal < readTo.length; ordinal++) {
      if (waits(block, at + ordinal, readTo[ordinal] as number, nowUs)) return true;
    }
    return false;
  }

  // -------------------------------------------------------------- rows of the shard stores

  /** Rows of a shard that wait for its checkpoint. */
  dirtyCount(ordinal: number): number {
    return this.#dirty[ordinal] as number;
  }

  state(ordinal: number, row: number): RowState {
    const { states } = this.#blockOf(row);
    return states[this.#at(ordinal, row)] as RowState;
  }

  mark(ordinal: number, row: number, state: RowState): void {
    const { states } = this.#blockOf(row);
    const at = this.#at(ordinal, row);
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
    const end = this.dirtyCount(ordinal) === 0 ? 0 : this.#blocks.length * blockRows;
    for (let row = from; row < end; row++) {
      if (this.state(ordinal, row) !== rowState.current) return row;
    }
    return undefined;
  }

  #blockOf(row: number): Block {
    return this.#blocks[row >>> blockBits] as Block;
  }

  #at(ordinal: number, row: number): number {
    return (row & (blockRows - 1)) * this.#room + ordinal;
  }
}

function waits(block: Block, at: number, afterUs: number, nowUs: number): boolean {
  if ((block.lastMatchUs[at] as number) <= afterUs) return false;
  return (block.lastLastingUs[at] as number) > afterUs || (block.expiredUs?.[at] ?? 0) > nowUs;
}

function createBlock(room: number): Block {
  const lastMatchUs = new Float64Array(blockRows * room);
  const states = new Uint8Array(blockRows * room);
  return { states, lastMatchUs, lastLastingUs: lastMatchUs, expiredUs: undefined };
}

function expiriesOf(block: Block): Float64Array {
  if (block.expiredUs === undefined) {
    block.lastLastingUs = block.lastMatchUs.slice();
    block.expiredUs = new Float64Array(block.lastMatchUs.length);
  }
  return block.expiredUs;
}

function widened(narrow: Block, before: number, room: number): Block {
  const block = createBlock(room);
  if (narrow.expiredUs !== undefined) expiriesOf(block);
  for (const column of ["states", "lastMatchUs", "lastLastingUs", "expiredUs"] as const) {
    const [from, to] = [narrow[column], block[column]];
    if (from === undefined || to === undefined) continue;
    for (let at = 0; at < from.length; at++) {
      to[Math.floor(at / before) * room + (at % before)] = from[at] as number;
    }
  }
  return block;
}
