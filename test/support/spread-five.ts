// Five simulated store nodes whose shards of messages may be spread over three of them each.

import type { SimClock } from "../../src/base/index.ts";
import { type ClusterNode, isUnderWay, type RosterCommand } from "../../src/cluster/index.ts";
import type { AppendOutcome, AppendRequest } from "../../src/store/index.ts";
import { ClusterMachine, ClusterWorld } from "./cluster-machine.ts";
import { nodeOf, recoverAt } from "./cluster-three.ts";
import { append, appendRequest, Reader } from "./store-calls.ts";

const limitMs = 120_000;
const names = ["a", "b", "c", "d", "e"];

export class SpreadFive {
  readonly world: ClusterWorld;
  readonly clock: SimClock;
  readonly machines: ClusterMachine[];

  /** Logs are cut at each checkpoint, so that a shard that moves is copied. */
  constructor(seed: string, shards = 1) {
    this.world = new ClusterWorld(seed, names);
    this.world.keep = { keepMs: 0, keepBytesMax: 0 };
    this.clock = this.world.clock;
    this.machines = names.map((name) => new ClusterMachine(name, this.world));
    for (const machine of this.machines) machine.store = { shards };
  }

  get open(): ClusterNode[] {
    return this.machines.flatMap(({ node }) => node ?? []);
  }

  get any(): ClusterNode {
    return this.open[0]!;
  }

  /** The first of messages. */
  get shard(): number {
    return this.any.store.logShards[0]!;
  }

  async start(): Promise<this> {
    for (const each of this.machines) if (!each.isUp) each.start();
    await this.until(() => this.open.length === this.machines.length);
    await this.until(() =>
      this.open.every(({ roster }) => roster.roster.placements.has(this.shard)),
    );
    return this;
  }

  async spread(): Promise<this> {
    await this.order({ kind: "spread", count: 3, isSpread: true });
    await this.settle();
    return this;
  }

  async order(command: RosterCommand): Promise<void> {
    await this.complete(this.any.roster.change(command));
    await this.complete(Promise.all(this.open.map(({ roster }) => roster.catchUp())));
  }

  /** Until all moves have ended, and what was moved away is cleared. */
  async settle(): Promise<void> {
    const isStill = ({ roster, host, store, node }: ClusterNode): boolean =>
      !roster.roster.moves.some(isUnderWay) &&
      store.placedLogs.every(
        ({ number, log }) =>
          roster.roster.placements.get(number)?.includes(node) === true ||
          (log.shard.appliedIndex === 0 && host.group(number)?.lastIndex === 0),
      );
    await this.until(() => this.open.every(isStill));
  }

  /** Of those that run; the leader first. */
  holders(shard = this.shard): ClusterMachine[] {
    const placed = this.any.roster.roster.placements.get(shard) ?? [];
    const leads = ({ node }: ClusterMachine) => Number(node?.host.group(shard)?.role === "leader");
    return this.machines
      .filter(({ node }) => node !== undefined && placed.includes(node.node))
      .sort((one, other) => leads(other) - leads(one));
  }

  strangers(shard = this.shard): ClusterMachine[] {
    return this.machines.filter((each) => each.node && !this.holders(shard).includes(each));
  }

  append(at: ClusterMachine, value: string, over: Partial<AppendRequest> = {}) {
    const request = appendRequest("t/1", value, over);
    return this.complete<AppendOutcome>(append(nodeOf(at).store, request));
  }

  /** Stops it first. Resolves with the words that were typed. */
  recover(machine: ClusterMachine, shards?: number[]): Promise<string> {
    machine.end("kill");
    return recoverAt(machine, this.world, shards);
  }

  /** All that is read there, behind the barriers of all shards. */
  async values(machine: ClusterMachine): Promise<string[]> {
    const { store } = nodeOf(machine);
    await this.complete(Promise.all(store.logShards.map((shard) => store.barrier(shard))));
    const reader = new Reader(store, ["#"], new Map());
    await this.until(() => reader.subscriber.atTail);
    return reader.values;
  }

  complete<T>(work: Promise<T>): Promise<T> {
    return this.clock.complete(work, limitMs);
  }

  /** @throws what has ended a node meanwhile. */
  async until(isDone: () => boolean): Promise<void> {
    for (const endMs = this.clock.elapsedMs() + limitMs; !isDone();) {
      if (this.clock.elapsedMs() > endMs) throw new Error(`it does not come about:\n${this.state}`);
      await this.clock.advance(50);
      this.check();
    }
  }

  check(): void {
    const failed = this.machines.find((each) => each.isUp && each.failure !== undefined);
    if (failed !== undefined) throw failed.failure;
  }

  get state(): string {
    const groups = this.open.flatMap(({ node, host, roster }) =>
      host.status().map(({ group, role, state, configuration, lastIndex, applied }) => {
        const wanted = roster.roster.placements.get(group);
        const members = `${configuration.voters}+${configuration.learners} of ${wanted}`;
        return `group ${group} at ${node}: ${role} ${state} ${applied}/${lastIndex} ${members}`;
      }),
    );
    return [...groups.sort(), JSON.stringify(this.open[0]?.roster.roster.moves)].join("\n");
  }
}
