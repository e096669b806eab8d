// The frames of a run for one receiver: the bytes that `forward.ts` makes of each (property test),
// without an object for any.
//
// Where form and QoS agree and nothing is added, they are one copy with ids and expiries patched.
// Otherwise each gets a new head and its properties, between copies of its topic and its payload.

import { assert, ByteSource, viewOf } from "../../base/index.ts";
import type { ForwardOptions } from "./forward.ts";
import type { MqttVersion } from "./packets.ts";
import { aliasPropertyBytes } from "./publish-properties.ts";
import { type RunExpiry, remainingExpiryS } from "./run-expiry.ts";
import type { FrameRun, RunOptions } from "./stored-run.ts";
import { putVarint, varintSize } from "./writer.ts";

const publishFirst = 0x30;
const dupFlag = 0x08;
const subscriptionIdentifierId = 0x0b;
const topicAliasId = 0x23;

/** Of a receiver. */
type Aliases = { find(topic: string): ForwardOptions["topicAlias"] };

/** Scratch: it holds one run at a time, from `plan` to `write`. */
export class RunForward {
  /** Of all frames, and of the largest or more. */
  sizeBytes = 0;
  frameBytesMax = 0;
  #count = 0;
  #version: MqttVersion = 4;
  #isAsItIs = false;
  #wallUs: number | undefined;
  /** Of the packet id that each frame gets. */
  #idBytes = 0;
  /** Properties that each frame gets. */
  #addedBytes = 0;
  /** By frame, where `#hasAliases`; 0: it keeps its topic. */
  readonly #aliases: number[] = [];
  #hasAliases = false;
  /** Of the frame at hand: where its parts begin, and lengths as it goes out. */
  #bodyStart = 0;
  #propertiesStart = 0;
  #payloadStart = 0;
  #propertiesLength = 0;
  #remaining = 0;
  #alias = 0;

