// Runs: consecutive plain PUBLISH frames of one topic, or of topics that go the same way, located
// together and handed on without an object for each.
//
// Plain is: no DUP, no RETAIN, a topic in full, no alias; an expiry where the first has one, and only
// there. Whatever else a frame is, also a faulty one, ends the run before it: it is read by
// `PublishReader`, which knows every rule. So a run holds only frames that this would have taken.
//
// A run and the bytes it speaks of are valid during the call that hands it out: there is one scratch
// run for each `RunReader`.

import type { Clock } from "../../base/index.ts";
import { HitRate } from "../../topic/index.ts";
import type { DecodeContext } from "./decode-context.ts";
import type { MqttVersion, Qos } from "./packets.ts";
import { readTopicName, type StoredFrame } from "./publish-frame.ts";
import { locateExpiry } from "./publish-properties.ts";
import {
  createRunExpiry,
  expiryTimeUs,
  joinExpiry,
  type RunExpiry,
  sliceExpiry,
} from "./run-expiry.ts";
import {
  type Guesses,
  guessesMax,
  type KnownTopic,
  passingTopic,
  TopicTable,
} from "./topic-table.ts";

/** Frames in one run; a read of 64 KiB rarely holds more. */
export const runFramesMax = 1024;

const plainQos0 = 0x30;
const plainQos1 = 0x32;
const plainQos2 = 0x34;
const pubackFirst = 0x40;
const ackBytes = 4;
const nothing = Buffer.alloc(0);
/** Fewer known topics stay in the processor's cache. */
const guessedTopicsMin = 1024;
/** Guesses for each frame that a run has: it may end at the next, and the next run guesses again. */
const guessesPerFrame = 8;

export class PublishRun {
  bytes: Buffer = nothing;
  /** Of the first frame, and behind the last: frames lie back to back. */
  start = 0;
  end = 0;
  count = 0;
  qos: Qos = 0;
  version: MqttVersion = 4;
  /** Of the first frame. */
  topic: KnownTopic;
  /** Some frames have another. */
  isMixed = false;
  /** By frame. */
  readonly topics: KnownTopic[] = [];
  /** Bytes of the largest frame. */
  frameBytesMax = 0;
  /** By frame; `starts[count]` is `end`. */
  readonly starts: Uint32Array;
  /** Behind the topic: of the packet id above QoS 0. */
  readonly idOffsets: Uint32Array;
  /** 0 at QoS 0. */
  readonly packetIds: Uint16Array;
  expiry: RunExpiry | undefined;

  constructor(topic: KnownTopic, countMax = runFramesMax) {
    this.topic = topic;
    this.starts = new Uint32Array(countMax + 1);
    this.idOffsets = new Uint32Array(countMax);
    this.packetIds = new Uint16Array(countMax);
  }

  /** A copy that outlasts the call, in memory of its own of that size. REQUIRES: `first` fits. */
  static startedWith(first: PublishRun, sizeBytes: number, countMax = runFramesMax): PublishRun {
    const run = new PublishRun(first.topic, countMax);
    run.bytes = Buffer.allocUnsafeSlow(sizeBytes);
    run.qos = first.qos;
    run.version = first.version;
    run.append(first);
    return run;
  }

  /** Copies. REQUIRES: it is of `startedWith`, and has room; they are `isAlike`. */
  append(next: PublishRun): void {
    const shift = this.end - next.start;
    this.end += next.bytes.copy(this.bytes, this.end, next.start, next.end);
    for (let index = 0; index < next.count; index++, this.count++) {
      this.topics[this.count] = next.topicAt(index);
      this.idOffsets[this.count] = (next.idOffsets[index] as number) + shift;
      this.packetIds[this.count] = next.packetIds[index] as number;
      this.starts[this.count + 1] = (next.starts[index + 1] as number) + shift;
    }
    if (next.expiry !== undefined) this.expiry = joinExpiry(this.expiry, next.expiry);
    this.isMixed ||= next.isMixed || next.topic !== this.topic;
    this.frameBytesMax = Math.max(this.frameBytesMax, next.frameBytesMax);
  }

  /** Keeps the first ones; `isMixed` and `frameBytesMax` may then say too much. */
  cut(count: number): void {
    this.count = count;
    this.end = this.starts[count] as number;
    this.expiry &&= sliceExpiry(this.expiry, 0, count);
  }

  /** Whether the two could be one. */
  isAlike({ qos, version, expiry }: PublishRun): boolean {
    if (qos !== this.qos || version !== this.version) return false;
    return (expiry === undefined) === (this.expiry === undefined);
  }

  topicAt(index: number): KnownTopic {
    return this.topics[index] as KnownTopic;
  }

  bodyStart(index: number): number {
    return (this.idOffsets[index] as number) - this.topicAt(index).bytes.length - 2;
  }

  /** A view, valid as long as the run. */
  frame(index: number): Buffer {
    return this.bytes.subarray(this.starts[index], this.starts[index + 1]);
  }

