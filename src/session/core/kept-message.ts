// Messages that outlive the call that brought them. A small frame is copied into a slab of Node's
// buffer pool, which is cheap and keeps the whole slab alive: what waits long has to leave it. Large
// ones that the store has too are kept only for a while.

import { Queue, unpooledCopy } from "../../base/index.ts";
import type { Ttv } from "../../store/index.ts";
import type { KeptMessage, RunMessage } from "../api.ts";

/** Of the heap: its object and that of its frame. */
const objectBytes = 256;

let keptFrom: Ttv | undefined;
let keptFrame: Buffer | undefined;
let kept: KeptMessage | undefined;

/**
 * A copy that outlives the call. Many sessions keep the same message one after the other: they
 * share the last copy. The frame is compared too, in case the caller fills one object again.
 */
export function keepMessage(message: Ttv | RunMessage): KeptMessage {
  if ("kept" in message) {
    message.kept ??= copyOf(message);
    return message.kept;
  }
  if (message === keptFrom && message.frame === keptFrame && kept !== undefined) return kept;
  kept = copyOf(message);
  keptFrom = message;
  keptFrame = message.frame;
  return kept;
}

/** Gives its frame memory of its own, for all who share it. REQUIRES: it is kept, not lent. */
export function leavePool(message: { frame: Buffer }): void {
  const { frame } = message;
  if (frame.buffer.byteLength > frame.length) message.frame = unpooledCopy(frame);
}

/** What a kept message takes of memory, at most: its texts may have two bytes to a character. */
export function keptBytes({ frame, topic, publisher }: Ttv): number {
  return objectBytes + frame.length + 2 * (topic.length + publisher.length);
}

/** Smaller ones are bounded by their windows alone. */
export const ownBodyBytesMax = 64 * 1024;

type Keeper = { message: Ttv | undefined; readonly sizeBytes: number };

/**
 * Large bodies that wait in windows, and can be read again (docs/decisions/176-rollouts.md). Each is
 * taken from its keeper when so many bytes of later ones have come: most have long been sent by then.
 */
export class RecentBodies {
  readonly #counters: { bodiesDropped: number };
  readonly #keepers = new Queue<Keeper>();
  #freeBytes: number;

  constructor(bytesMax: number, counters: { bodiesDropped: number }) {
    this.#freeBytes = bytesMax;
    this.#counters = counters;
  }

  /** The newest stays whatever its size. */
  add(keeper: Keeper): void {
    this.#freeBytes -= keeper.sizeBytes;
    while (this.#freeBytes < 0 && this.#keepers.size > 0) {
      const oldest = this.#keepers.shift() as Keeper;
      this.#freeBytes += oldest.sizeBytes;
      if (oldest.message !== undefined) this.#counters.bodiesDropped++;
      oldest.message = undefined;
    }
    this.#keepers.push(keeper);
  }
}

function copyOf(message: Ttv): KeptMessage {
  const { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset } = message;
  const frame = Buffer.from(message.frame);
  return {
    topic,
    timeUs,
    publisher,
    form,
    qos,
    retain,
    expiryUs,
    expiryOffset,
    frame,
    copyCount: 0,
  };
}
