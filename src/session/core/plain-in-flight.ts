// Plain QoS 1 messages in flight, until PUBACK: ids and sizes, and of those that are owed also where
// they stand in the store. A ring by packet id: ids follow each other, so two that are in flight
// together rarely share a place; where they would, the ring grows. No object for a message.
//
// Who needs a record of one takes it out with `takeOwed`; what is acked before never had one.

import type { TtvRef, TtvRun } from "../../store/index.ts";
import type { InFlight } from "./in-flight.ts";

const placesMin = 16;
/** Of a ring that is kept behind a checkpoint: 3 KB, where one drain would leave 46 for good. */
const keptPlacesMax = 64;

export type OwedMessage = {
  readonly packetId: number;
  readonly sizeBytes: number;
  readonly sendNumber: number;
  readonly ref: TtvRef;
  readonly identifiers: readonly number[];
};

/** Messages that have left under packet ids that follow each other. */
export type SentRow = { frameStart(index: number): number };
/** Its times grow strictly. */
export type OwedRow = Pick<TtvRun, "ref" | "stream" | "timeUs">;

/** What is kept of an owed message, side by side. */
const fact = { sendNumber: 0, timeUs: 1, shard: 2, generation: 3, stream: 4 } as const;
const factCount = 5;

const noIds = new Uint16Array(0);
const noSizes = new Uint32Array(0);
const noFacts = new Float64Array(0);
const none: readonly number[] = [];

export class PlainInFlight {
  /** By place; 0 where it is free. */
  #ids = noIds;
  #sizes = noSizes;
  /** Made with the first that is owed. */
  #facts = noFacts;
  /** Subscription identifiers; made with the first that has any. */
  #identifiers: Array<readonly number[]> | undefined;
  #count = 0;
  #sizeBytes = 0;

  get size(): number {
    return this.#count;
  }