  stored(index: number): StoredFrame {
    const expiryOffset = this.expiry?.offsets[index] ?? 0;
    return { bytes: this.frame(index), version: this.version, expiryOffset };
  }
}

/** Packet ids of consecutive PUBACKs that say nothing but success. */
export class PubackRun {
  count = 0;
  end = 0;
  readonly packetIds = new Uint16Array(runFramesMax);

  /** Reads as many as there are at `offset`; `count` 0 where the next packet is another one. */
  read(bytes: Buffer, offset: number): void {
    const { packetIds } = this;
    let count = 0;
    let at = offset;
    while (count < runFramesMax && at + ackBytes <= bytes.length) {
      if (bytes[at] !== pubackFirst || bytes[at + 1] !== 2) break;
      const packetId = ((bytes[at + 2] as number) << 8) | (bytes[at + 3] as number);
      if (packetId === 0) break;
      packetIds[count++] = packetId;
      at += ackBytes;
    }
    this.count = count;
    this.end = at;
  }
}

export function isPlainPublish(firstByte: number): boolean {
  return firstByte === plainQos0 || firstByte === plainQos1 || firstByte === plainQos2;
}

/** REQUIRES: `isPlainPublish`. */
export function plainQosOf(firstByte: number): Qos {
  return ((firstByte - plainQos0) >>> 1) as Qos;
}

export interface RunWays {
  /** The same object for topics for which all is decided alike; undefined: it goes with no other. */
  wayOf?(topic: KnownTopic, qos: Qos): object | undefined;
}

/** Reads runs, for all connections of an owner: topics are known by their bytes to all of them. */
export class RunReader {
  readonly #topics: TopicTable;
  readonly #hits = new HitRate();
  readonly #clock: Pick<Clock, "wallUs"> | undefined;
  #run: PublishRun | undefined;
  /** Start and end of the topics that are guessed. */
  readonly #bounds = new Uint32Array(2 * guessesMax);
  /** Of the frames of the run from `#guessedFrom` on, and before `#guessedTo`. */
  #guesses: Guesses = [];
  #guessedFrom = 0;
  #guessedTo = 0;
  /** Read with the first frame of a run that expires. */
  #cameUs = 0;

  /** Without a clock what expires is not plain. */
  constructor(clock?: Pick<Clock, "wallUs">, topics = new TopicTable()) {
    this.#clock = clock;
    this.#topics = topics;
  }

  /**
   * The run that begins at `offset`, where a plain first byte stands; undefined where its first frame
   * is not plain, not whole, or larger than `sizeBytesMax`. `last`: a topic to be tried first.
   */
  read(
    bytes: Buffer,
    offset: number,
    sizeBytesMax: number,
    context: DecodeContext,
    last: KnownTopic | undefined,
  ): PublishRun | undefined {
    const topic = this.#topicAt(bytes, offset, context, last);
    if (topic === undefined) return undefined;
    let run = this.#run;
    if (run === undefined) {
      run = new PublishRun(topic);
      this.#run = run;
    }
    run.bytes = bytes;
    run.start = offset;
    run.topic = topic;
    run.version = context.version;
    run.qos = plainQosOf(bytes[offset] as number);
    run.end = offset;
    run.count = 0;
    run.frameBytesMax = 0;
    run.isMixed = false;
    run.expiry = undefined;
    this.#collect(run, topic, sizeBytesMax, context);
    return run.count === 0 ? undefined : run;
  }

  /** Lets the run that was just read go on over other topics, as long as they go its way. */
  extend(run: PublishRun, sizeBytesMax: number, context: DecodeContext, ways: RunWays): void {
    const { bytes, qos } = run;
    let way: object | undefined;
    this.#guessedTo = 0;
    while (run.end < bytes.length && bytes[run.end] === bytes[run.start]) {
      const { count } = run;
      if (count >= this.#guessedTo && this.#isWorthGuessing(run)) this.#guessAhead(run);
      const guess = count < this.#guessedTo ? this.#guesses[count - this.#guessedFrom] : undefined;
      const topic = this.#topicAt(bytes, run.end, context, guess);
      if (topic === undefined) return;
      if (topic === guess) this.#hits.hit();
      way ??= ways.wayOf?.(run.topic, qos);
      if (way === undefined || ways.wayOf?.(topic, qos) !== way) return;
      this.#collect(run, topic, sizeBytesMax, context);
      if (run.count === count) return;
      run.isMixed = true;
    }
  }

  /** Its topics change with each frame, among many that are known. */
  #isWorthGuessing({ isMixed, topics, count }: PublishRun): boolean {
    if (!isMixed || topics[count - 1] === topics[count - 2]) return false;
    return this.#topics.size >= guessedTopicsMin && this.#hits.pays;
  }

