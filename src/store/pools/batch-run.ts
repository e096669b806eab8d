// TTVs of one batch that follow each other for their reader: alike but for topic, publisher, frame and
// when they expire, and matched by the same filters. Handed on as one; a TTV is an index. Scratch of
// a cursor: valid until the reader's next step.

import type { TtvForm, TtvRun } from "../api.ts";
import { formNameOf } from "../deliverable.ts";
import { type TtvBatch, topicAt } from "../layout/ttv-view.ts";
import { isRetain, type Qos, qosOf } from "../types.ts";
import { type BatchOrigin, noBatch, nowhere } from "./stored-ttv.ts";

export class BatchRun implements TtvRun {
  readonly kind = "stored";
  count = 0;
  #origin: BatchOrigin = nowhere;
  #batch: TtvBatch = noBatch;
  #first = 0;
  #frames: Buffer = nothing;

  set(origin: BatchOrigin, batch: TtvBatch, first: number, count: number): this {
    this.#origin = origin;
    this.#batch = batch;
    this.#first = first;
    this.#frames = batch.frames();
    this.count = count;
    return this;
  }

  get ref(): BatchOrigin {
    return this.#origin;
  }

  get form(): TtvForm {
    return formNameOf(this.#batch.flags(this.#first));
  }

  get qos(): Qos {
    return qosOf(this.#batch.flags(this.#first));
  }

  get retain(): boolean {
    return isRetain(this.#batch.flags(this.#first));
  }

  get frames(): Buffer {
    return this.#frames;
  }

  timeUs(index: number): number {
    return this.#batch.timeUs(this.#first + index);
  }

  frameStart(index: number): number {
    return this.#batch.frameStart(this.#first + index);
  }

  frameBytes(index: number): number {
    return this.frameStart(index + 1) - this.frameStart(index);
  }

  topicId(index: number): number {
    return this.#batch.topicId(this.#first + index);
  }

  topic(index: number): string {
    return topicAt(this.#batch, this.#origin.structure, this.#first + index);
  }

  expiryUs(index: number): number {
    return this.#batch.expiryUs(this.#first + index);
  }

  expiryOffset(index: number): number {
    return this.#batch.expiryOffset(this.#first + index);
  }

  hasAnyOf(publisher: string): boolean {
    const batch = this.#batch;
    for (let at = this.#first; at < this.#first + this.count; at++) {
      if (batch.publisher(batch.publisherId(at)) === publisher) return true;
    }
    return false;
  }
}

const nothing = Buffer.alloc(0);
