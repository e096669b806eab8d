// The clock of a member. Messages expire and generations are dropped by its wall time, for all replicas
// and for good: so a jump of it counts only when a majority has made it too
// (docs/decisions/111-clocks-that-jump.md).
//
// Keeps: while the system's wall clock is further than `offMsMax` from what was last agreed on,
// time goes on from where it was, at the monotonic rate. Before the first agreement it is the
// system's.

import type { Cancel, Clock, Logger } from "../base/index.ts";
import type { RosterClient } from "./roster-client.ts";

/** A jump that is not followed. */
export type ClockJump = { readonly aheadMs: number; readonly sinceMs: number };

type Peers = Pick<RosterClient, "group" | "heard">;

/** So much later is a jump of all followed. A look without a jump asks nobody. */
const lookMs = 1_000;

export class AgreedClock implements Clock {
  /** As of the last look, which is within two seconds. */
  jump: ClockJump | undefined;
  readonly #system: Clock;
  readonly #offUsMax: number;
  readonly #logger: Logger;
  /** Wall time when the monotonic clock was at zero, as last agreed on. */
  #originUs: number;
  /** The same, as last followed: small steps are in it. */
  #followedUs: number;
  #cancel: Cancel | undefined;
  #wasAgreed = false;
  #isClosed = false;

  constructor(system: Clock, offMsMax: number, logger: Logger) {
    this.#system = system;
    this.#offUsMax = offMsMax * 1_000;
    this.#logger = logger;
    this.#originUs = this.systemOriginUs;
    this.#followedUs = this.#originUs;
  }

  wallUs(): number {
    const wallUs = this.#system.wallUs();
    const elapsedUs = this.#system.elapsedMs() * 1_000;
    const isOff = this.#wasAgreed && Math.abs(wallUs - elapsedUs - this.#originUs) > this.#offUsMax;
    if (isOff) return Math.floor(this.#followedUs + elapsedUs);
    this.#followedUs = wallUs - elapsedUs;
    return wallUs;
  }

  elapsedMs(): number {
    return this.#system.elapsedMs();
  }

  schedule(delayMs: number, task: () => void): Cancel {
    return this.#system.schedule(delayMs, task);
  }

  soon(task: () => void): void {
    this.#system.soon(task);
  }

  extraPolls(): number {
    return this.#system.extraPolls?.() ?? 0;
  }

  /** Changes only when the system's wall clock is set. */
  get systemOriginUs(): number {
    return this.#system.wallUs() - this.#system.elapsedMs() * 1_000;
  }

  /** A majority has agreed, in a comparison that began at this origin. */
  agree(originUs: number): void {
    this.#originUs = originUs;
    this.#followedUs = originUs;
    this.#wasAgreed = true;
  }

  /** A comparison that began at this origin says nothing then. */
  hasJumpedSince(originUs: number): boolean {
    return Math.abs(this.systemOriginUs - originUs) > this.#offUsMax;
  }

  /** Asks them behind each jump, until they agree or it is taken back. */
  watch(peers: Peers, onError: (error: Error) => void): void {
    if (this.#isClosed) return;
    this.#cancel = this.schedule(lookMs, () => {
      this.#look(peers).then(() => this.watch(peers, onError), onError);
    });
  }

  close(): void {
    this.#isClosed = true;
    this.#cancel?.();
  }

  async #look(peers: Peers): Promise<void> {
    const originUs = this.systemOriginUs;
    const isShared = this.#jumpMs() !== 0 && (await this.#isShared(peers));
    if (isShared && !this.hasJumpedSince(originUs)) this.agree(originUs);
    const aheadMs = this.#jumpMs();
    if (aheadMs !== 0 && this.jump === undefined)
      this.#logger.error("cluster.clock_off", { aheadMs });
    if (aheadMs === 0 && this.jump !== undefined) this.#logger.info("cluster.clock_agreed", {});
    const sinceMs = this.jump?.sinceMs ?? Math.floor(this.wallUs() / 1_000);
    this.jump = aheadMs === 0 ? undefined : { aheadMs, sinceMs };
  }

  /** 0 where the system's clock is followed. */
  #jumpMs(): number {
    if (!this.hasJumpedSince(this.#originUs)) return 0;
    return Math.round((this.systemOriginUs - this.#originUs) / 1_000);
  }

  async #isShared(peers: Peers): Promise<boolean> {
    const near = (await peers.heard()).filter(
      ({ aheadMs }) => Math.abs(aheadMs) * 1_000 <= this.#offUsMax,
    );
    const agreeing = [peers.group.node, ...near.map(({ node }) => node)];
    const { voters } = peers.group.status().configuration;
    return 2 * voters.filter((voter) => agreeing.includes(voter)).length > voters.length;
  }
}
