// How a change of users or rules comes to hold at every member (docs/decisions/185-lease-on-rules.md).
//
// They are rows of `meta`, and messages are in other shards: a member may apply those first. So it
// trusts its rules only for a while from the beginning of a barrier of `meta`, and whoever changes them
// waits until each other member has the change, or has had time to lose that trust.
// Keeps: while `isValid`, every change of rules that was acknowledged anywhere is in force here.
// Rests on clocks whose rates differ by less than a tenth, and that run while a process is stopped.

import {
  type Cancel,
  type Clock,
  isCodedError,
  type Logger,
  settlesWithin,
  sleep,
} from "../../base/index.ts";
import type { NodeChannel } from "../../cluster/index.ts";
import type { MapShard } from "../../store/index.ts";
import type { SecurityMembers } from "../security/security.ts";

export type RulesLeaseParts = {
  readonly meta: Pick<MapShard, "barrier">;
  readonly channel: Pick<NodeChannel, "node" | "peers" | "ask" | "handle">;
  /** All that may serve clients, by a roster that has what was committed before the call. */
  readonly members: () => Promise<readonly number[]>;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Stored rules are asked here: else there is nothing to renew. */
  readonly usesRules: boolean;
};

const catchUpWord = "security.catch-up";
const nothing = new Uint8Array();
/** Outlasts an election, so that one stops no deliveries. */
export const leaseMs = 5_000;
const outlastedMs = 1.1 * leaseMs;
const [renewMs, retryMs] = [1_000, 100];

export class RulesLease implements SecurityMembers {
  readonly #parts: RulesLeaseParts;
  #untilMs = Number.NEGATIVE_INFINITY;
  #isClosed = false;
  #cancel: Cancel | undefined;
  #hadLapsed = false;

  constructor(parts: RulesLeaseParts) {
    this.#parts = parts;
    parts.channel.handle(catchUpWord, () => this.#renew().then(() => nothing));
  }

  get isValid(): boolean {
    return this.#parts.clock.elapsedMs() < this.#untilMs;
  }

  /** Who was locked out anywhere before does not get in here. Without a majority nobody gets in. */
  async begin(): Promise<void> {
    for (;;) {
      try {
        await this.#renew();
        break;
      } catch (error) {
        if (!isCodedError(error) || error.kind !== "retry") throw error;
      }
      await sleep(this.#parts.clock, retryMs);
    }
    if (this.#parts.usesRules) this.#plan();
  }

  close(): void {
    this.#isClosed = true;
    this.#cancel?.();
  }

  async usersChanged(): Promise<void> {
    const { channel } = this.#parts;
    await Promise.allSettled(channel.peers().map((node) => this.#ask(node)));
  }

  async rulesChanged(): Promise<void> {
    const { clock, channel, members } = this.#parts;
    const others = members().then((all) => all.filter((node) => node !== channel.node));
    const answers = others.then((nodes) => Promise.all(nodes.map((node) => this.#ask(node))));
    // Why one did not answer makes no difference: its lease has to run out.
    const confirmed = new Promise((resolve) => answers.then(resolve, () => undefined));
    await settlesWithin(clock, outlastedMs, confirmed);
  }

  #ask(node: number): Promise<unknown> {
    return this.#parts.channel.ask(node, catchUpWord, nothing, outlastedMs);
  }

  async #renew(): Promise<void> {
    const sinceMs = this.#parts.clock.elapsedMs();
    await this.#parts.meta.barrier();
    this.#untilMs = Math.max(this.#untilMs, sinceMs + leaseMs);
  }

  #plan(): void {
    if (this.#isClosed) return;
    const { clock } = this.#parts;
    const dueMs = this.#untilMs - leaseMs + renewMs;
    this.#cancel = clock.schedule(Math.max(retryMs, dueMs - clock.elapsedMs()), () => {
      this.#renew().then(
        () => this.#tried(undefined),
        (error: unknown) => this.#tried(error),
      );
    });
  }

  #tried(error: unknown): void {
    if (this.#isClosed) return;
    const { logger } = this.#parts;
    const hasLapsed = !this.isValid;
    if (hasLapsed && !this.#hadLapsed) logger.warn("cluster.rules_unconfirmed", { error });
    if (this.#hadLapsed && !hasLapsed) logger.info("cluster.rules_confirmed");
    this.#hadLapsed = hasLapsed;
    this.#plan();
  }
}