  /** The first `count` frames, in the form of `version`. False where one would set an alias. */
  plan(
    run: FrameRun,
    count: number,
    version: MqttVersion,
    options: RunOptions,
    aliases?: Aliases,
  ): boolean {
    this.#count = count;
    this.#hasAliases = false;
    if (aliases !== undefined && !this.#findAliases(run, aliases)) return false;
    this.#version = version;
    this.#idBytes = 2 * options.qos;
    this.#addedBytes = 0;
    if (version === 5) {
      for (const id of options.subscriptionIds) this.#addedBytes += 1 + varintSize(id);
    }
    const addsNothing = this.#addedBytes === 0 && !this.#hasAliases;
    this.#isAsItIs = version === run.version && options.qos === run.qos && addsNothing;
    this.sizeBytes = this.#isAsItIs ? (run.starts[count] as number) - run.start : 0;
    this.frameBytesMax = this.#isAsItIs ? run.frameBytesMax : 0;
    if (this.#isAsItIs) return true;
    for (let index = 0; index < count; index++) {
      this.#locate(run, index);
      const frameBytes = 1 + varintSize(this.#remaining) + this.#remaining;
      this.sizeBytes += frameBytes;
      this.frameBytesMax = Math.max(this.frameBytesMax, frameBytes);
    }
    return true;
  }

  #findAliases({ bytes, starts, idOffsets }: FrameRun, aliases: Aliases): boolean {
    let [lastStart, lastEnd, alias] = [0, 0, 0];
    for (let index = 0; index < this.#count; index++) {
      const start = bodyStartOf(bytes, starts[index] as number) + 2;
      const end = idOffsets[index] as number;
      if (end - start !== lastEnd - lastStart || !isRepeated(bytes, lastStart, start, end)) {
        const use = aliases.find(bytes.toString("utf8", start, end));
        if (use?.sendTopic) return false;
        [lastStart, lastEnd, alias] = [start, end, use?.alias ?? 0];
        this.#hasAliases ||= alias > 0;
      }
      this.#aliases[index] = alias;
    }
    return true;
  }

  /** REQUIRES: what `plan` was given, room for `sizeBytes`, and `wallUs` where they expire. */
  write(run: FrameRun, options: RunOptions, target: Buffer, offset: number, wallUs?: number): void {
    this.#wallUs = wallUs;
    if (this.#isAsItIs) this.#writePatched(run, options, target, offset);
    else this.#writeRebuilt(run, options, target, offset);
  }

  #writePatched(run: FrameRun, options: RunOptions, target: Buffer, offset: number): void {
    const { starts, idOffsets, expiry } = run;
    const { packetIds, dup } = options;
    const count = this.#count;
    run.bytes.copy(target, offset, run.start, starts[count]);
    const shift = offset - run.start;
    for (let index = 0; expiry !== undefined && index < count; index++) {
      this.#patchExpiry(expiry, index, target, (starts[index] as number) + shift);
    }
    if (run.qos === 0) return;
    for (let index = 0; index < count; index++) {
      const at = (idOffsets[index] as number) + shift;
      const packetId = packetIds[index] as number;
      target[at] = packetId >>> 8;
      target[at + 1] = packetId & 0xff;
    }
    if (!dup) return;
    const first = firstByteOf(options);
    for (let index = 0; index < count; index++) target[(starts[index] as number) + shift] = first;
  }

  #writeRebuilt(run: FrameRun, options: RunOptions, target: Buffer, offset: number): void {
    const source = new ByteSource(run.bytes);
    const view = viewOf(target);
    const first = firstByteOf(options);
    let at = offset;
    const copy = (from: number, to: number): void => {
      source.copy(from, to, target, view, at);
      at += to - from;
    };
    for (let index = 0; index < this.#count; index++) {
      this.#locate(run, index);
      target[at] = first;
      at = putVarint(target, at + 1, this.#remaining);
      if (this.#alias === 0) copy(this.#bodyStart, run.idOffsets[index] as number);
      else at = target.writeUInt16BE(0, at);
      if (options.qos === 1) at = target.writeUInt16BE(options.packetIds[index] as number, at);
      if (this.#version === 5) {
        at = putVarint(target, at, this.#propertiesLength);
        const start = (run.starts[index] as number) + at - this.#propertiesStart;
        copy(this.#propertiesStart, this.#payloadStart);
        if (run.expiry !== undefined) this.#patchExpiry(run.expiry, index, target, start);
        if (this.#alias > 0) {
          target[at] = topicAliasId;
          at = target.writeUInt16BE(this.#alias, at + 1);
        }
        for (const id of options.subscriptionIds) {
          target[at] = subscriptionIdentifierId;
          at = putVarint(target, at + 1, id);
        }
      }
      copy(this.#payloadStart, run.starts[index + 1] as number);
    }
  }

  /** `start`: where the frame would begin, had all of it moved as its properties have. */
  #patchExpiry(
    { timesUs, offsets }: RunExpiry,
    index: number,
    target: Buffer,
    start: number,
  ): void {
    assert(this.#wallUs !== undefined, "a run that expires is sent at a time");
    const remainingS = remainingExpiryS(timesUs[index] as number, this.#wallUs);
    target.writeUInt32BE(remainingS, start + (offsets[index] as number));
  }

  #locate({ bytes, starts, idOffsets, qos, version }: FrameRun, index: number): void {
    this.#bodyStart = bodyStartOf(bytes, starts[index] as number);
    this.#alias = this.#hasAliases ? (this.#aliases[index] as number) : 0;
    const topicEnd = idOffsets[index] as number;
    const headBytes = (this.#alias === 0 ? topicEnd - this.#bodyStart : 2) + this.#idBytes;
    let at = qos === 0 ? topicEnd : topicEnd + 2;
    let ownBytes = 0;
    for (let shift = 0, more = version === 5; more; shift += 7) {
      const byte = bytes[at++] as number;
      ownBytes |= (byte & 0x7f) << shift;
      more = byte >= 0x80;
    }
    this.#propertiesStart = at;
    this.#payloadStart = at + ownBytes;
    const length = ownBytes + this.#addedBytes + (this.#alias === 0 ? 0 : aliasPropertyBytes);
    this.#propertiesLength = length;
    const propertiesBytes = this.#version === 5 ? varintSize(length) + length : 0;
    const payloadBytes = (starts[index + 1] as number) - this.#payloadStart;
    this.#remaining = headBytes + propertiesBytes + payloadBytes;
  }
}

function bodyStartOf(bytes: Buffer, start: number): number {
  let at = start + 1;
  while ((bytes[at] as number) >= 0x80) at++;
  return at + 1;
}

/** Whether what lies from `start` to `end` lies at `before` too. */
function isRepeated(bytes: Buffer, before: number, start: number, end: number): boolean {
  // From the end: topics of one publisher differ there.
  for (let at = end - 1; at >= start; at--) {
    if (bytes[at] !== bytes[before + at - start]) return false;
  }
  return true;
}

function firstByteOf({ qos, dup }: RunOptions): number {
  return publishFirst | (qos << 1) | (dup ? dupFlag : 0);
}
