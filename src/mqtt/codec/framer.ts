// Cuts a byte stream into packets, whatever the chunking.
//
// - A packet that lies whole inside a chunk is handed out in place, uncopied; the bytes are only
//   valid during the call. What is cut off at the end of a chunk is copied into an own buffer that
//   grows with what really came, never with what a length announces.
// - The size limit is decided on the fixed header, before anything of the body is kept.
// - A fault is told to the sink, not thrown. Nothing follows it, nor a sink that said stop.

import type { CodedError } from "../../base/index.ts";
import { malformed, mqttErrors } from "../errors.ts";
import { peekSize } from "./census.ts";
import { type ChunkPool, sharedChunkBytesMax } from "./output.ts";
import { reason } from "./reasons.ts";

/** Where a packet lies: first byte, first byte of its body, byte behind it. */
export interface FrameSink {
  /**
   * Takes several packets at once from `offset` on, all of them whole, and returns where it stopped:
   * `offset` when the next one is to be handed out by itself; negated to get no more of this chunk.
   */
  onMany?(bytes: Buffer, offset: number): number;
  /** Returns false to get nothing more of this chunk. */
  onFrame(bytes: Buffer, start: number, bodyStart: number, end: number): boolean;
  /** The header of a packet that is not yet complete: the place to refuse it early. */
  onHeader(firstByte: number): CodedError | undefined;
  onFault(error: CodedError): void;
}

/** First buffer of a cut packet; most are small. */
const pendingBytesMin = 256;
/** A buffer has room for so many times the bytes that have come: most never have to grow. */
const pendingLead = 4;

/**
 * Where a packet begins in a chunk of the pool. Chunks lie a few bytes more than whole pages apart,
 * and some processors (AMD's Zen 3) take twelve times as long for a copy between such addresses.
 */
const skewBytes = 2048;

const headerBytesMax = 5;
const headerIncomplete = -1;
const publishType = 3;
/** Enough to know a topic by; a log line stays a line. */
const topicToldBytesMax = 200;

/** What a framer says of the packet that has come in part. */
export type Framing = Pick<
  PacketFramer,
  "isBetweenPackets" | "pendingBytes" | "pending" | "announcedBytes" | "sizeBytesMax"
>;

export class PacketFramer {
  #sizeBytesMax: number;
  readonly #sink: FrameSink;
  readonly #pool: ChunkPool | undefined;
  #pending: Buffer | undefined;
  /** The memory behind `#pending`, where that is of the pool. */
  #chunk: Buffer | undefined;
  #pendingLength = 0;
  #stopped = false;
  #isLeft = false;
  // Results of the last #readHeader, in fields because there is one for every packet.
  #bodyStart = 0;
  #end = 0;

  /**
   * Packets larger than `sizeBytesMax`, fixed header included, are refused. Large ones are put together
   * in memory of `pool`: new memory costs a fault of the processor for each page.
   */
  constructor(sizeBytesMax: number, sink: FrameSink, pool?: ChunkPool) {
    this.#pool = pool;
    this.#sizeBytesMax = sizeBytesMax;
    this.#sink = sink;
  }

  /** Counts for packets whose header comes later. */
  setSizeBytesMax(sizeBytesMax: number): void {
    this.#sizeBytesMax = sizeBytesMax;
  }

  get sizeBytesMax(): number {
    return this.#sizeBytesMax;
  }

  /** Bytes of an incomplete packet held back. */
  get pendingBytes(): number {
    return this.#pendingLength;
  }

  /** Those bytes, valid until the next chunk. */
  get pending(): Buffer | undefined {
    return this.#pending?.subarray(0, this.#pendingLength);
  }

  /** Of all of that packet; 0 while its header may be cut. */
  get announcedBytes(): number {
    return this.#pendingLength < headerBytesMax ? 0 : peekSize(this.#pending as Buffer);
  }

  get isBetweenPackets(): boolean {
    return this.#pendingLength === 0;
  }

  /** Gives no more packets and forgets what it holds. */
  stop(): void {
    this.#stopped = true;
    this.#chunk = undefined;
    this.#pending = undefined;
    this.#pendingLength = 0;
  }

  /** The packet at hand is not used: it comes again with the rest. REQUIRES: within `onFrame`. */
  leave(): void {
    this.#isLeft = true;
  }

