// The steps that stand in a publish queue by themselves.

import type { CodedError } from "../base/index.ts";
import type { AckToken, ReasonCode } from "../mqtt/index.ts";
import { runAppendsMax } from "../store/index.ts";
import type { Message, PublishPlan } from "./publish-plan.ts";

/**
 * `open`: more may come into it. `held`: not yet given to the store. `deciding`: what is to be written
 * is not known yet. `behind`: to be written once what came before is decided. `failed`: may be tried
 * again; of a batch: some of it has failed so, of the rest nothing is known yet. `refused`, `dropped`:
 * not.
 */
export type StepState =
  "open" | "held" | "deciding" | "behind" | "writing" | "done" | "failed" | "refused" | "dropped";

/** PUBRELs that follow each other in one read, as many as the store takes as one. */
export class Release {
  readonly kind = "release";
  /** Of the first; those of the others follow. */
  readonly token: AckToken;
  readonly packetIds: number[] = [];
  readonly sizeBytes = 0;
  state: StepState = "writing";
  /**
   * A publish under one of its ids may yet go to the store, for the first time or again. Behind the
   * release it would take its id for good, and a repeat be a new message: this waits until it is first.
   */
  isEarly = false;
  /** What each PUBCOMP says; undefined: success, all of them. */
  reasonCodes: readonly ReasonCode[] | undefined;
  error: CodedError | undefined;

  constructor(token: AckToken) {
    this.token = token;
  }

  get count(): number {
    return this.packetIds.length;
  }

  /** Not behind a publish that waits for a hook: its ack stands between. */
  admits(token: AckToken): boolean {
    return token === this.token + this.count && this.count < runAppendsMax;
  }
}

/** A message, or a run of them, that may have to be fanned out before a later one is stored. */
export type Unkept = Pick<Publish, "plan" | "isOver">;

export type Publish = {
  readonly kind: "publish";
  /** 0: nobody is told what becomes of it, as of a client's QoS 0. */
  readonly token: AckToken;
  readonly packetId: number;
  readonly count: 1;
  readonly sizeBytes: number;
  readonly message: Message;
  plan: PublishPlan | undefined;
  /** Only `append` of the plan is left to be written. */
  isDecided: boolean;
  state: StepState;
  isRepeat: boolean;
  /** The last one of its topic and QoS that was in the line when it came, and not surely stored. */
  follows: Unkept | undefined;
  /** It has left the line. */
  isOver: boolean;
  error: CodedError | undefined;
};

/** `open`, or `done` where nothing has to be written. */
export function createPublish(
  message: Message,
  plan: PublishPlan | undefined,
  token: AckToken,
  packetId: number,
): Publish {
  return {
    kind: "publish",
    token,
    packetId,
    count: 1,
    sizeBytes: message.frame.length,
    message,
    plan,
    isDecided: false,
    state: plan === undefined ? "done" : "open",
    isRepeat: false,
    follows: undefined,
    isOver: false,
    error: undefined,
  };
}

/** One message of a batch or run that falls apart: `done`, or `open` with what the store said. */
export function partOf(
  { token, message, plan, error }: Pick<Publish, "token" | "message" | "plan" | "error">,
  packetId = 0,
): Publish {
  const step = createPublish(message, plan, token, packetId);
  step.state = error === undefined ? "done" : "open";
  step.error = error;
  return step;
}

/** The message goes into the log, as far as is known now. */
export function isKept({ plan }: Unkept): boolean {
  return plan?.append?.keep === true;
}

/** Something of it goes to the store. */
export function writes({ plan }: Publish): boolean {
  return plan?.retained !== undefined || plan?.append !== undefined;
}
