// TTVs of one stream and publisher that were appended together, for readers at the tail: handed on as
// one, or one by one where a reader cannot take them so.

import type { DeliverableTtv, TtvForm, TtvRef, TtvRun } from "../api.ts";
import { formNameOf } from "../deliverable.ts";
import { isRetain, type Qos, qosOf, type TtvRunSource } from "../types.ts";

export class TailRun implements TtvRun {
  readonly kind = "stored";
  readonly count: number;
  readonly ref: Omit<TtvRef, "timeUs">;
  readonly frames: Buffer;
  readonly #run: TtvRunSource;
  readonly #first: number;
  /** Not all have one topic. */
  readonly #isMixed: boolean;
  /** Made when the first reader asks for one. */
  #ttvs: Array<DeliverableTtv | undefined> | undefined;

  /** Those from `first` on. */
  constructor(
    run: TtvRunSource,
    first: number,
    options: {
      readonly count: number;
      readonly isMixed: boolean;
      readonly ref: Omit<TtvRef, "timeUs">;
    },
  ) {
    this.#run = run;
    this.#first = first;
    this.count = options.count;
    this.#isMixed = options.isMixed;
    this.ref = options.ref;
    this.frames = run.bytes;
  }

  get form(): TtvForm {
    return formNameOf(this.#run.flags);
  }

  get qos(): Qos {
    return qosOf(this.#run.flags);
  }

  get retain(): boolean {
    return isRetain(this.#run.flags);
  }

  get firstUs(): number {
    return this.timeUs(0);
  }

  get lastUs(): number {
    return this.timeUs(this.count - 1);
  }

  timeUs(index: number): number {
    return this.#run.firstUs + this.#first + index;
  }

  frameStart(index: number): number {
    return this.#run.starts[this.#first + index] as number;
  }

  frameBytes(index: number): number {
    return this.frameStart(index + 1) - this.frameStart(index);
  }

  topicId(index: number): number {
    return this.#isMixed ? index : 0;
  }

  topic(index: number): string {
    return this.#run.topics[this.#first + index] as string;
  }

  hasAnyOf(publisher: string): boolean {
    return this.#run.publisher === publisher;
  }

  expiryUs(index: number): number {
    return this.#run.expiry?.timesUs[this.#first + index] ?? 0;
  }

  expiryOffset(index: number): number {
    return this.#run.expiry?.offsets[this.#first + index] ?? 0;
  }

  /** One by itself: one object for all readers. */
  ttv(index: number): DeliverableTtv {
    this.#ttvs ??= [];
    const made = this.#ttvs[index];
    if (made !== undefined) return made;
    const timeUs = this.timeUs(index);
    const { shard, generation, stream } = this.ref;
    const ttv: DeliverableTtv = {
      topic: this.topic(index),
      timeUs,
      publisher: this.#run.publisher,
      form: this.form,
      qos: this.qos,
      retain: this.retain,
      expiryUs: this.expiryUs(index),
      expiryOffset: this.expiryOffset(index),
      frame: this.frames.subarray(this.frameStart(index), this.frameStart(index + 1)),
      ref: { shard, generation, stream, timeUs },
    };
    this.#ttvs[index] = ttv;
    return ttv;
  }
}
