// The last TTVs of a shard, in memory: a replica gives them to the nodes that follow it, and such a
// node to its readers that are a little behind, who so reach the tail however fast it is.
//
// Keeps: it has every TTV above `afterUs` that was dispatched. At the brim the oldest go.

import { unpooledCopy } from "../../base/index.ts";
import type { DeliverableTtv } from "../api.ts";
import { firstAfter } from "../core/by-time.ts";
import { sparseTtvsMax } from "../sparse/batch.ts";
import { type Page, pageBytesMax, pageBytesOf } from "./questions.ts";

/** Sixteen pages: a node that follows may be so many answers behind. */
const recentBytesMax = 4 * 1024 * 1024;
/** The object, its reference and its texts. */
const ttvOverheadBytes = 256;
/** Frames lie side by side, as they go in the order they came. In Node's pool each keeps a slab. */
const chunkBytes = 64 * 1024;

export class RecentTtvs {
  #afterUs: number;
  #ttvs: DeliverableTtv[] = [];
  /** Those before it are gone. */
  #first = 0;
  #sizeBytes = 0;
  #chunk = Buffer.alloc(0);
  #chunkUsedBytes = 0;

  constructor(afterUs: number) {
    this.#afterUs = afterUs;
  }

  get afterUs(): number {
    return this.#afterUs;
  }

  /** Copies it. */
  add(ttv: DeliverableTtv): void {
    while (this.#sizeBytes > recentBytesMax) this.#dropFirst();
    this.#ttvs.push(withFrame(ttv, this.#copy(ttv.frame)));
    this.#sizeBytes += sizeOf(ttv);
  }

  #copy(frame: Buffer): Buffer {
    if (frame.length > chunkBytes / 8) return unpooledCopy(frame);
    if (this.#chunkUsedBytes + frame.length > this.#chunk.length) {
      this.#chunk = Buffer.allocUnsafeSlow(chunkBytes);
      this.#chunkUsedBytes = 0;
    }
    const start = this.#chunkUsedBytes;
    this.#chunk.set(frame, start);
    this.#chunkUsedBytes += frame.length;
    return this.#chunk.subarray(start, this.#chunkUsedBytes);
  }

  dropUntil(untilUs: number): void {
    while ((this.#ttvs[this.#first]?.timeUs ?? Number.POSITIVE_INFINITY) <= untilUs) {
      this.#dropFirst();
    }
  }

  /** REQUIRES: `afterUs` is not below its own, `untilUs` is dispatched. */
  page(afterUs: number, untilUs: number): Page {
    const ttvs: DeliverableTtv[] = [];
    let throughUs = untilUs;
    for (let at = this.#indexAfter(afterUs), sizeBytes = 0; ; at++) {
      const ttv = this.#ttvs[at];
      if (ttv === undefined || ttv.timeUs > untilUs) break;
      sizeBytes += pageBytesOf(ttv);
      if (ttvs.length >= sparseTtvsMax || (ttvs.length > 0 && sizeBytes > pageBytesMax)) {
        throughUs = ttv.timeUs - 1;
        break;
      }
      ttvs.push(ttv);
    }
    return { ttvs, throughUs, missed: [], isWhole: true };
  }

  #indexAfter(afterUs: number): number {
    return firstAfter(this.#ttvs, afterUs, (ttv) => ttv.timeUs, this.#first);
  }

  #dropFirst(): void {
    const ttv = this.#ttvs[this.#first++] as DeliverableTtv;
    this.#afterUs = ttv.timeUs;
    this.#sizeBytes -= sizeOf(ttv);
    if (2 * this.#first < this.#ttvs.length) return;
    this.#ttvs = this.#ttvs.slice(this.#first);
    this.#first = 0;
  }
}

/** With a frame of its own. */
export function keptTtv(ttv: DeliverableTtv): DeliverableTtv {
  return withFrame(ttv, Buffer.from(ttv.frame));
}

function withFrame(ttv: DeliverableTtv, frame: Buffer): DeliverableTtv {
  const { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset, ref } = ttv;
  return { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset, frame, ref };
}

function sizeOf(ttv: DeliverableTtv): number {
  return pageBytesOf(ttv) + ttvOverheadBytes;
}