  /**
   * Hands the packets of the next chunk to the sink. Returns how many bytes of it were used: fewer
   * than all only when the sink said stop or left a packet. The rest is the caller's to keep or drop.
   */
  push(chunk: Buffer): number {
    let offset = 0;
    this.#isLeft = false;
    if (this.#pending !== undefined) {
      const used = this.#finishPending(chunk);
      if (this.#isLeft) return used;
      if (used < 0) return -used;
      offset = used;
    }
    while (offset < chunk.length && !this.#stopped) {
      const behind = this.#sink.onMany?.(chunk, offset) ?? offset;
      if (behind > offset) {
        offset = behind;
        continue;
      }
      if (behind < 0) return -behind;
      const fault = this.#readHeader(chunk, offset, chunk.length);
      if (fault !== undefined) return this.#fail(fault, offset);
      if (this.#end === headerIncomplete || this.#end > chunk.length) {
        return this.#keep(chunk, offset);
      }
      const start = offset;
      offset = this.#end;
      const goesOn = this.#sink.onFrame(chunk, start, this.#bodyStart, offset);
      if (this.#isLeft) return start;
      if (!goesOn) return offset;
    }
    return offset;
  }

  /** Completes the cut packet. Returns bytes used of the chunk, negated when push is to end. */
  #finishPending(chunk: Buffer): number {
    let used = 0;
    // The length may itself be cut: one byte at a time until the header is whole (5 at most).
    let pending = this.#pending as Buffer;
    let fault = this.#readHeader(pending, 0, this.#pendingLength);
    while (fault === undefined && this.#end === headerIncomplete && used < chunk.length) {
      this.#append(chunk, used, used + 1, pendingBytesMin);
      used++;
      pending = this.#pending as Buffer;
      fault = this.#readHeader(pending, 0, this.#pendingLength);
      if (fault === undefined && this.#end > this.#pendingLength) {
        fault = this.#sink.onHeader(pending[0] as number);
      }
    }
    if (fault !== undefined) return -this.#fail(fault, used);
    if (this.#end === headerIncomplete) return -used;
    const end = this.#end;
    const bodyStart = this.#bodyStart;
    const take = Math.min(end - this.#pendingLength, chunk.length - used);
    this.#append(chunk, used, used + take, end);
    used += take;
    if (this.#pendingLength < end) return -used;
    const goesOn = this.#handOutPending(bodyStart, end);
    if (!this.#isLeft) return goesOn ? used : -used;
    // It lacks its last byte again.
    this.#pendingLength = end - 1;
    return used - 1;
  }

  #handOutPending(bodyStart: number, end: number): boolean {
    const packet = this.#pending as Buffer;
    const pooled = this.#chunk;
    this.#chunk = undefined;
    this.#pending = undefined;
    this.#pendingLength = 0;
    // By itself it would end the run that the rest of the chunk is, in every read of a busy client.
    const behind = this.#sink.onMany?.(packet.subarray(0, end), 0) ?? 0;
    const goesOn = behind === 0 ? this.#sink.onFrame(packet, 0, bodyStart, end) : behind > 0;
    if (this.#isLeft) [this.#pending, this.#chunk] = [packet, pooled];
    else if (pooled !== undefined) this.#pool?.release(pooled);
    return goesOn;
  }

  #keep(chunk: Buffer, offset: number): number {
    const hasHeader = this.#end !== headerIncomplete;
    const fault = hasHeader ? this.#sink.onHeader(chunk[offset] as number) : undefined;
    if (fault !== undefined) return this.#fail(fault, offset);
    this.#append(chunk, offset, chunk.length, hasHeader ? this.#end - offset : pendingBytesMin);
    return chunk.length;
  }

  /** `packetBytes`: of the whole packet, beyond which the buffer does not grow. */
  #append(chunk: Buffer, start: number, end: number, packetBytes: number): void {
    const need = this.#pendingLength + (end - start);
    let pending = this.#pending;
    if (pending === undefined || pending.length < need) {
      const roomBytes = Math.max(pendingBytesMin, need * pendingLead);
      pending = this.#grow(Math.min(roomBytes, packetBytes));
    }
    chunk.copy(pending, this.#pendingLength, start, end);
    this.#pendingLength = need;
  }

  #grow(sizeBytes: number): Buffer {
    const pool = sizeBytes > sharedChunkBytesMax ? this.#pool : undefined;
    const chunk = pool?.acquire(skewBytes + sizeBytes);
    const grown = chunk?.subarray(skewBytes) ?? Buffer.allocUnsafeSlow(sizeBytes);
    this.#pending?.copy(grown, 0, 0, this.#pendingLength);
    if (this.#chunk !== undefined) pool?.release(this.#chunk);
    this.#chunk = chunk;
    this.#pending = grown;
    return grown;
  }

  /** Sets `#bodyStart` and `#end`; `#end` is `headerIncomplete` when more bytes are needed. */
  #readHeader(bytes: Buffer, start: number, limit: number): CodedError | undefined {
    let remaining = 0;
    this.#end = headerIncomplete;
    for (let index = 1; index <= 4; index++) {
      const at = start + index;
      if (at >= limit) return undefined;
      const byte = bytes[at] as number;
      remaining |= (byte & 0x7f) << (7 * (index - 1));
      if (byte >= 0x80) continue;
      if (byte === 0 && index > 1) return malformed("remaining length is longer than needed");
      const sizeBytes = 1 + index + remaining;
      if (sizeBytes > this.#sizeBytesMax) {
        const topic = topicIn(bytes[start] as number, bytes.subarray(at + 1, limit));
        return tooLarge(sizeBytes, this.#sizeBytesMax, topic);
      }
      this.#bodyStart = at + 1;
      this.#end = start + sizeBytes;
      return undefined;
    }
    return malformed("remaining length has more than four bytes");
  }

  #fail(fault: CodedError, used: number): number {
    this.stop();
    this.#sink.onFault(fault);
    return used;
  }
}

function tooLarge(sizeBytes: number, sizeBytesMax: number, topic: string | undefined): CodedError {
  const reasonCode = reason.packetTooLarge;
  return mqttErrors.packetTooLarge({ reasonCode, sizeBytes, sizeBytesMax, topic });
}

/** Of a PUBLISH, for the log, if it came with the header: nothing is waited for, or checked. */
function topicIn(firstByte: number, body: Buffer): string | undefined {
  if (firstByte >>> 4 !== publishType || body.length < 2) return undefined;
  const end = 2 + Math.min(body.readUInt16BE(0), topicToldBytesMax);
  return end <= body.length ? body.toString("utf8", 2, end) : undefined;
}
