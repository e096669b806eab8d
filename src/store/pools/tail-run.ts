// TTVs of one topic and publisher that were appended together, for readers at the tail: handed on as
// one, or one by one where a reader cannot take them so.

import type { DeliverableTtv, TtvForm, TtvRef, TtvRun } from "../api.ts";
import { formNameOf } from "../deliverable.ts";
import { isRetain, type Qos, qosOf, type TtvRunSource } from "../types.ts";

export class TailRun implements TtvRun {
  readonly kind = "stored";
  readonly count: number;
  readonly ref: Omit<TtvRef, "timeUs">;
  readonly frames: Buffer;
  readonly topicCount = 1;
  readonly #run: TtvRunSource;
  readonly #first: number;
  /** Made when the first reader asks for one. */
  #ttvs: Array<DeliverableTtv | undefined> | undefined;

  /** Those from `first` on. */
  constructor(
    run: TtvRunSource,
    first: number,
    options: { readonly count: number; readonly ref: Omit<TtvRef, "timeUs"> },
  ) {
    this.#run = run;
    this.#first = first;
    this.count = options.count;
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

  topicId(): number {
    return 0;
  }

  topic(): string {
    return this.#run.topic;
  }

  /** One by itself: one object for all readers. */
  ttv(index: number): DeliverableTtv {
    this.#ttvs ??= [];
    const made = this.#ttvs[index];
    if (made !== undefined) return made;
    const timeUs = this.timeUs(index);
    const ttv: DeliverableTtv = {
      topic: this.#run.topic,
      timeUs,
      publisher: this.#run.publisher,
      form: this.form,
      qos: this.qos,
      retain: this.retain,
      expiryUs: 0,
      expiryOffset: 0,
      frame: this.frames.subarray(this.frameStart(index), this.frameStart(index + 1)),
      ref: { timeUs, ...this.ref },
    };
    this.#ttvs[index] = ttv;
    return ttv;
  }
}
