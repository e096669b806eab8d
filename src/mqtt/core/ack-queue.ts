// Acks owed for what a client sent, in the order it was sent. Commits finish in any order; PUBACK,
// PUBREC and PUBCOMP leave in the order of the packets they answer (4.6.0-2, -3), so a finished one
// waits until all before it are finished.
//
// One ring of packed numbers, allocated at the first ack and grown by doubling: no object per ack.

import { assert } from "../../base/index.ts";
import type { Properties } from "../codec/properties.ts";
import { noProperties } from "../codec/properties.ts";
import { type ReasonCode, reason } from "../codec/reasons.ts";
import { ackFirst } from "./packet-sender.ts";

/** Names an ack owed; counts up from 1 for a connection. */
export type AckToken = number;

/** PUBACKs of success; the ids are read at once. */
export type PubacksEmitter = (packetIds: Uint16Array, count: number) => void;

export type AckEmitter = (
  firstByte: number,
  packetId: number,
  reasonCode: ReasonCode,
  properties: Properties,
) => void;

const capacityMin = 16;
/** Stands for "not finished"; no reason code has it. */
const pending = 0xff;
/** Acks that leave together. */
const rowMax = 512;
/** Scratch of all queues. */
const row = new Uint16Array(rowMax);

export class AckQueue {
  readonly #emit: AckEmitter;
  readonly #emitRow: PubacksEmitter;
  // Packet id in the low 16 bits, then the first byte of the ack, then its reason.
  #slots: Uint32Array | undefined;
  #head: AckToken = 1;
  #tail: AckToken = 1;
  // Only acks with a Reason String or user properties are in it.
  #properties: Map<AckToken, Properties> | undefined;

  constructor(emit: AckEmitter, emitRow: PubacksEmitter) {
    this.#emit = emit;
    this.#emitRow = emitRow;
  }

  /** Acks owed or waiting. */
  get length(): number {
    return this.#tail - this.#head;
  }

  push(firstByte: number, packetId: number): AckToken {
    const slots = this.#roomForOne();
    const token = this.#tail++;
    slots[token & (slots.length - 1)] = packetId | (firstByte << 16) | (pending << 24);
    return token;
  }

  /** The same ack for all of these; their tokens follow the first, which is returned. */
  pushRow(firstByte: number, packetIds: Uint16Array, count: number): AckToken {
    const first = this.#tail;
    for (let index = 0; index < count; index++) this.push(firstByte, packetIds[index] as number);
    return first;
  }

  /** `complete` with success for `count` tokens of one kind of ack, from `first` on. */
  completeRow(first: AckToken, count: number): void {
    const slots = this.#slots;
    const isThere = first >= this.#head && first + count <= this.#tail;
    assert(slots !== undefined && isThere, "unknown ack tokens");
    for (let token = first; token < first + count; token++) {
      const at = token & (slots.length - 1);
      const slot = slots[at] as number;
      assert(slot >>> 24 === pending, "ack completed twice");
      slots[at] = (slot & 0xff_ffff) | (reason.success << 24);
    }
    if (first !== this.#head) return;
    if ((((slots[first & (slots.length - 1)] as number) >>> 16) & 0xff) === ackFirst.puback) {
      for (let left = count; left > 0;) left -= this.#emitPubacks(slots, left);
    }
    this.#emitFinished(slots);
  }

  /** The next acks, `count` at most: PUBACKs of success that say nothing else. Returns how many. */
  #emitPubacks(slots: Uint32Array, count: number): number {
    const many = Math.min(count, rowMax);
    for (let index = 0; index < many; index++) {
      row[index] = (slots[(this.#head + index) & (slots.length - 1)] as number) & 0xffff;
    }
    this.#head += many;
    this.#emitRow(row, many);
    return many;
  }

  /** Finishes the ack of `token` and emits what no longer waits. REQUIRES: not finished before. */
  complete(token: AckToken, reasonCode: ReasonCode, properties: Properties): void {
    const slots = this.#slots;
    assert(slots !== undefined && token >= this.#head && token < this.#tail, "unknown ack token");
    const at = token & (slots.length - 1);
    const slot = slots[at] as number;
    assert(slot >>> 24 === pending, "ack completed twice");
    slots[at] = (slot & 0xff_ffff) | (reasonCode << 24);
    if (properties !== noProperties) {
      this.#properties ??= new Map();
      this.#properties.set(token, properties);
    }
    if (token === this.#head) this.#emitFinished(slots);
  }

  #emitFinished(slots: Uint32Array): void {
    while (this.#head < this.#tail) {
      const slot = slots[this.#head & (slots.length - 1)] as number;
      const reasonCode = slot >>> 24;
      if (reasonCode === pending) return;
      const properties = this.#takeProperties(this.#head);
      this.#head++;
      this.#emit((slot >>> 16) & 0xff, slot & 0xffff, reasonCode, properties);
    }
  }

  #takeProperties(token: AckToken): Properties {
    const found = this.#properties?.get(token);
    if (found === undefined) return noProperties;
    this.#properties?.delete(token);
    return found;
  }

  #roomForOne(): Uint32Array {
    const slots = this.#slots;
    if (slots !== undefined && this.length < slots.length) return slots;
    const grown = new Uint32Array(slots === undefined ? capacityMin : slots.length * 2);
    if (slots !== undefined) {
      for (let token = this.#head; token < this.#tail; token++) {
        grown[token & (grown.length - 1)] = slots[token & (slots.length - 1)] as number;
      }
    }
    this.#slots = grown;
    return grown;
  }
}
