// Whether appends are taken now: the write buffer, the log's queue and the disk each have a brim.
// Callers ask before they append and wait here; progress writes never ask.
//
// Hysteresis: once refused, writing begins again below seven eighths of a brim, so that a buffer at
// its limit does not flap with each block.

import type { Cancel, Clock, CodedError } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { storeErrors } from "./errors.ts";

export type WriteGateParts = {
  readonly settings: { readonly writeBufferBytesMax: number; readonly pendingBytesMax: number };
  readonly log: WriteAheadLog;
  readonly clock: Clock;
  /** The buffer fills up with what is not sealed: it has to be written to be freed. */
  readonly relieve: () => void;
  /** Further reasons: a quota, a volume that runs low. */
  readonly more?: () => CodedError | undefined;
};

type Waiter = {
  readonly listener: () => void;
  readonly gateOf: (() => WriteGate) | undefined;
  gate: WriteGate;
};

/** The disk, or a limit of bytes. */
type Brim = "full" | number;

const resumeShare = 7 / 8;
/** Of the log's queue: what is synced together is applied in one turn. */
const busyShare = 1 / 16;
/** How often a closed gate looks whether it may open. */
const lookIntervalMs = 5;

export class WriteGate {
  readonly #parts: WriteGateParts;
  #memoryBytes = 0;
  #closedBy: CodedError | undefined;
  #last: { readonly brim: Brim; readonly error: CodedError } | undefined;
  readonly #waiting = new Set<Waiter>();
  #cancel: Cancel | undefined;
  #relieving = false;

  constructor(parts: WriteGateParts) {
    this.#parts = parts;
  }

  /** Bytes of blocks that are not on disk yet. */
  get memoryBytes(): number {
    return this.#memoryBytes;
  }

  addMemory(deltaBytes: number): void {
    this.#memoryBytes += deltaBytes;
    const { settings, clock, relieve } = this.#parts;
    const isHigh = this.#memoryBytes > settings.writeBufferBytesMax * resumeShare;
    // Also as it sinks: one relief frees half, and nothing more may come to set off the next.
    if (deltaBytes === 0 || !isHigh || this.#relieving) return;
    this.#relieving = true;
    // In the next turn: what adds memory is in the middle of an apply.
    clock.soon(() => {
      this.#relieving = false;
      relieve();
    });
  }

  /** Writes are under way that will make room. */
  get isBusy(): boolean {
    const { settings, log } = this.#parts;
    if (log.pendingBytes > settings.pendingBytesMax * busyShare) return true;
    return this.#memoryBytes > settings.writeBufferBytesMax * resumeShare;
  }

  get refusal(): CodedError | undefined {
    this.#closedBy = this.#look(this.#closedBy === undefined ? 1 : resumeShare);
    return this.#closedBy;
  }

  /**
   * Calls back once when appends are taken again; at once when they are. Who goes away cancels: the
   * gate of a full disk may stay closed for hours. `gateOf` is for `handOver`.
   */
  onceWritable(listener: () => void, gateOf?: () => WriteGate): Cancel {
    if (this.refusal === undefined) {
      listener();
      return () => undefined;
    }
    const waiter: Waiter = { listener, gateOf, gate: this };
    this.#admit(waiter);
    return () => waiter.gate.#waiting.delete(waiter);
  }

  /** Those whose appends pass another gate by now wait at that one. */
  handOver(): void {
    for (const waiter of this.#waiting) {
      const to = waiter.gateOf?.() ?? this;
      if (to !== this && this.#waiting.delete(waiter)) to.#admit(waiter);
    }
  }

  /** Those who wait are not called: the store is at its end. */
  close(): void {
    this.#cancel?.();
    this.#waiting.clear();
  }

  #admit(waiter: Waiter): void {
    waiter.gate = this;
    this.#waiting.add(waiter);
    if (this.#cancel === undefined) this.#arm();
  }

  #look(share: number): CodedError | undefined {
    const { settings, log } = this.#parts;
    if (log.failure !== undefined) return storeErrors.failed({ reason: log.failure.message });
    if (log.full) return this.#errorOf("full");
    if (this.#memoryBytes > settings.writeBufferBytesMax * share) {
      return this.#errorOf(settings.writeBufferBytesMax);
    }
    if (log.pendingBytes > settings.pendingBytesMax * share) {
      return this.#errorOf(settings.pendingBytesMax);
    }
    return this.#parts.more?.();
  }

  /** A closed gate is asked by each publish, and an error with its stack costs more than one. */
  #errorOf(brim: Brim): CodedError {
    if (this.#last?.brim !== brim) {
      const error =
        brim === "full" ? storeErrors.full() : storeErrors.bufferFull({ limitBytes: brim });
      this.#last = { brim, error };
    }
    return this.#last.error;
  }

  #arm(): void {
    this.#cancel = this.#parts.clock.schedule(lookIntervalMs, () => {
      this.#cancel = undefined;
      // A log that has failed never takes anything again.
      if (this.#parts.log.failure !== undefined) return this.close();
      if (this.refusal !== undefined) return this.#arm();
      // A listener that fills the buffer again sends the others back to wait.
      for (const waiter of [...this.#waiting]) {
        if (this.refusal !== undefined) break;
        if (this.#waiting.delete(waiter)) waiter.listener();
      }
      if (this.#waiting.size > 0) this.#arm();
    });
  }
}
