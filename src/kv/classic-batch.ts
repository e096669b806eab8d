// Batches of the LevelDB driver, in native memory that is used again
// (docs/decisions/171-batches-used-again.md).
//
// Invariant: a native batch belongs to one `ClassicBatch` until that has been written.

import type { ClassicLevel } from "classic-level";
import { asBuffer, assert } from "../base/index.ts";
import type { KvBatch } from "./kv.ts";

/** Native memory never shrinks: a batch that may be larger gets its own, and mostly dies young. */
const spareBytesMax = 4 * 1024 * 1024;

/** What abstract-level asks of an implementation. It does not look whether the store is open. */
type NativeBatch = {
  _put(key: Buffer, value: Buffer): void;
  _del(key: Buffer): void;
  _clear(): void;
  _write(options: { readonly sync: boolean }): Promise<void>;
};

/** Calls `write` in its turn, if at all. REQUIRES: the store is open until that has ended. */
export type RunWrite = (write: () => Promise<void>, sizeBytes: number) => Promise<void>;

/** The batches of one store. */
export class ClassicBatches {
  readonly #level: ClassicLevel<Buffer, Buffer>;
  /** The last one that was written, empty. Weak: a store at rest is to keep none. */
  #spare: WeakRef<NativeBatch> | undefined;

  constructor(level: ClassicLevel<Buffer, Buffer>) {
    this.#level = level;
  }

  /** As `Kv.batch`. REQUIRES: the store is open. */
  begin(run: RunWrite, expectedBytes = Number.POSITIVE_INFINITY): KvBatch {
    const isKept = expectedBytes <= spareBytesMax;
    const native = (isKept ? this.#takeSpare() : undefined) ?? this.#create();
    return new ClassicBatch(native, (sync, { count, sizeBytes }) =>
      run(async () => {
        if (count > 0) await native._write({ sync });
        if (!isKept) return;
        native._clear();
        this.#spare = new WeakRef(native);
      }, sizeBytes),
    );
  }

  #takeSpare(): NativeBatch | undefined {
    const spare = this.#spare?.deref();
    this.#spare = undefined;
    return spare;
  }

  #create(): NativeBatch {
    const batch = this.#level.batch();
    // Else the store would hold it until its close.
    this.#level.detachResource(batch);
    return batch as unknown as NativeBatch;
  }
}

class ClassicBatch implements KvBatch {
  /** Undefined from the call of `write` on. */
  #native: NativeBatch | undefined;
  readonly #write: (sync: boolean, batch: KvBatch) => Promise<void>;
  count = 0;
  sizeBytes = 0;

  constructor(native: NativeBatch, write: (sync: boolean, batch: KvBatch) => Promise<void>) {
    this.#native = native;
    this.#write = write;
  }

  put(key: Uint8Array, value: Uint8Array): this {
    this.#unwritten()._put(asBuffer(key), asBuffer(value));
    this.count++;
    this.sizeBytes += key.length + value.length;
    return this;
  }

  delete(key: Uint8Array): this {
    this.#unwritten()._del(asBuffer(key));
    this.count++;
    this.sizeBytes += key.length;
    return this;
  }

  write(options: { readonly sync?: boolean } = {}): Promise<void> {
    this.#unwritten();
    this.#native = undefined;
    return this.#write(options.sync === true, this);
  }

  #unwritten(): NativeBatch {
    assert(this.#native !== undefined, "a batch is written once");
    return this.#native;
  }
}
