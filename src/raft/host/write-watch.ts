// Whether a node writes well enough to lead a group. One whose flush hangs, or whose log has no
// space, keeps its clients waiting while another member may do better.
//
// Keeps: a leader that hangs for two elections steps down; one that has no space for an election
// hands over, and so does the next, until leadership meets a member that has; an election gets
// the more time the longer this node's vote in it took to write. Where writes usually take longer
// than an election, their time counts in its place.

import type { Logger } from "../../base/index.ts";
import type { WriteAheadLog } from "../../log/index.ts";
import type { Raft } from "../core/raft.ts";
import { type NodeId, noNode } from "../core/types.ts";
import type { HostCounters } from "./counters.ts";
import type { Flights } from "./flights.ts";
import type { HostSettings, StateMachine } from "./ports.ts";
import type { WritePace } from "./write-pace.ts";

export type WatchHost = {
  readonly log: WriteAheadLog;
  readonly settings: HostSettings;
  readonly counters: HostCounters;
  readonly logger: Logger;
  readonly writePace: WritePace;
  /** Time that passes only while the process runs: writes are timed by it. */
  readonly awakeMs: () => number;
};

/** The longest wait for the votes of others, in elections: four syncs that just do not hang. */
const votesElectionsMax = 4;

export class WriteWatch {
  readonly #place: { readonly group: number; readonly node: NodeId };
  readonly #host: WatchHost;
  readonly #raft: Raft;
  readonly #flights: Flights;
  /** Ticks for which this leader's log has had no space. */
  #fullTicks = 0;
  /** Ticks for which the votes of others are still waited for. */
  #votesTicks = 0;

  constructor(
    place: { readonly group: number; readonly node: NodeId },
    host: WatchHost,
    parts: { readonly raft: Raft; readonly flights: Flights },
  ) {
    this.#place = place;
    this.#host = host;
    this.#raft = parts.raft;
    this.#flights = parts.flights;
  }

  /** Whether the oldest write has been under way for longer than so many elections. */
  hangsFor(elections: number): boolean {
    return this.#hangsMs() > elections * this.#patienceMs();
  }

  /**
   * A tick has passed. True while a vote of this node is written, and for twice as long behind it:
   * another's may wait for a write before its own. On slow disks each election would else void the
   * one before.
   */
  tickVotes(): boolean {
    if (this.#flights.holdsVote) {
      const ticksMax = Math.ceil(
        (votesElectionsMax * this.#patienceMs()) / this.#host.settings.tickMs,
      );
      this.#votesTicks = Math.min(this.#votesTicks + 2, ticksMax);
      return true;
    }
    if (this.#raft.leader !== noNode) this.#votesTicks = 0;
    if (this.#votesTicks === 0) return false;
    this.#votesTicks--;
    return true;
  }

  /** REQUIRES: this node leads. */
  stepDownIfHung(): void {
    if (!this.hangsFor(2)) return;
    const { counters, logger } = this.#host;
    counters.flushesHung++;
    const hangsMs = Math.round(this.#hangsMs());
    logger.warn("raft.flush_hangs", { group: this.#place.group, hangsMs });
    this.#raft.stepDown();
  }

  /** REQUIRES: this node leads, and a tick has passed. */
  yieldWithoutSpace({ lacksSpace }: Pick<StateMachine, "lacksSpace">): void {
    const { log, settings, counters, logger } = this.#host;
    this.#fullTicks = log.full || lacksSpace ? this.#fullTicks + 1 : 0;
    if (this.#fullTicks < settings.raft.electionTicks) return;
    const heir = this.#nextVoter();
    if (heir === undefined || !this.#raft.transfer(heir).accepted) return;
    this.#fullTicks = 0;
    counters.fullLeadersYielded++;
    logger.warn("raft.full_leader_yields", { ...this.#place, to: heir });
  }

  /** The voter behind us, in a circle, among those that answer. */
  #nextVoter(): NodeId | undefined {
    const { peers, configuration } = this.#raft.status();
    const answering = new Set(peers.filter(({ active }) => active).map(({ node }) => node));
    const nodes = configuration.voters.filter((node) => answering.has(node));
    return nodes.find((node) => node > this.#place.node) ?? nodes[0];
  }

  #patienceMs(): number {
    const { settings, writePace } = this.#host;
    return Math.max(settings.raft.electionTicks * settings.tickMs, writePace.allowedMs);
  }

  #hangsMs(): number {
    return this.#flights.hangsMs(this.#host.awakeMs());
  }
}