  /** Of all their frames. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  has(packetId: number): boolean {
    const ids = this.#ids;
    return this.#count > 0 && ids[packetId & (ids.length - 1)] === packetId;
  }

  /** Of so many that follow each other. */
  hasAny(firstId: number, count: number): boolean {
    if (this.#count === 0) return false;
    const ids = this.#ids;
    const mask = ids.length - 1;
    for (let id = firstId; id < firstId + count; id++) if (ids[id & mask] === id) return true;
    return false;
  }

  /** REQUIRES: the id is not here. */
  add(packetId: number, sizeBytes: number): void {
    this.#makeRoom(packetId, 1);
    const at = packetId & (this.#ids.length - 1);
    this.#ids[at] = packetId;
    this.#sizes[at] = sizeBytes;
    this.#count++;
    this.#sizeBytes += sizeBytes;
  }

  /** The first `count` of a row. REQUIRES: none of their ids is here. */
  addRow(firstId: number, count: number, row: SentRow): void {
    this.#makeRoom(firstId, count);
    const ids = this.#ids;
    const sizes = this.#sizes;
    const mask = ids.length - 1;
    for (let index = 0, start = row.frameStart(0); index < count; index++) {
      const at = (firstId + index) & mask;
      const end = row.frameStart(index + 1);
      ids[at] = firstId + index;
      sizes[at] = end - start;
      start = end;
    }
    this.#count += count;
    this.#sizeBytes += row.frameStart(count) - row.frameStart(0);
  }

  /** Those just added are owed; their send numbers follow each other. */
  owe(firstId: number, count: number, firstSendNumber: number, row: OwedRow): void {
    const places = this.#ids.length;
    if (this.#facts === noFacts) this.#facts = new Float64Array(factCount * places);
    const facts = this.#facts;
    const { shard, generation, stream } = row.ref;
    const firstUs = row.timeUs(0);
    // As at the tail. A call that is not inlined makes an object of each time.
    const hasNoGaps = row.timeUs(count - 1) - firstUs === count - 1;
    for (let index = 0; index < count; index++) {
      const at = factCount * ((firstId + index) & (places - 1));
      facts[at + fact.sendNumber] = firstSendNumber + index;
      // Two stores: where the sum meets the result of a call, V8 may make an object of it too.
      if (hasNoGaps) facts[at + fact.timeUs] = firstUs + index;
      else facts[at + fact.timeUs] = row.timeUs(index);
      facts[at + fact.shard] = shard;
      facts[at + fact.generation] = generation;
      facts[at + fact.stream] = stream;
    }
    for (let index = 0; row.stream !== undefined && index < count; index++) {
      facts[factCount * ((firstId + index) & (places - 1)) + fact.stream] = row.stream(index);
    }
  }

  /** Those just added were sent with these subscription identifiers. */
  identify(firstId: number, count: number, identifiers: readonly number[]): void {
    if (this.#identifiers === undefined && identifiers.length === 0) return;
    const places = this.#ids.length;
    this.#identifiers ??= new Array(places).fill(none);
    for (let id = firstId; id < firstId + count; id++) {
      this.#identifiers[id & (places - 1)] = identifiers;
    }
  }

  /** The size it was added with; undefined where it is not here. */
  remove(packetId: number): number | undefined {
    if (!this.has(packetId)) return undefined;
    const at = packetId & (this.#ids.length - 1);
    const sizeBytes = this.#sizes[at] as number;
    this.#ids[at] = 0;
    this.#count--;
    this.#sizeBytes -= sizeBytes;
    return sizeBytes;
  }

  /** Removes those from `from` on, up to the first that is not here; returns its index, or `to`. */
  removeEach(packetIds: Uint16Array, from: number, to: number): number {
    if (this.#count === 0) return from;
    const ids = this.#ids;
    const sizes = this.#sizes;
    const mask = ids.length - 1;
    let removedBytes = 0;
    let index = from;
    for (; index < to; index++) {
      const packetId = packetIds[index] as number;
      if (ids[packetId & mask] !== packetId) break;
      ids[packetId & mask] = 0;
      removedBytes += sizes[packetId & mask] as number;
    }
    this.#count -= index - from;
    this.#sizeBytes -= removedBytes;
    return index;
  }

  /** Of the oldest; infinite where there is none. REQUIRES: all are owed. */
  firstSendNumber(): number {
    let first = Number.POSITIVE_INFINITY;
    this.#eachPlace((at) => {
      first = Math.min(first, this.#fact(at, fact.sendNumber));
    });
    return first;
  }

  /** By shard, the time of the oldest. REQUIRES: all are owed. */
  firstTimes(): Map<number, number> {
    const times = new Map<number, number>();
    this.#eachPlace((at) => {
      const shard = this.#fact(at, fact.shard);
      const timeUs = this.#fact(at, fact.timeUs);
      if (timeUs < (times.get(shard) ?? Number.POSITIVE_INFINITY)) times.set(shard, timeUs);
    });
    return times;
  }

  /** Takes out all that are here, in the order they were sent. REQUIRES: all are owed. */
  takeOwed(): OwedMessage[] {
    const taken: OwedMessage[] = [];
    this.#eachPlace((at) => taken.push(this.#owedAt(at)));
    for (const { packetId } of taken) this.remove(packetId);
    if (this.#ids.length > keptPlacesMax) this.#resize(placesMin);
    return taken.sort((a, b) => a.sendNumber - b.sendNumber);
  }

  #eachPlace(visit: (at: number) => void): void {
    const ids = this.#ids;
    for (let at = 0, left = this.#count; left > 0; at++) {
      if (ids[at] === 0) continue;
      visit(at);
      left--;
    }
  }

  #fact(at: number, which: number): number {
    return this.#facts[factCount * at + which] as number;
  }

  #owedAt(at: number): OwedMessage {
    return {
      packetId: this.#ids[at] as number,
      sizeBytes: this.#sizes[at] as number,
      sendNumber: this.#fact(at, fact.sendNumber),
      ref: {
        shard: this.#fact(at, fact.shard),
        generation: this.#fact(at, fact.generation),
        stream: this.#fact(at, fact.stream),
        timeUs: this.#fact(at, fact.timeUs),
      },
      identifiers: this.#identifiers?.[at] ?? none,
    };
  }

  /** Ends at a place for every packet id, at the latest. */
  #makeRoom(firstId: number, count: number): void {
    while (!this.#areFree(firstId, count)) {
      let places = Math.max(placesMin, 2 * this.#ids.length);
      while (places < this.#count + count) places *= 2;
      this.#resize(places);
    }
  }

  #areFree(firstId: number, count: number): boolean {
    const ids = this.#ids;
    if (this.#count + count > ids.length) return false;
    for (let id = firstId; id < firstId + count; id++) {
      if (ids[id & (ids.length - 1)] !== 0) return false;
    }
    return true;
  }

  #resize(places: number): void {
    const ids = new Uint16Array(places);
    const sizes = new Uint32Array(places);
    const facts = this.#facts === noFacts ? noFacts : new Float64Array(factCount * places);
    const identifiers = this.#identifiers && new Array(places).fill(none);
    this.#eachPlace((at) => {
      const packetId = this.#ids[at] as number;
      const to = packetId & (places - 1);
      ids[to] = packetId;
      sizes[to] = this.#sizes[at] as number;
      if (identifiers !== undefined) identifiers[to] = this.#identifiers?.[at];
      if (facts === noFacts) return;
      for (let which = 0; which < factCount; which++) {
        facts[factCount * to + which] = this.#fact(at, which);
      }
    });
    this.#ids = ids;
    this.#sizes = sizes;
    this.#facts = facts;
    this.#identifiers = identifiers;
  }
}

/** The entry of one that was sent: it gets a record now. */
export function sentEntry(owed: OwedMessage): InFlight {
  const { packetId, sizeBytes, sendNumber, ref, identifiers } = owed;
  return {
    sendNumber,
    packetId,
    qos: 1,
    retain: false,
    identifiers,
    source: { kind: "log", ref },
    sizeBytes,
    stage: "sent",
    isCurrent: false,
    isDirty: false,
    dup: false,
    inWindow: true,
    message: undefined,
    expiryUs: 0,
    row: undefined,
    storedSent: false,
    bound: false,
    releaseBound: false,
    kept: true,
    dealt: undefined,
    isHeld: false,
  };
}
