// A run that is not stored, and stands behind something of its client that is being written, or waits
// to hear that no other node has a subscriber for it: one step of the queue (publish-queue.ts) for all
// its messages, which are acked and fanned out in their turn.
// Where it is wanted after all, or a failure may take them along, each becomes a step of its own.

import { type AckToken, PublishRun } from "../mqtt/index.ts";
import { messageAt } from "./live-run.ts";
import { undecided } from "./publish-plan.ts";
import { type Publish, partOf, type StepState, type Unkept } from "./publish-step.ts";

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
  state: StepState;
  /** Those steps. */
  parts: readonly Publish[] = [];
  /** While it is `deciding`: by message, as `Publish.follows`; one for all where it has one topic. */
  follows: ReadonlyArray<Unkept | undefined> = [];
  /** It has left the line. */
  isOver = false;
  readonly #publisher: string;

  /** Copies. */
  constructor(run: PublishRun, publisher: string, token: AckToken, state: "done" | "deciding") {
    this.state = state;
    this.frames = PublishRun.startedWith(run, run.end - run.start, run.count);
    this.token = token;
    this.#publisher = publisher;
  }

  get count(): number {
    return this.state === "dropped" ? 0 : this.frames.count;
  }

  get sizeBytes(): number {
    return this.state === "dropped" ? 0 : this.frames.end;
  }

  tokenAt(index: number): AckToken {
    return this.token === 0 ? 0 : this.token + index;
  }

  /** Each message by itself, in the state of the run. */
  steps(): Publish[] {
    const { frames } = this;
    return Array.from({ length: frames.count }, (_, index) => {
      const message = messageAt(frames, index, this.#publisher);
      const step = partOf({
        token: this.tokenAt(index),
        message,
        plan: undefined,
        error: undefined,
      });
      if (this.state !== "deciding") return step;
      const follows = this.follows[frames.isMixed ? index : 0];
      return { ...step, plan: undecided, state: this.state, follows };
    });
  }
}
