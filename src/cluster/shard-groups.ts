// The Raft groups of shards that come and go with their databases
// (docs/decisions/098-databases-on-a-cluster.md).

import type { CodedError } from "../base/index.ts";
import type { RaftHost } from "../raft/index.ts";
import type { CatalogueReplicas } from "../store/index.ts";
import { versionOf } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import type { Forwarder } from "./forwarder.ts";
import type { RaftLogs } from "./raft-logs.ts";
import type { RosterClient } from "./roster-client.ts";
import { rosterGroup } from "./roster-machine.ts";

export type ShardGroupsParts = {
  readonly host: RaftHost;
  readonly logs: RaftLogs;
  readonly roster: RosterClient;
  readonly forwarder: Forwarder;
};

const metaGroup = 1;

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

  /** Those of `meta`: a majority of them is there, or the database is not made. */
  voters(): readonly number[] {
    const { host, roster } = this.#parts;
    const voters = host.group(metaGroup)?.status().configuration.voters ?? [];
    const present = voters.filter((node) => roster.roster.sites.get(node)?.state !== "left");
    return present.length > 0 ? present : [roster.group.node];
  }

  expect(shards: readonly number[], voters: readonly number[]): void {
    for (const shard of shards) this.#parts.logs.expect(shard, voters);
  }

  isDropped(shard: number): boolean {
    return this.#parts.host.isDropped(shard);
  }

  async drop(isGone: (shard: number) => boolean): Promise<void> {
    const { host, logs, forwarder } = this.#parts;
    this.#isGone = isGone;
    const gone = host.storedGroups().filter((group) => this.isGone(group));
    for (const shard of gone) {
      forwarder.leave(shard);
      logs.forget(shard);
    }
    await Promise.all(gone.map((group) => host.dropGroup(group)));
  }
}
