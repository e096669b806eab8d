// Frames that lie back to back, as the sender of a connection takes several at once: those of a run
// that has just been received, or stored ones.

import type { MqttVersion, Qos } from "./packets.ts";
import { runFramesMax } from "./publish-run.ts";
import { createRunExpiry, type RunExpiry } from "./run-expiry.ts";

/** Frames of PUBLISHes of one QoS, without DUP and RETAIN. Valid during the call. */
export interface FrameRun {
  readonly bytes: Buffer;
  /** Of the first frame. */
  readonly start: number;
  readonly version: MqttVersion;
  readonly qos: Qos;
  /** Bytes of the largest frame, or more. */
  readonly frameBytesMax: number;
  /** By frame, and the end of the last one. */
  readonly starts: Uint32Array;
  /** By frame: behind its topic, where its packet id is above QoS 0. */
  readonly idOffsets: Uint32Array;
  readonly expiry: RunExpiry | undefined;
}

/** Frames back to back, of which all expire or none. */
type Stored = {
  readonly frames: Buffer;
  readonly qos: Qos;
  frameStart(index: number): number;
  /** 0: never. */
  expiryUs(index: number): number;
  expiryOffset(index: number): number;
};

/** How a run goes to one receiver. */
export type RunOptions = {
  /** That of the run, or less. */
  readonly qos: 0 | 1;
  /** By frame, at QoS 1. */
  readonly packetIds: Uint16Array;
  /** Never at QoS 0. */
  readonly dup: boolean;
  /** Of the subscriptions that match; MQTT 5 only. */
  readonly subscriptionIds: readonly number[];
};

const publishFirst = 0x30;
const nothing = Buffer.alloc(0);

/** Scratch: it holds one run at a time. */
export class StoredRun implements FrameRun {
  bytes: Buffer = nothing;
  version: MqttVersion = 4;
  qos: Qos = 1;
  frameBytesMax = 0;
  readonly starts = new Uint32Array(runFramesMax + 1);
  readonly idOffsets = new Uint32Array(runFramesMax);
  expiry: RunExpiry | undefined;

  /** Of its first frame. */
  static firstTopicByte(run: Stored): number {
    let at = run.frameStart(0) + 1;
    while ((run.frames[at] as number) >= 0x80) at++;
    return run.frames[at + 3] as number;
  }

  get start(): number {
    return this.starts[0] as number;
  }

  /**
   * Takes the first `count` frames of a stored run, canonical ones of its QoS. False where one of them
   * does not go out as it is, but for packet id and expiry. REQUIRES: at most `runFramesMax`.
   */
  fill(run: Stored, count: number, version: MqttVersion): boolean {
    const { starts, idOffsets } = this;
    const bytes = run.frames;
    const first = publishFirst | (run.qos << 1);
    let largest = 0;
    let start = run.frameStart(0);
    for (let index = 0; index < count; index++) {
      const end = run.frameStart(index + 1);
      if (bytes[start] !== first) return false;
      let at = start + 1;
      while ((bytes[at] as number) >= 0x80) at++;
      starts[index] = start;
      idOffsets[index] = at + 3 + (((bytes[at + 1] as number) << 8) | (bytes[at + 2] as number));
      if (end - start > largest) largest = end - start;
      start = end;
    }
    starts[count] = start;
    this.bytes = bytes;
    this.version = version;
    this.qos = run.qos;
    this.frameBytesMax = largest;
    this.expiry = undefined;
    return run.expiryUs(0) === 0 || (version === 5 && this.#fillExpiry(run, count));
  }

  /** False where a frame has no place for it. */
  #fillExpiry(run: Stored, count: number): boolean {
    const expiry = createRunExpiry();
    for (let index = 0; index < count; index++) {
      expiry.timesUs.push(run.expiryUs(index));
      expiry.offsets.push(run.expiryOffset(index));
    }
    this.expiry = expiry;
    return !expiry.offsets.includes(0);
  }
}
