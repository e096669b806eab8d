// A run of plain publishes on its way to those who are connected: as the session room sees it, and
// one by one for targets that take no runs. Scratch of a publish path: valid during one call.

import { assert } from "../base/index.ts";
import type { PublishRun } from "../mqtt/index.ts";
import type { MessageRun, RunMessage } from "../session/index.ts";
import type { Ttv } from "../store/index.ts";
import type { LiveMatch } from "./live-subscriptions.ts";

export class LiveRun implements MessageRun {
  readonly kind = "live";
  publisher = "";
  #frames: PublishRun | undefined;
  /** Commit time of the first, where they are stored; those of the others follow. */
  #firstUs: number | undefined;
  /** Found when the first target asks. */
  #frameBytesMin: number | undefined;
  /** Made when the first target asks for one. */
  readonly #messages: Array<Ttv | undefined> = [];

  /** Nothing of `frames` is kept. `firstUs`: they are stored, from this time on. */
  deliver(
    matches: readonly LiveMatch[],
    frames: PublishRun,
    publisher: string,
    firstUs?: number,
  ): void {
    assert(frames.qos < 2, "messages at QoS 2 are delivered one by one");
    this.#frames = frames;
    this.#firstUs = firstUs;
    this.#frameBytesMin = undefined;
    this.publisher = publisher;
    this.#messages.length = 0;
    for (const { target, subscriptions } of matches) {
      let index = target.deliverRun?.(this, subscriptions) ?? 0;
      for (; index < frames.count; index++)
        target.deliver(this.message(index), subscriptions, this.isStored);
    }
    this.#frames = undefined;
    this.#messages.length = 0;
  }

  /** REQUIRES: within `deliver`. */
  get frames(): PublishRun {
    return this.#frames as PublishRun;
  }

  get qos(): 0 | 1 {
    return this.frames.qos as 0 | 1;
  }

  get count(): number {
    return this.frames.count;
  }

  get retain(): false {
    return false;
  }

  get isStored(): boolean {
    return this.#firstUs !== undefined;
  }

  get frameBytesMin(): number {
    if (this.#frameBytesMin !== undefined) return this.#frameBytesMin;
    let bytesMin = Number.POSITIVE_INFINITY;
    for (let index = 0; index < this.count; index++) {
      bytesMin = Math.min(bytesMin, this.frameStart(index + 1) - this.frameStart(index));
    }
    this.#frameBytesMin = bytesMin;
    return bytesMin;
  }

  frameStart(index: number): number {
    return this.frames.starts[index] as number;
  }

  /** In pieces no larger than a slab of Node's pool: a message that stays keeps its piece alive. */
  keepAll(): void {
    const { count } = this;
    for (let index = this.#messages.length; index < count;) {
      const start = this.frameStart(index);
      let to = index + 1;
      while (to < count && this.frameStart(to + 1) - start <= Buffer.poolSize) to++;
      const piece = Buffer.from(this.frames.bytes.subarray(start, this.frameStart(to)));
      for (; index < to; index++) {
        const frame = piece.subarray(
          this.frameStart(index) - start,
          this.frameStart(index + 1) - start,
        );
        const message = this.#make(index, frame);
        message.kept = message;
      }
    }
  }

  message(index: number): Ttv {
    return this.#messages[index] ?? this.#make(index);
  }

  #make(index: number, frame?: Buffer): RunMessage {
    const timeUs = this.#firstUs === undefined ? 0 : this.#firstUs + index;
    const message = messageAt(this.frames, index, this.publisher, timeUs, frame);
    this.#messages[index] = message;
    return message;
  }
}

/** Its frame is a view, valid as long as the run. */
export function messageAt(
  frames: PublishRun,
  index: number,
  publisher: string,
  timeUs = 0,
  frame = frames.frame(index),
): RunMessage {
  return {
    topic: frames.topicAt(index).text,
    timeUs,
    publisher,
    form: frames.version === 5 ? "v5" : "v4",
    qos: frames.qos,
    retain: false,
    expiryUs: frames.expiry?.timesUs[index] ?? 0,
    expiryOffset: frames.expiry?.offsets[index] ?? 0,
    frame,
    copyCount: 0,
    kept: undefined,
  };
}
