// What most bytes of a busy client are: plain PUBLISHes and PUBACKs, taken many at a time, and the
// bare acks of QoS 2, before they are decoded one by one. It decides nothing: what the owner does not
// want as a run, and what is not plain, goes the way of every packet.

import { rememberedTopicMax } from "../../topic/index.ts";
import { AliasedFrames, type AliasedTopics } from "../codec/aliased-frames.ts";
import type { DecodeContext } from "../codec/decode-context.ts";
import { packetTypes, type Qos } from "../codec/packets.ts";
import type { InboundPublish } from "../codec/publish-frame.ts";
import {
  isPlainPublish,
  PubackRun,
  type PublishRun,
  plainQosOf,
  type RunReader,
} from "../codec/publish-run.ts";
import { type ReasonCode, reason } from "../codec/reasons.ts";
import type { KnownTopic } from "../codec/topic-table.ts";
import { ackFirst } from "./packet-sender.ts";
import type { ServerEvents } from "./server-types.ts";

export interface PlainOwner {
  readonly context: DecodeContext;
  /** Whether runs of this QoS may be acked at once, as far as the connection's own rules go. */
  mayTakeRun(qos: Qos): boolean;
  /** Whole packets have come. */
  heard(): void;
  /** PUBCOMP is owed from now on. */
  onPubrel(packetId: number, reasonCode: ReasonCode): void;
  /** One packet as if by itself; false ends the chunk. */
  onFrame(bytes: Buffer, start: number, bodyStart: number, end: number): boolean;
}

const puback = 0x40;
const ackBytes = 4;
/** Shared by all connections: a run lives as long as a call. */
const pubacks = new PubackRun();
/** Likewise. It is taken out while it is in use, over several calls of the owner. */
let spareFrames: AliasedFrames | undefined;

export class PlainPackets {
  readonly #reader: RunReader;
  readonly #events: ServerEvents;
  readonly #owner: PlainOwner;
  #last: KnownTopic | undefined;
  #isInRun = false;

  constructor(reader: RunReader, events: ServerEvents, owner: PlainOwner) {
    this.#reader = reader;
    this.#events = events;
    this.#owner = owner;
  }

  /** Returns as `FrameSink.onMany` does: `offset` when the next packet is not one of these. */
  take(bytes: Buffer, offset: number, sizeBytesMax: number, aliases?: AliasedTopics): number {
    const first = bytes[offset] as number;
    if (first === puback) return this.#takeAcks(bytes, offset);
    if (isPlainPublish(first)) {
      if (!this.#takesRuns(first)) return offset;
      if (aliases === undefined || !lacksTopic(bytes, offset)) {
        return this.#takeRun(bytes, offset, sizeBytesMax);
      }
      return this.#takeAliased(bytes, offset, sizeBytesMax, aliases);
    }
    const { pubrec, pubrel, pubcomp } = ackFirst;
    const isOfQos2 = first === pubrec || first === pubrel || first === pubcomp;
    return isOfQos2 ? this.#takeQos2Ack(bytes, offset) : offset;
  }

  /** Of one that comes by itself: those of a run have been admitted together. */
  admit(publish: InboundPublish): boolean {
    return this.#isInRun || this.#events.admission?.admit(publish) !== false;
  }

  /** The same of a packet that is no PUBLISH. No ack waits: one of a run could not be left. */
  admitOther(type: number, sizeBytes: number): boolean {
    const { admission } = this.#events;
    if (admission === undefined) return true;
    if (type === packetTypes.subscribe) return admission.admitFilters("subscribe", sizeBytes);
    if (type === packetTypes.unsubscribe) return admission.admitFilters("unsubscribe", sizeBytes);
    return (type >= packetTypes.puback && type <= packetTypes.pubcomp) || admission.admitOther();
  }

  /** One that says nothing but success is not decoded. */
  #takeQos2Ack(bytes: Buffer, offset: number): number {
    const end = offset + ackBytes;
    if (end > bytes.length || bytes[offset + 1] !== 2) return offset;
    const packetId = ((bytes[offset + 2] as number) << 8) | (bytes[offset + 3] as number);
    if (packetId === 0) return offset;
    this.#owner.heard();
    const first = bytes[offset];
    if (first === ackFirst.pubrec) this.#events.onPubrec(packetId, reason.success);
    else if (first === ackFirst.pubrel) this.#owner.onPubrel(packetId, reason.success);
    else this.#events.onPubcomp(packetId, reason.success);
    // PUBREL is a part of publishing, and may be as dear.
    return first === ackFirst.pubrel && this.#events.wantsBreak?.() === true ? -end : end;
  }

