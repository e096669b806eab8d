// Shards of messages at a node that has no vote in them: it reads them from those that have, and gives
// back the room of a replica that was moved away (docs/decisions/105-placement.md).
//
// Keeps: a replica is cleared only on the word of a leader that has committed a configuration without
// it, and only where it holds nothing later than that word; or where its epoch has ended.

import { type Clock, isCodedError, type Logger, toError } from "../base/index.ts";
import type { GroupStatus, NodeId, RaftHost } from "../raft/index.ts";
import type { LocalStore, Whereabouts } from "../store/index.ts";
import type { Board } from "./board.ts";
import { isSpare } from "./core/placement.ts";
import type { RaftLogs } from "./raft-logs.ts";
import { ReplicaAsks } from "./replica-asks.ts";
import type { RosterMachine } from "./roster-machine.ts";

export type SpreadParts = {
  readonly node: NodeId;
  readonly host: RaftHost;
  readonly board: Board;
  readonly logs: RaftLogs;
  readonly machine: RosterMachine;
  readonly clock: Clock;
  readonly logger: Logger;
};

/** The first words of all leaders have come by then; a shard without one holds up no start. */
const firstReachMsMax = 2_000;

export class Spread implements Whereabouts {
  readonly #parts: SpreadParts;
  readonly #asks: ReplicaAsks;
  #store: LocalStore | undefined;
  #clearing: Promise<void> | undefined;

  constructor(parts: SpreadParts) {
    this.#parts = parts;
    const { logs, machine } = parts;
    this.#asks = new ReplicaAsks({
      ...parts,
      counters: logs.counters,
      placed: (shard) => machine.roster.placements.get(shard) ?? [],
      send: (shard, to, bytes) => logs.send(shard, to, bytes),
      answer: (shard, question) => this.#placed(shard)?.answer(question),
    });
    logs.elsewhere = {
      leaderOf: (shard) => parts.board.leaderOf(shard),
      read: (shard) => (this.isElsewhere(shard) ? this.#placed(shard)?.reach() : undefined),
      receive: (shard, from, bytes) => this.#asks.receive(shard, from, bytes),
    };
  }

  isElsewhere(shard: number): boolean {
    return this.#parts.board.isElsewhere(shard);
  }

  ask(shard: number, question: Uint8Array): Promise<Uint8Array> {
    return this.#asks.ask(shard, question);
  }

  isLog(shard: number): boolean {
    return this.#store?.logShards.includes(shard) === true;
  }

  /** Once, before its shards of messages are opened. */
  attach(store: LocalStore): void {
    this.#store = store;
  }

  /** With the store started. Resolves when it knows how far the shards are that it does not hold. */
  async begin(): Promise<void> {
    const { board, clock } = this.#parts;
    board.onTick = () => this.#tick();
    const away = this.#store?.placedLogs.filter(({ number }) => this.isElsewhere(number)) ?? [];
    if (away.length === 0) return;
    await new Promise<void>((resolve) => {
      clock.schedule(firstReachMsMax, resolve);
      // One that is not reached is told by the node's readiness.
      const reached = away.map((placed) =>
        placed.log.shard.barrier()?.then(() => placed.refresh()),
      );
      void Promise.allSettled(reached).then(() => resolve());
    });
  }

  async close(): Promise<void> {
    this.#parts.board.onTick = undefined;
    this.#asks.close();
    await this.#clearing;
  }

  #placed(shard: number) {
    return this.#store?.placedLogs.find(({ number }) => number === shard);
  }

  #tick(): void {
    this.#asks.tick();
    for (const placed of this.#store?.placedLogs ?? []) {
      placed.tick();
      const own = this.#parts.host.group(placed.number)?.status();
      if (own === undefined || this.#clearing !== undefined) continue;
      const { shard, generations } = placed.log;
      const epoch = this.#epochToClearFor(own, shard.appliedIndex > 0 || generations.hasStaged);
      if (epoch === undefined) continue;
      this.#clearing = this.#clear(placed.number, epoch).finally(() => {
        this.#clearing = undefined;
      });
    }
  }

  /** Undefined where it stays. */
  #epochToClearFor(own: GroupStatus, hasState: boolean): number | undefined {
    const { board, machine } = this.#parts;
    const word = board.wordOf(own.group);
    if (word === undefined || word.leader === 0 || own.state === "failed") return undefined;
    if (word.epoch > own.epoch) return board.isLasting(own.group) ? word.epoch : undefined;
    const wanted = machine.roster.placements.get(own.group) ?? [own.id];
    const isEmpty = !hasState && own.lastIndex === 0;
    return !isEmpty && isSpare(own, word, wanted) ? own.epoch : undefined;
  }

  async #clear(shard: number, epoch: number): Promise<void> {
    const { logs, logger } = this.#parts;
    try {
      if (await logs.clear(shard, epoch)) logger.info("cluster.replica_cleared", { shard, epoch });
    } catch (error) {
      // Its shard has heard of it, and ends the node unless that is on its way down.
      if (isCodedError(error) && error.kind === "closed") return;
      // The drop takes the replica away.
      if (isCodedError(error, "STORE_DATABASE_DROPPED")) return;
      logger.error("cluster.replica_not_cleared", { shard, reason: toError(error).message });
    }
  }
}
