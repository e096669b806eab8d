// What has come from a client and is not read yet (reading.ts), in its order but for acks.

import { type SiftedPackets, siftAcks } from "../mqtt/index.ts";
import { portionBytesMax, sizeOf } from "./portions.ts";

/** Each is an object, however few bytes it has. */
const piecesMax = 256;

export class Unread {
  readonly #pieces: Buffer[] = [];
  /** So many of them, from the first on, hold whole PUBLISHes and nothing else. */
  #sifted = 0;

  get isEmpty(): boolean {
    return this.#pieces.length === 0;
  }

  get pieces(): readonly Buffer[] {
    return this.#pieces;
  }

  get sizeBytes(): number {
    return sizeOf(this.#pieces);
  }

  /** Enough for a pause of the transport. */
  get isMuch(): boolean {
    return this.#pieces.length > piecesMax || this.sizeBytes >= portionBytesMax;
  }

  get first(): Buffer | undefined {
    return this.#pieces[0];
  }

  /** They are copied. */
  add(bytes: Buffer): void {
    this.#pieces.push(Buffer.from(bytes));
  }

  /** Before all else. REQUIRES: nobody changes them. */
  putBack(bytes: Buffer): void {
    this.#pieces.unshift(bytes);
  }

  /** The first piece has been read, but for `rest`. */
  advance(rest: Buffer | undefined): void {
    if (rest === undefined) this.#pieces.shift();
    else this.#pieces[0] = rest;
  }

  takeAll(): Buffer[] {
    return this.#pieces.splice(0);
  }

  /** Takes the acks from among the PUBLISHes. REQUIRES: the first byte begins a packet. */
  takeAcks(): Pick<SiftedPackets, "acks" | "isBarred"> {
    const pieces = this.#pieces;
    const sifted = siftAcks(Buffer.concat(pieces.slice(this.#sifted)));
    const { acks, publishes, rest } = sifted;
    if (acks.length + publishes.length === 0) return sifted;
    pieces.length = this.#sifted;
    if (publishes.length > 0) this.#sifted = pieces.push(publishes);
    if (rest.length > 0) pieces.push(rest);
    return sifted;
  }

  /** Needed before `takeAcks` where something has been read since the last one. */
  siftAnew(): void {
    this.#sifted = 0;
  }
}
