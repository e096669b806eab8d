// Topics by their bytes: what publishers repeat is validated and made a string once. The string is the
// same object each time, so that maps by topic have its hash.
//
// Bounded by a number of topics and by their length; when it is full all are forgotten, which costs
// each its next look-up. An entry that somebody still holds stays valid: it only is not found again.
// Clients choose topics, and so their slots: one that finds no slot near its own is not remembered.

import { rememberedTopicMax } from "../../topic/index.ts";

/** A valid topic name. */
export class KnownTopic {
  readonly text: string;
  /** Its UTF-8, a character for each byte: most often `text` itself. A buffer would hold its pool. */
  readonly bytes: string;
  /** 0 of one that no table has seen. */
  readonly hash: number;
  /** For the owner of the table: what it has found out about the topic. */
  note: unknown = undefined;

  constructor(text: string, bytes: string, hash: number) {
    this.text = text;
    this.bytes = bytes;
    this.hash = hash;
  }

  /** Whether these bytes are the topic. */
  equals(bytes: Uint8Array, start: number, end: number): boolean {
    const own = this.bytes;
    const length = end - start;
    if (own.length !== length) return false;
    // From the end: topics of one publisher differ there.
    for (let index = length - 1; index >= 0; index--) {
      if (own.charCodeAt(index) !== bytes[start + index]) return false;
    }
    return true;
  }
}

/** FNV-1a. */
const hashBasis = 0x811c9dc5 | 0;
const hashPrime = 0x01000193;
const slotsMin = 64;
/** Slots that a look-up tries. At half load hardly a topic needs more by chance. */
const probesMax = 16;

/** Topics of one guess. No processor lets more waits for memory overlap. */
export const guessesMax = 64;

/** Two places for each: the hash and its topic. Other topics on the way are not fetched from memory. */
type Slots = Array<number | KnownTopic | undefined>;

export type Guesses = ReadonlyArray<KnownTopic | undefined>;

export class TopicTable {
  readonly #countMax: number;
  #slots: Slots = new Array(2 * slotsMin);
  #count = 0;
  readonly #hashes = new Int32Array(guessesMax);
  readonly #guesses = new Array<KnownTopic | undefined>(guessesMax).fill(undefined);
  /** Means nothing: the compiler drops reads whose result is not kept. */
  fetched = 0;

  /** Forgets all when more than `countMax` topics are known. Default 16,384: some megabytes. */
  constructor(countMax = 16_384) {
    this.#countMax = countMax;
  }

  get size(): number {
    return this.#count;
  }

  find(bytes: Uint8Array, start: number, end: number): KnownTopic | undefined {
    const slots = this.#slots;
    const hash = hashOf(bytes, start, end);
    for (let probe = 0; probe < probesMax; probe++) {
      const at = slotAt(slots, hash + probe);
      if (slots[at] === undefined) break;
      const entry = slots[at + 1] as KnownTopic;
      if (slots[at] === hash && entry.equals(bytes, start, end)) return entry;
    }
    return undefined;
  }

  /**
   * For each of `count` pairs of start and end a topic with the hash of those bytes, which may be
   * another one. Valid until the next call. Slot, topic, text and note each wait for memory: one after
   * the other in `find`, together in these short loops.
   */
  guess(bytes: Uint8Array, bounds: Uint32Array, count: number): Guesses {
    const [slots, hashes, guesses] = [this.#slots, this.#hashes, this.#guesses];
    let fetched = 0;
    for (let at = 0; at < count; at++) {
      hashes[at] = hashOf(bytes, bounds[2 * at] as number, bounds[2 * at + 1] as number);
    }
    for (let at = 0; at < count; at++) {
      fetched ^= +(slots[slotAt(slots, hashes[at] as number)] === undefined);
    }
    for (let at = 0; at < count; at++) guesses[at] = withHash(slots, hashes[at] as number);
    for (let at = 0; at < count; at++) fetched ^= guesses[at]?.hash ?? 0;
    for (let at = 0; at < count; at++) {
      const topic = guesses[at];
      if (topic !== undefined) fetched ^= topic.bytes.length + +(typeof topic.note === "object");
    }
    this.fetched = fetched;
    return guesses;
  }

  /** REQUIRES: `text` is what the bytes say and a valid name, and is not here yet. */
  add(text: string, bytes: Uint8Array, start: number, end: number): KnownTopic {
    const entry = new KnownTopic(
      text,
      latin1Of(text, bytes, start, end),
      hashOf(bytes, start, end),
    );
    if (text.length > rememberedTopicMax) return entry;
    if (this.#count >= this.#countMax) this.#clear();
    if (4 * this.#count >= this.#slots.length) this.#grow();
    if (place(this.#slots, entry)) this.#count++;
    return entry;
  }

  #clear(): void {
    this.#slots = new Array(2 * slotsMin);
    this.#count = 0;
  }

  #grow(): void {
    const grown: Slots = new Array(2 * this.#slots.length);
    for (const entry of this.#slots) if (entry instanceof KnownTopic) place(grown, entry);
    this.#slots = grown;
  }
}

/** One for no table. REQUIRES: `text` is what the bytes say and a valid name. */
export function passingTopic(
  text: string,
  bytes: Uint8Array,
  start: number,
  end: number,
): KnownTopic {
  return new KnownTopic(text, latin1Of(text, bytes, start, end), 0);
}

function latin1Of(text: string, bytes: Uint8Array, start: number, end: number): string {
  const isAscii = text.length === end - start;
  return isAscii ? text : Buffer.from(bytes.subarray(start, end)).toString("latin1");
}

function slotAt(slots: Slots, hash: number): number {
  return (hash << 1) & (slots.length - 1);
}

function withHash(slots: Slots, hash: number): KnownTopic | undefined {
  for (let probe = 0; probe < probesMax; probe++) {
    const at = slotAt(slots, hash + probe);
    if (slots[at] === hash) return slots[at + 1] as KnownTopic;
    if (slots[at] === undefined) break;
  }
  return undefined;
}

function place(slots: Slots, entry: KnownTopic): boolean {
  for (let probe = 0; probe < probesMax; probe++) {
    const at = slotAt(slots, entry.hash + probe);
    if (slots[at] !== undefined) continue;
    slots[at] = entry.hash;
    slots[at + 1] = entry;
    return true;
  }
  return false;
}

function hashOf(bytes: Uint8Array, start: number, end: number): number {
  let hash = hashBasis;
  for (let at = start; at < end; at++) hash = Math.imul(hash ^ (bytes[at] as number), hashPrime);
  return hash;
}
