// Where the packets of one connection are collected until its owner writes them: mostly one write for
// a connection and turn, whatever was said in it.
//
// - Chunks come from a pool at the first byte and leave with `drain`; an idle output holds nothing.
// - A chunk grows by classes, so that a burst to many connections costs what it carries.
// - `onDirty` runs once when the first byte comes after a drain: the owner schedules its write.
// Bounds of what may wait are the owner's: it sees `pendingBytes`.

/** Sizes of pooled chunks; larger packets get a chunk of their own, which is not pooled. */
const chunkClasses = [1, 4, 16, 64, 128, 256, 512, 1024].map((kib) => kib * 1024);
/** The most that packets share in a chunk, and so in a write. */
export const sharedChunkBytesMax = 64 * 1024;

/** Chunks for reuse, shared by the connections of a process. */
export class ChunkPool {
  /** Told of each chunk that joins the surplus, whoever has released it: a `trim` has to follow. */
  onSurplus: (() => void) | undefined;
  readonly #free: Buffer[][] = chunkClasses.map(() => []);
  readonly #keepBytesMax: number;
  readonly #surplusBytesMax: number;
  #surplusBytes = 0;

  /**
   * Keeps up to `keepBytesMax` bytes of each class up to 64 KiB, by default 4 MiB, and until the next
   * `trim` a surplus of up to `surplusBytesMax` over all classes.
   */
  constructor(keepBytesMax = 4 * 1024 * 1024, surplusBytesMax = 0) {
    this.#keepBytesMax = keepBytesMax;
    this.#surplusBytesMax = surplusBytesMax;
  }

  get surplusBytes(): number {
    return this.#surplusBytes;
  }

  acquire(bytesMin: number): Buffer {
    const index = chunkClasses.findIndex((size) => size >= bytesMin);
    const size = chunkClasses[index];
    if (size === undefined) return Buffer.allocUnsafeSlow(bytesMin);
    const free = this.#free[index] as Buffer[];
    if (free.length > this.#keptCount(size)) this.#surplusBytes -= size;
    return free.pop() ?? Buffer.allocUnsafeSlow(size);
  }

  /** REQUIRES: nobody reads the chunk any more. */
  release(chunk: Buffer): void {
    const size = chunk.length;
    const free = this.#free[chunkClasses.indexOf(size)];
    if (free === undefined) return;
    if (free.length >= this.#keptCount(size)) {
      if (this.#surplusBytes + size > this.#surplusBytesMax) return;
      this.#surplusBytes += size;
      this.onSurplus?.();
    }
    free.push(chunk);
  }

  /** Lets the surplus go. */
  trim(): void {
    for (const [index, size] of chunkClasses.entries()) {
      this.#free[index]?.splice(this.#keptCount(size));
    }
    this.#surplusBytes = 0;
  }

  #keptCount(size: number): number {
    return size > sharedChunkBytesMax ? 0 : Math.floor(this.#keepBytesMax / size);
  }
}

type Filled = { readonly bytes: Buffer; readonly chunk: Buffer };

const nothing = Buffer.alloc(0);
const none: readonly Filled[] = [];

export class OutputBuffer {
  readonly pool: ChunkPool;
  readonly #onDirty: () => void;
  #full: readonly Filled[] = none;
  #fullBytes = 0;
  #chunk: Buffer = nothing;
  #length = 0;

  constructor(pool: ChunkPool, onDirty: () => void) {
    this.pool = pool;
    this.#onDirty = onDirty;
  }

  /** Bytes waiting for `drain`. */
  get pendingBytes(): number {
    return this.#fullBytes + this.#length;
  }

  /** Memory that the last `reserve` gave room in. */
  get chunk(): Buffer {
    return this.#chunk;
  }

  /** What waits in `chunk`. */
  get lastBytes(): Buffer {
    return this.#chunk.subarray(0, this.#length);
  }

  /**
   * `parts` wait in place of `lastBytes`, whose chunk is returned. Others may have them too: they are
   * not written to, and `drain` names no memory of theirs. REQUIRES: they have the same bytes.
   */
  replaceLast(parts: readonly Buffer[]): Buffer {
    const chunk = this.#chunk;
    this.#full = [...this.#full, ...parts.map((bytes) => ({ bytes, chunk: nothing }))];
    this.#fullBytes += this.#length;
    this.#chunk = nothing;
    this.#length = 0;
    return chunk;
  }

  /** Room for `sizeBytes` in `chunk`, at the returned offset. To be filled before the next call. */
  reserve(sizeBytes: number): number {
    const offset = this.#length;
    const end = offset + sizeBytes;
    if (end <= this.#chunk.length) {
      this.#length = end;
      return offset;
    }
    this.#grow(sizeBytes);
    const start = this.#length;
    this.#length += sizeBytes;
    return start;
  }

  /** The last `reserve`, which gave this offset, is not filled: its memory has others' bytes. */
  takeBack(offset: number): void {
    this.#length = offset;
  }

  write(bytes: Uint8Array): void {
    const offset = this.reserve(bytes.length);
    this.#chunk.set(bytes, offset);
  }

  /**
   * Hands out what waits, in order, and forgets it. `chunk` is the memory behind `bytes`: it may go
   * back to the pool once the bytes are out.
   */
  drain(send: (bytes: Buffer, chunk: Buffer) => void): void {
    const full = this.#full;
    const chunk = this.#chunk;
    const length = this.#length;
    this.#full = none;
    this.#fullBytes = 0;
    this.#chunk = nothing;
    this.#length = 0;
    for (const item of full) send(item.bytes, item.chunk);
    if (length > 0) send(chunk.subarray(0, length), chunk);
  }

  #grow(sizeBytes: number): void {
    const old = this.#chunk;
    const length = this.#length;
    if (length === 0) {
      if (old === nothing && this.#full.length === 0) this.#onDirty();
      this.#chunk = this.pool.acquire(sizeBytes);
      return;
    }
    if (length + sizeBytes <= sharedChunkBytesMax) {
      // One chunk is one write: what has begun small moves into a larger one.
      this.#chunk = this.pool.acquire(length + sizeBytes);
      old.copy(this.#chunk, 0, 0, length);
      this.pool.release(old);
      return;
    }
    this.#full = [...this.#full, { bytes: this.lastBytes, chunk: old }];
    this.#fullBytes += length;
    this.#chunk = this.pool.acquire(Math.max(sizeBytes, sharedChunkBytesMax));
    this.#length = 0;
  }
}