  /** Of what follows the run, which is not checked: whatever it is, a guess is compared with it. */
  #guessAhead({ bytes, start, end, count }: PublishRun): void {
    const countMax = Math.min(guessesMax, guessesPerFrame * count);
    let guessed = 0;
    for (let at = end; guessed < countMax && at + 5 <= bytes.length; guessed++) {
      let body = at + 2;
      let remaining = bytes[at + 1] as number;
      if (remaining >= 0x80) remaining = (remaining & 0x7f) | ((bytes[body++] as number) << 7);
      const topicEnd = body + 2 + (((bytes[body] as number) << 8) | (bytes[body + 1] as number));
      if (bytes[at] !== bytes[start] || topicEnd > Math.min(bytes.length, body + remaining)) break;
      this.#bounds[2 * guessed] = body + 2;
      this.#bounds[2 * guessed + 1] = topicEnd;
      at = body + remaining;
    }
    this.#guesses = this.#topics.guess(bytes, this.#bounds, guessed);
    this.#guessedFrom = count;
    this.#guessedTo = count + guessed;
  }

  /** The topic of the frame, if it is one that may stand there. */
  #topicAt(
    bytes: Buffer,
    offset: number,
    context: DecodeContext,
    last: KnownTopic | undefined,
  ): KnownTopic | undefined {
    if (offset + 5 > bytes.length) return undefined;
    const bodyStart = offset + ((bytes[offset + 1] as number) < 0x80 ? 2 : 3);
    // A longer length: no run takes that frame, and its topic does not begin here.
    if ((bytes[bodyStart - 1] as number) >= 0x80) return undefined;
    const length = ((bytes[bodyStart] as number) << 8) | (bytes[bodyStart + 1] as number);
    const start = bodyStart + 2;
    const end = start + length;
    if (length === 0 || end > bytes.length) return undefined;
    if (last?.equals(bytes, start, end)) return last;
    try {
      if (this.#hits.asks()) return this.#known(bytes, start, end, context);
      return passingTopic(readTopicName(bytes, start, end, context), bytes, start, end);
    } catch {
      // `PublishReader` finds the same fault, and tells it.
      return undefined;
    }
  }

  #known(bytes: Buffer, start: number, end: number, context: DecodeContext): KnownTopic {
    const known = this.#topics.find(bytes, start, end);
    if (known !== undefined) {
      this.#hits.hit();
      return known;
    }
    this.#hits.missed();
    return this.#topics.add(readTopicName(bytes, start, end, context), bytes, start, end);
  }

  /** Adds the frames of `topic` that follow the run. REQUIRES: the next frame has that topic. */
  #collect(run: PublishRun, topic: KnownTopic, sizeBytesMax: number, context: DecodeContext): void {
    const { bytes, starts, idOffsets, packetIds, topics } = run;
    const limit = bytes.length;
    const first = bytes[run.start];
    const topicLength = topic.bytes.length;
    const idBytes = run.qos === 0 ? 0 : 2;
    const fixedBytes = 2 + topicLength + idBytes + (run.version === 5 ? 1 : 0);
    let count = run.count;
    let largest = run.frameBytesMax;
    let at = run.end;
    while (count < runFramesMax && at + 3 <= limit && bytes[at] === first) {
      let body = at + 2;
      let remaining = bytes[at + 1] as number;
      if (remaining >= 0x80) {
        const high = bytes[at + 2] as number;
        // Three bytes of length, or two where one would do.
        if (high >= 0x80 || high === 0) break;
        remaining = (remaining & 0x7f) | (high << 7);
        body++;
      }
      const end = body + remaining;
      if (end > limit || end - at > sizeBytesMax || remaining < fixedBytes) break;
      if ((((bytes[body] as number) << 8) | (bytes[body + 1] as number)) !== topicLength) break;
      const idAt = body + 2 + topicLength;
      if (count > run.count && !topic.equals(bytes, body + 2, idAt)) break;
      const packetId =
        idBytes === 0 ? 0 : ((bytes[idAt] as number) << 8) | (bytes[idAt + 1] as number);
      if (idBytes > 0 && packetId === 0) break;
      const hasProperties = run.version === 5 && bytes[idAt + idBytes] !== 0;
      const expiryAt = hasProperties ? locateExpiry(bytes, idAt + idBytes, end, context) : 0;
      if (expiryAt === undefined) break;
      if (expiryAt === 0 ? run.expiry !== undefined : !this.#noteExpiry(run, at, expiryAt)) break;
      packetIds[count] = packetId;
      starts[count] = at;
      idOffsets[count] = idAt;
      topics[count] = topic;
      if (end - at > largest) largest = end - at;
      count++;
      at = end;
    }
    starts[count] = at;
    run.count = count;
    run.end = at;
    run.frameBytesMax = largest;
  }

  /** False: the frame at `start` is not of this run. */
  #noteExpiry(run: PublishRun, start: number, expiryAt: number): boolean {
    if (run.expiry === undefined) {
      if (start > run.start || this.#clock === undefined) return false;
      run.expiry = createRunExpiry();
      this.#cameUs = this.#clock.wallUs();
    }
    run.expiry.timesUs.push(expiryTimeUs(run.bytes.readUInt32BE(expiryAt), this.#cameUs));
    run.expiry.offsets.push(expiryAt - start);
    return true;
  }
}
