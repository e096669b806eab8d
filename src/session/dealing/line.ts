// The rounds of a dealer with the desk of one start of one node: one at a time, and what comes
// meanwhile makes the next. The first that fails ends the line, and another one begins with all.

import { type Clock, isCodedError, sleep } from "../../base/index.ts";
import type { Report, Round } from "../core/deal-words.ts";

export type LineParts = {
  readonly clock: Clock;
  /** Undefined: the desk refuses it. */
  readonly ask: (round: Round) => Promise<Report | undefined>;
  readonly next: (isFirst: boolean) => Round;
  readonly heard: (report: Report, isFirst: boolean) => void;
  readonly failed: (error: unknown) => void;
  readonly refused: () => void;
};

/** Between two rounds that only bring figures, or show a dealer with open deals that it is none. */
const idleMs = 2_000;
/** Pause where the way to the node is full. */
const busyMs = 20;

export class Line {
  /** The first report has come. */
  isOpen = false;
  readonly #parts: LineParts;
  #isWanted = false;
  #isRunning = false;
  #isClosed = false;
  #lastMs = 0;

  constructor(parts: LineParts) {
    this.#parts = parts;
    this.want();
  }

  /** A round begins after this call. */
  want(): void {
    this.#isWanted = true;
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#parts.clock.soon(() => {
      this.#run().catch((error: unknown) => {
        if (!this.#isClosed) this.#parts.failed(error);
      });
    });
  }

  look(): void {
    if (this.#parts.clock.elapsedMs() - this.#lastMs >= idleMs) this.want();
  }

  close(): void {
    this.#isClosed = true;
  }

  async #run(): Promise<void> {
    if (this.#isClosed) return;
    const { clock, next, heard, refused } = this.#parts;
    const isFirst = !this.isOpen;
    this.#isWanted = false;
    this.#lastMs = clock.elapsedMs();
    const report = await this.#ask(next(isFirst));
    if (this.#isClosed) return;
    if (report === undefined) return refused();
    this.isOpen = true;
    heard(report, isFirst);
    this.#isRunning = false;
    if (this.#isWanted) this.want();
  }

  async #ask(round: Round): Promise<Report | undefined> {
    while (!this.#isClosed) {
      try {
        return await this.#parts.ask(round);
      } catch (error) {
        // Nothing of it was sent.
        if (!isCodedError(error, "CLUSTER_PEER_BUSY")) throw error;
        await sleep(this.#parts.clock, busyMs);
      }
    }
    return undefined;
  }
}
