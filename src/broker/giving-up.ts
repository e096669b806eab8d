// What becomes of the publishes that wait behind one that has come to nothing (publish-queue.ts says
// when). What is in the log, or on its way there, is not touched; nobody sends QoS 0 again, so that is
// still delivered where it can be.

import type { CodedError } from "../base/index.ts";
import type { PublishEffects } from "./publish-effects.ts";
import { givenUp } from "./publish-plan.ts";
import { isKept, type Publish } from "./publish-step.ts";
import { isWaiting, type Step, type StepLine } from "./step-line.ts";

export class GivingUp {
  readonly #line: StepLine;
  readonly #effects: PublishEffects;

  constructor(line: StepLine, effects: PublishEffects) {
    this.#line = line;
    this.#effects = effects;
  }

  /** Of a client that is gone. */
  drop(steps: readonly Step[]): void {
    for (const step of steps.filter(isWaiting)) {
      if (step.token !== 0 || step.state === "held") {
        this.#effects.abandoned(step);
        this.#line.move(step, "dropped");
      } else if (step.state !== "done") {
        this.#leaveUnstored(step);
      }
    }
  }

  /**
   * With one that has waited in vain. The client may have left unnoticed, and send that one again to
   * another node, behind which those that came after it shall be.
   */
  refuse(steps: readonly Step[], error: CodedError | undefined): void {
    const line = this.#line;
    if (line.behind + line.deciding + line.held === 0) return;
    for (const step of steps) {
      if (!isWaiting(step) || step.state === "done") continue;
      step.error = error;
      line.move(step, "refused");
      if (step.token === 0) this.#leaveUnstored(step);
    }
  }

  #leaveUnstored(step: Publish): void {
    this.#effects.unstored();
    step.plan = isKept(step) ? givenUp : undefined;
    this.#line.move(step, "done");
  }
}
