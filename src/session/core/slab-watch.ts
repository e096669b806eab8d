// What kept messages hold of Node's buffer pool (docs/decisions/128-memory-queues.md).
//
// Keeps: but for a fixed number, the slabs that frames keep alive are no larger than what their
// messages counted at the last sweep.

import type { Ttv } from "../../store/index.ts";
import { keptBytes, leavePool } from "./kept-message.ts";

/** Of slabs begun between two sweeps: what waits for a moment hardly ever meets one. */
const unsweptBytesMax = 16 * 1024 * 1024;
/** Of slabs, were each message to keep one: to ask a frame for its slab takes time. */
const unwatchedBytesMax = 8 * 1024 * 1024;

export class SlabWatch {
  readonly #kept: () => Iterable<Ttv>;
  readonly #unwatchedMax = unwatchedBytesMax / Buffer.poolSize;
  #lastSlab: ArrayBufferLike | undefined;
  /** Backlogs that are dealt in turns come back to their slabs with each message. */
  #unswept = new WeakSet<ArrayBufferLike>();
  #unsweptBytes = 0;

  /** `kept`: each once, in the order in which they came. */
  constructor(kept: () => Iterable<Ttv>) {
    this.#kept = kept;
  }

  /** With this one so many are kept. */
  added({ frame }: Ttv, count: number): void {
    if (count <= this.#unwatchedMax) return;
    const { buffer, length } = frame;
    if (buffer === this.#lastSlab || buffer.byteLength === length) return;
    this.#lastSlab = buffer;
    if (this.#unswept.has(buffer)) return;
    this.#unswept.add(buffer);
    this.#unsweptBytes += buffer.byteLength;
    if (this.#unsweptBytes > unsweptBytesMax) this.#sweep();
  }

  /** Messages leave slabs of which they use little. Those of one slab came one after the other. */
  #sweep(): void {
    this.#unswept = new WeakSet();
    this.#unsweptBytes = 0;
    let slab: ArrayBufferLike | undefined;
    let unpaidBytes = 0;
    const neighbours: Ttv[] = [];
    const finishSlab = (): void => {
      if (unpaidBytes > 0) neighbours.forEach(leavePool);
      neighbours.length = 0;
    };
    for (const message of this.#kept()) {
      const { buffer, length } = message.frame;
      if (buffer !== slab) {
        if (buffer.byteLength === length) continue;
        finishSlab();
        slab = buffer;
        unpaidBytes = buffer.byteLength;
      }
      neighbours.push(message);
      unpaidBytes -= keptBytes(message);
    }
    finishSlab();
  }
}
