// The Raft groups of shards that come and go with their databases
// (docs/decisions/098-databases-on-a-cluster.md).

import { assertPresent, type Clock, type CodedError, sleep } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { RaftHost } from "../raft/index.ts";
import type { CatalogueReplicas, Origin } from "../store/index.ts";
import type { Board } from "./board.ts";
import { versionOf } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import type { Forwarder } from "./forwarder.ts";
import { metaGroup, type RaftLogs } from "./raft-logs.ts";
import type { RosterClient } from "./roster-client.ts";
import { rosterGroup } from "./roster-machine.ts";

export type ShardGroupsParts = {
  readonly host: RaftHost;
  readonly log: WriteAheadLog;
  readonly logs: RaftLogs;
  readonly roster: RosterClient;
  readonly forwarder: Forwarder;
  readonly board: Board;
  readonly clock: Clock;
};

/** Longer than an election and a change of members. */
const leavingMsMax = 15_000;
const leavingLookMs = 50;

export class ShardGroups implements CatalogueReplicas {
  readonly #parts: ShardGroupsParts;
  #isGone: (shard: number) => boolean = () => false;

  constructor(parts: ShardGroupsParts) {
    this.#parts = parts;
  }

  /** Its database was dropped, whether this node ever had it or not. */
  isGone(group: number): boolean {
    return group !== rosterGroup && this.#isGone(group);
  }

  async refusal(): Promise<CodedError | undefined> {
    const { roster: client } = this.#parts;
    const needed = versionOf.changingDatabases;
    if (client.roster.version < needed) await client.catchUp();
    const { version } = client.roster;
    const what = "databases are changed";
    return version < needed ? clusterErrors.versionLow({ what, needed, version }) : undefined;
  }

  /**
   * The voters of `meta`: a majority of them is there, or the database is not made. One that is on
   * its way out may never hear of it: that is left out, as soon as the others are enough.
   * @throws CLUSTER_VOTER_LEAVING, CLUSTER_ROSTER_UNREACHED.
   */
  async origin(): Promise<Origin> {
    const { host, roster, clock } = this.#parts;
    await roster.catchUp();
    const stateOf = (node: number) => roster.roster.sites.get(node)?.state;
    const endMs = clock.elapsedMs() + leavingMsMax;
    for (;;) {
      const { configuration, epoch } = assertPresent(host.group(metaGroup), "it is open").status();
      const present = configuration.voters.filter((node) => stateOf(node) !== "left");
      const all = present.length > 0 ? present : [roster.group.node];
      const voters = all.filter((each) => stateOf(each) !== "evacuating");
      const node = all.find((each) => !voters.includes(each));
      if (node === undefined || (await this.#areEnough(voters))) {
        return epoch === 1 ? { voters } : { voters, epoch };
      }
      if (clock.elapsedMs() >= endMs) throw clusterErrors.voterLeaving({ node });
      await sleep(clock, leavingLookMs);
    }
  }

  async #areEnough(voters: readonly number[]): Promise<boolean> {
    const { roster } = this.#parts;
    if (voters.length < roster.roster.replicas) return false;
    const answering = await roster.answering();
    return 2 * voters.filter((node) => answering.includes(node)).length > voters.length;
  }

  expect(shards: readonly number[], origin: Origin): void {
    for (const shard of shards) this.#parts.logs.expect(shard, origin);
  }

  isDropped(shard: number): boolean {
    return this.#parts.host.isDropped(shard);
  }

  async drop(isGone: (shard: number) => boolean): Promise<void> {
    const { host, log, logs, forwarder, board } = this.#parts;
    this.#isGone = isGone;
    // Its group is closed meanwhile, and would be opened again.
    if (logs.clearing !== undefined) await logs.clearing;
    const gone = host.storedGroups().filter((group) => this.isGone(group));
    for (const shard of gone) {
      forwarder.leave(shard);
      logs.forget(shard);
      board.forget(shard);
    }
    await Promise.all(gone.map((group) => host.dropGroup(group)));
    // Those that were dropped before the directory became a member have no group.
    for (const shard of log.shards()) if (this.isGone(shard)) log.forget(shard);
  }
}
