// PUBLISHes that name their topic by an alias, written out as they would have come without one: so
// they can be read as runs (publish-run.ts).
//
// Nothing is decided here, and no alias is set. A frame that sets one, or is anything else, ends the
// row: it is read by `PublishReader` in its turn.

import { ByteSource, viewOf } from "../../base/index.ts";
import type { DecodeContext } from "./decode-context.ts";
import { aliasPropertyBytes, locateAlias } from "./publish-properties.ts";
import { plainQosOf, runFramesMax } from "./publish-run.ts";
import { putVarint, varintSize } from "./writer.ts";

/** As much as one read may bring without aliases. */
const scratchBytes = 64 * 1024;
/** No run takes a frame whose length has three bytes. */
const remainingMax = 0x3fff;

export type AliasedTopics = { topicOf(alias: number): string | undefined };

type RowLimits = {
  /** Of each frame, in either form. */
  readonly frameBytesMax: number;
  /** Of all, written out. */
  readonly sizeBytesMax: number;
};

/** Scratch: it holds one row at a time. */
export class AliasedFrames {
  readonly #bytes = Buffer.allocUnsafeSlow(scratchBytes);
  readonly #view = viewOf(this.#bytes);
  /** By frame, and the end of the last one: here, and where they came from. */
  readonly #starts = new Uint32Array(runFramesMax + 1);
  readonly #sourceStarts = new Uint32Array(runFramesMax + 1);
  #count = 0;

  /**
   * The frames from `offset` on that have its first byte, no topic, and an alias of `topics`; empty
   * where there is none. REQUIRES: MQTT 5, and `isPlainPublish` at `offset`.
   */
  expand(
    bytes: Buffer,
    offset: number,
    { frameBytesMax, sizeBytesMax }: RowLimits,
    context: DecodeContext,
    topics: AliasedTopics,
  ): Buffer {
    const [source, target, view] = [new ByteSource(bytes), this.#bytes, this.#view];
    const first = bytes[offset] as number;
    const idBytes = plainQosOf(first) === 0 ? 0 : 2;
    let [from, to, count] = [offset, 0, 0];
    let [topic, topicBytes, topicAt] = ["", 0, 0];
    for (; count < runFramesMax && bytes[from] === first; count++) {
      const remaining = shortVarintAt(bytes, from + 1);
      const body = from + 1 + varintSize(remaining);
      const [idAt, end] = [body + 2, body + remaining];
      if (remaining <= 2 + idBytes || end > bytes.length) break;
      if (bytes[body] !== 0 || bytes[body + 1] !== 0) break;
      const aliasAt = locateAlias(bytes, idAt + idBytes, end, context);
      const named = aliasAt === 0 ? undefined : topics.topicOf(bytes.readUInt16BE(aliasAt + 1));
      if (named === undefined) break;
      if (named !== topic) [topic, topicBytes, topicAt] = [named, Buffer.byteLength(named), 0];
      const length = shortVarintAt(bytes, idAt + idBytes);
      const propertiesAt = idAt + idBytes + varintSize(length);
      const keptLength = length - aliasPropertyBytes;
      const headBytes = 2 + topicBytes + idBytes + varintSize(keptLength);
      const grown = headBytes + end - propertiesAt - aliasPropertyBytes;
      const frameBytes = 1 + varintSize(grown) + grown;
      if (grown > remainingMax || to + frameBytes > Math.min(scratchBytes, sizeBytesMax)) break;
      if (Math.max(frameBytes, end - from) > frameBytesMax) break;

      this.#starts[count] = to;
      this.#sourceStarts[count] = from;
      target[to] = first;
      to = target.writeUInt16BE(topicBytes, putVarint(target, to + 1, grown));
      if (topicAt === 0) target.write(topic, to);
      else target.copyWithin(to, topicAt, topicAt + topicBytes);
      topicAt = to;
      source.copy(idAt, idAt + idBytes, target, view, to + topicBytes);
      to = putVarint(target, to + topicBytes + idBytes, keptLength);
      source.copy(propertiesAt, aliasAt, target, view, to);
      to += aliasAt - propertiesAt;
      source.copy(aliasAt + aliasPropertyBytes, end, target, view, to);
      to += end - aliasAt - aliasPropertyBytes;
      from = end;
    }
    this.#starts[count] = to;
    this.#sourceStarts[count] = from;
    this.#count = count;
    return target.subarray(0, to);
  }

  /** Where the frame that begins at `start` came from; behind the last one, where that ended. */
  sourceOf(start: number): number {
    let [low, high] = [0, this.#count];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#starts[middle] as number) < start) low = middle + 1;
      else high = middle;
    }
    return this.#sourceStarts[low] as number;
  }
}

/** One of one or two bytes; 0 where it is longer, cut off, or has two where one would do. */
function shortVarintAt(bytes: Buffer, at: number): number {
  const low = bytes[at] ?? 0;
  if (low < 0x80) return low;
  const high = bytes[at + 1] ?? 0;
  return high === 0 || high >= 0x80 ? 0 : (low & 0x7f) | (high << 7);
}
