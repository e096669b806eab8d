// A run that is not stored, and stands behind something of its client that is being written: one step
// of the queue (publish-queue.ts) for all its messages, which are acked and fanned out in their turn.
// Where a failure before it may take them along, each becomes a step of its own.

import { type AckToken, PublishRun } from "../mqtt/index.ts";
import { messageAt } from "./live-run.ts";
import { type Publish, partOf, type StepState } from "./publish-step.ts";

/** To copy a run costs what so many messages do by themselves. */
export const waitingRunCountMin = 4;

export class WaitingRun {
  readonly kind = "run";
  readonly frames: PublishRun;
  /** Of the first; those of the others follow. 0 at QoS 0. */
  readonly token: AckToken;
  /** Nothing of it is written. */
  readonly plan = undefined;
  /** `dropped`: its messages are steps before it, and it only leaves the line behind them. */
  state: StepState = "done";
  /** It has left the line. */
  isOver = false;
  readonly #publisher: string;

  /** Copies. */
  constructor(run: PublishRun, publisher: string, token: AckToken) {
    this.frames = PublishRun.startedWith(run, run.end - run.start, run.count);
    this.token = token;
    this.#publisher = publisher;
  }

  get count(): number {
    return this.state === "done" ? this.frames.count : 0;
  }

  get sizeBytes(): number {
    return this.state === "done" ? this.frames.end : 0;
  }

  tokenAt(index: number): AckToken {
    return this.token === 0 ? 0 : this.token + index;
  }

  /** Each message by itself. */
  steps(): Publish[] {
    const { frames } = this;
    return Array.from({ length: frames.count }, (_, index) => {
      const message = messageAt(frames, index, this.#publisher);
      return partOf({ token: this.tokenAt(index), message, plan: undefined, error: undefined });
    });
  }
}
