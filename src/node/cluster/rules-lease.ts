// How a change of users or rules comes to hold at every member (docs/decisions/185-lease-on-rules.md).
//
// They are rows of `meta`, and messages are in other shards: a member may apply those first. So it
// trusts its rules only for a while from a moment at which they were the latest, and whoever changes
// them waits until each other member has the change, or has had time to lose that trust.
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
import type { Alarm, MapShard } from "../../store/index.ts";
import type { SecurityMembers } from "../security/security.ts";

export type RulesLeaseParts = {
  readonly meta: Pick<MapShard, "barrier">;
  readonly channel: Pick<NodeChannel, "node" | "peers" | "ask" | "handle">;
  /** All that may serve clients, by a roster that has what was committed before the call. */
  readonly members: () => Promise<readonly number[]>;
  /** As `StoredRules.revision`. */
  readonly revision: () => Promise<number | undefined>;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Stored rules are asked here: else there is nothing to renew. */
  readonly usesRules: boolean;
};

/** Answered behind a barrier, with the revision of the rules in digits. */
const catchUpWord = "security.catch-up";
const nothing = new Uint8Array();
/** Deliveries go on through an election, which takes 2 to 4 s. */
export const leaseMs = 5_000;
/** A lease as the fastest clock may measure that of the slowest. */
const outlastedMs = 1.1 * leaseMs;
/** What the longest election leaves of a lease. */
const renewMs = 1_000;
/** Pause at a start where no majority has answered. */
const retryMs = 100;

export class RulesLease implements SecurityMembers {
  readonly #parts: RulesLeaseParts;
  /** The rules in force were the latest then, or later. */
  #latestMs = Number.NEGATIVE_INFINITY;
  #cancel: Cancel | undefined;
  /** By the wall clock, once a renewal has found it so. */
  #lapsedMs: number | undefined;

  constructor(parts: RulesLeaseParts) {
    this.#parts = parts;
    parts.channel.handle(catchUpWord, async () => {
      await this.#catchUp();
      return Buffer.from(String((await parts.revision()) ?? ""));
    });
  }

  get isValid(): boolean {
    return this.#parts.clock.elapsedMs() < this.#latestMs + leaseMs;
  }

  /** Who was locked out anywhere before does not get in here. Without a majority nobody gets in. */
  async begin(): Promise<void> {
    for (;;) {
      try {
        await this.#catchUp();
        break;
      } catch (error) {
        if (!isCodedError(error) || error.kind !== "retry") throw error;
      }
      await sleep(this.#parts.clock, retryMs);
    }
    if (this.#parts.usesRules) this.#cancel = this.#parts.clock.schedule(0, this.#renew);
  }

  alarms(): readonly Alarm[] {
    const sinceMs = this.#lapsedMs;
    if (sinceMs === undefined) return [];
    const message = "the rules here may not be the latest: stored messages wait for their readers";
    const help =
      "This node reaches no leader of `meta` (`flagstone cluster status`), or cannot apply a change: " +
      "see its disk. Meanwhile `flagstone clients evacuate` sends its clients to the others.";
    const name = "rules_unconfirmed";
    return [{ name, subject: "cluster", severity: "critical", sinceMs, message, help }];
  }

  close(): void {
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

  /** Attempts overlap. Those that fail show as a lapse. */
  readonly #renew = (): void => {
    const { clock, channel, logger } = this.#parts;
    if (this.isValid) {
      if (this.#lapsedMs !== undefined) logger.info("cluster.rules_confirmed");
      this.#lapsedMs = undefined;
    } else if (this.#lapsedMs === undefined) {
      logger.warn("cluster.rules_unconfirmed");
      this.#lapsedMs = Math.floor(clock.wallUs() / 1_000);
    }
    const isLate = clock.elapsedMs() - this.#latestMs > 1.5 * renewMs;
    const witnesses = isLate ? channel.peers() : [];
    void Promise.allSettled([this.#catchUp(), ...witnesses.map((node) => this.#compare(node))]);
    this.#cancel = clock.schedule(renewMs, this.#renew);
  };

  async #catchUp(): Promise<void> {
    const sinceMs = this.#parts.clock.elapsedMs();
    await this.#parts.meta.barrier();
    this.#extend(sinceMs);
  }

  /** A member whose disk is full or slow cannot catch up, and mostly has the latest all the same. */
  async #compare(node: number): Promise<void> {
    const sinceMs = this.#parts.clock.elapsedMs();
    const latest = Buffer.from(await this.#ask(node)).toString();
    const own = await this.#parts.revision();
    if (own !== undefined && String(own) === latest) this.#extend(sinceMs);
  }

  /** An earlier attempt may end behind a later one. */
  #extend(sinceMs: number): void {
    this.#latestMs = Math.max(this.#latestMs, sinceMs);
  }

  #ask(node: number): Promise<Uint8Array> {
    return this.#parts.channel.ask(node, catchUpWord, nothing, outlastedMs);
  }
}
