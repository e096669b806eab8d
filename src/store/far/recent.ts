// The last TTVs of a shard, in memory: a replica gives them to the nodes that follow it, and such a
// node to its readers that are a little behind, who so reach the tail however fast it is.
//
// Keeps: it has every TTV above `afterUs` that was dispatched. At the brim the oldest go.

import type { DeliverableTtv } from "../api.ts";
import { firstAfter } from "../core/by-time.ts";
import { sparseTtvsMax } from "../sparse/batch.ts";
import { type Page, pageBytesMax, pageBytesOf } from "./questions.ts";

/** Sixteen pages: a node that follows may be so many answers behind. */
const recentBytesMax = 4 * 1024 * 1024;
/** The object, its reference and its texts. */
const ttvOverheadBytes = 256;

export class RecentTtvs {
  #afterUs: number;
  #ttvs: DeliverableTtv[] = [];
  /** Those before it are gone. */
  #first = 0;
  #sizeBytes = 0;

  constructor(afterUs: number) {
    this.#afterUs = afterUs;
  }

  get afterUs(): number {
    return this.#afterUs;
  }

  /** Takes it over, with its frame. */
  add(ttv: DeliverableTtv): void {
    while (this.#sizeBytes > recentBytesMax) this.#dropFirst();
    this.#ttvs.push(ttv);
    this.#sizeBytes += sizeOf(ttv);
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
  const { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset, ref } = ttv;
  const frame = Buffer.from(ttv.frame);
  return { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset, frame, ref };
}

function sizeOf(ttv: DeliverableTtv): number {
  return pageBytesOf(ttv) + ttvOverheadBytes;
}