  #takeAcks(bytes: Buffer, offset: number): number {
    if (this.#events.onPubacks === undefined) return offset;
    pubacks.read(bytes, offset);
    if (pubacks.count === 0) return offset;
    this.#owner.heard();
    // Read before the call: within it another connection may read acks of its own.
    const { end } = pubacks;
    if (this.#events.onPubacks(pubacks.packetIds, pubacks.count)) return end;
    for (let at = offset; at < end; at += ackBytes) {
      if (!this.#owner.onFrame(bytes, at, at + 2, at + ackBytes)) return -(at + ackBytes);
    }
    return end;
  }

  #takesRuns(firstByte: number): boolean {
    const qos = plainQosOf(firstByte);
    if (this.#events.onPublishRun === undefined || !this.#owner.mayTakeRun(qos)) return false;
    return this.#events.takesRuns?.(qos) !== false;
  }

  /** As many runs as they are with their topics in full. */
  #takeAliased(bytes: Buffer, offset: number, sizeBytesMax: number, topics: AliasedTopics): number {
    const frames = spareFrames ?? new AliasedFrames();
    spareFrames = undefined;
    const { admission } = this.#events;
    const roomBytes = admission?.aliasRoomBytes ?? Number.POSITIVE_INFINITY;
    const limits = { frameBytesMax: sizeBytesMax, sizeBytesMax: roomBytes };
    const expanded = frames.expand(bytes, offset, limits, this.#owner.context, topics);
    let [at, sourceAt, goesOn] = [0, offset, true];
    while (goesOn && at < expanded.length) {
      if (at > 0 && !this.#takesRuns(expanded[at] as number)) break;
      const behind = this.#takeRun(expanded, at, sizeBytesMax);
      if (behind === at) break;
      const end = Math.abs(behind);
      const sourceEnd = frames.sourceOf(end);
      admission?.spendAliased(Math.max(0, end - at - (sourceEnd - sourceAt)));
      goesOn = behind > 0 && this.#events.wantsBreak?.() !== true;
      [at, sourceAt] = [end, sourceEnd];
    }
    spareFrames = frames;
    return goesOn ? sourceAt : -sourceAt;
  }

  #takeRun(bytes: Buffer, offset: number, sizeBytesMax: number): number {
    const events = this.#events;
    const run = this.#reader.read(bytes, offset, sizeBytesMax, this.#owner.context, this.#last);
    if (run === undefined) return offset;
    this.#reader.extend(run, sizeBytesMax, this.#owner.context, events);
    const count = events.admission?.admitRun(run) ?? run.count;
    if (count === 0) return offset;
    if (count < run.count) run.cut(count);
    const last = run.topicAt(run.count - 1);
    this.#last = last.text.length > rememberedTopicMax ? undefined : last;
    this.#owner.heard();
    const { end } = run;
    if (events.onPublishRun?.(run)) return events.wantsBreak?.() === true ? -end : end;
    this.#isInRun = true;
    const behind = this.#eachOf(run);
    this.#isInRun = false;
    return behind;
  }

  #eachOf(run: PublishRun): number {
    const { bytes, count, starts } = run;
    for (let index = 0; index < count; index++) {
      const start = starts[index] as number;
      const end = starts[index + 1] as number;
      if (!this.#owner.onFrame(bytes, start, run.bodyStart(index), end)) return -end;
    }
    return run.end;
  }
}

function lacksTopic(bytes: Buffer, offset: number): boolean {
  const bodyStart = offset + ((bytes[offset + 1] as number) < 0x80 ? 2 : 3);
  return bytes[bodyStart] === 0 && bytes[bodyStart + 1] === 0;
}
