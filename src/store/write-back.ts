// Says when a store is to be synced while it is written to slowly, long before a checkpoint wants
// that. Else the checkpoint, or the system after half a minute, writes tens of megabytes at once, and
// every ack waits behind them (docs/decisions/135-early-write-back.md).
//
// A store that is written to fast is left alone: most of its write log is removed before the disk has
// seen it.

import { type Cancel, type Clock, hash32 } from "../base/index.ts";

/** About a millisecond of a disk. */
export const writeBackBytesMin = 512 * 1024;
/** Above it a write log of 16 MiB is gone within seconds. */
export const slowBytesPerSMax = 1024 * 1024;
/** Up to twice that, by the store's name: those of one burst do not come at once. */
const lookMsMin = 1000;

export class WriteBack {
  readonly #clock: Clock;
  readonly #lookMs: number;
  readonly #sync: () => void;
  #unsyncedBytes = 0;
  #cancelLook: Cancel | undefined;

  constructor(clock: Clock, name: string, sync: () => void) {
    this.#clock = clock;
    this.#lookMs = lookMsMin + (hash32(name) % lookMsMin);
    this.#sync = sync;
  }

  wrote(sizeBytes: number): void {
    this.#unsyncedBytes += sizeBytes;
    if (this.#unsyncedBytes >= writeBackBytesMin) this.#cancelLook ??= this.#lookLater();
  }

  /** The store is synced, or closed. */
  reset(): void {
    this.#cancelLook?.();
    this.#cancelLook = undefined;
    this.#unsyncedBytes = 0;
  }

  #lookLater(): Cancel {
    const bytesBefore = this.#unsyncedBytes;
    return this.#clock.schedule(this.#lookMs, () => {
      const bytesPerS = ((this.#unsyncedBytes - bytesBefore) * 1000) / this.#lookMs;
      if (bytesPerS > slowBytesPerSMax) {
        this.#cancelLook = this.#lookLater();
        return;
      }
      this.reset();
      this.#sync();
    });
  }
}
