// Appends to a log in whole blocks, past the page cache (docs/decisions/148-direct-writes.md).
//
// Invariants: what stands before an append in its first block is written again as it is; behind it
// only spare bytes become zeros. What cannot be written so is declined, and is then the caller's to
// write in the usual way. Nothing here makes anything durable: that is left to `fdatasync`.

import fs from "node:fs";
import { assert } from "./assert.ts";
import type { Appending, DirectState } from "./disk.ts";

/** The largest sector in common use, and the smallest page. */
const blockBytes = 4096;
/** A full flush of the default size, and a block at either end. */
const memoryBytes = 1024 * 1024 + 2 * blockBytes;

type Calls = Pick<typeof fs, "write" | "read">;
type Appended = (outcome: Error | "declined" | null) => void;

export class DirectWriter implements DirectState {
  wasUsed = false;
  refusal: string | undefined;
  /** Opened with `O_DIRECT`; its owner closes it. */
  fd: number | undefined;
  readonly #cachedFd: number;
  readonly #calls: Calls;
  readonly #memory = allocatePages(memoryBytes);
  /** Where the last append has ended: the memory begins with that block. */
  #end: number | undefined;
  #isBusy = false;

  constructor(calls: Calls, cachedFd: number) {
    this.#calls = calls;
    this.#cachedFd = cachedFd;
  }

  /** A second descriptor of the same file, or a `refusal`. */
  open(path: string): Promise<void> {
    return new Promise((resolve) => {
      fs.open(path, fs.constants.O_WRONLY | fs.constants.O_DIRECT, (error, fd) => {
        if (error === null) this.fd = fd;
        else this.refusal = error.code;
        resolve();
      });
    });
  }

  /** The file is changed in another way. */
  forget(): void {
    assert(!this.#isBusy, "an append has its file to itself");
    this.#end = undefined;
    this.wasUsed = false;
  }

  /** `done` may run within the call, with "declined". */
  append(bytes: Uint8Array, position: number, appending: Appending, done: Appended): void {
    const headBytes = position % blockBytes;
    const hasHead = headBytes === 0 || position === this.#end;
    this.forget();
    const start = position - headBytes;
    const usedBytes = headBytes + bytes.length;
    const sizeBytes = Math.ceil(usedBytes / blockBytes) * blockBytes;
    const fits = sizeBytes <= memoryBytes && start + sizeBytes <= appending.spareEnd;
    if (!fits || this.fd === undefined || this.refusal !== undefined) return done("declined");
    this.#isBusy = true;
    const memory = this.#memory;
    if (!hasHead) {
      this.#calls.read(this.#cachedFd, memory, 0, headBytes, start, (error, count) => {
        this.#isBusy = false;
        if (error !== null || count < headBytes) return done(error ?? "declined");
        this.#end = position;
        this.append(bytes, position, appending, done);
      });
      return;
    }
    memory.set(bytes, headBytes);
    memory.fill(0, usedBytes, sizeBytes);
    // In whole blocks through the cache too: for a part of one it would read the rest first.
    const fd = appending.isAckedEarly ? this.#cachedFd : this.fd;
    this.#calls.write(fd, memory, 0, sizeBytes, start, (error, count) => {
      this.#isBusy = false;
      if (error?.code === "EINVAL") this.refusal = error.code;
      else if (error !== null) return done(error);
      if (error !== null || count < sizeBytes) return done("declined");
      memory.copyWithin(0, usedBytes - (usedBytes % blockBytes), usedBytes);
      this.#end = start + usedBytes;
      this.wasUsed = fd === this.fd;
      done(null);
    });
  }
}

/** Direct writes need aligned memory, and V8 maps a buffer that may be resized page by page. */
function allocatePages(sizeBytes: number): Uint8Array {
  return new Uint8Array(new ArrayBuffer(sizeBytes, { maxByteLength: sizeBytes }));
}
