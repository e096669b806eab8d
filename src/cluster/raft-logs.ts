// The logs of all replicated shards of a node: each is the machine of the group that has its number.

import { assertPresent, type Clock, type Logger } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import type { Group, RaftHost, StateMachine } from "../raft/index.ts";
import {
  type FetchBlock,
  type Origin,
  type ShardLog,
  type ShardLogs,
  storeErrors,
} from "../store/index.ts";
import { Copies } from "./copies.ts";
import { isAskNote } from "./core/board-codec.ts";
import type { KeepSettings } from "./core/kept-log.ts";
import { type ClusterCounters, createClusterCounters } from "./counters.ts";
import type { ForwardPeers } from "./forwarder.ts";
import { RaftLog } from "./raft-log.ts";
import type { CopySettings } from "./remote-copy.ts";
import { rosterGroup } from "./roster-machine.ts";

export type RaftLogsSettings = {
  /** The number of this node. */
  readonly node: number;
  /** Members of a group that is made here: the same at all of them. None: it is told by others. */
  readonly voters: readonly number[];
  /** Log that is kept for members that are away. */
  readonly keep?: KeepSettings | undefined;
  readonly copies?: CopySettings | undefined;
};

export type RaftLogsParts = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly log: WriteAheadLog;
  /** Whether the version in force has `foldedNames`. */
  readonly foldsNames: () => boolean;
  /** Bytes a second at which a shard is copied, where a move of it is throttled. */
  readonly copyRateOf?: (shard: number) => number | undefined;
};

/** Shards in which this node has no vote. */
export type Elsewhere = {
  /** Of any shard; 0: none is known. */
  leaderOf(shard: number): number;
  /** One try of a barrier; undefined where this node has a vote. */
  read(shard: number): Promise<void> | undefined;
  receive(shard: number, from: number, bytes: Uint8Array): void;
};

export const metaGroup = 1;

/** The other nodes have made a new group by then; else it has its election as any other. */
const firstCampaignMs = [100, 400, 1_000];

const overtakenHelp =
  "more was written during the copy than the others keep of their log, and that is copied " +
  "next; if this goes on, raise cluster.copyRate (`flagstone tasks throttle` in a move) or log.keep";

export class RaftLogs implements ShardLogs, ForwardPeers {
  readonly counters: ClusterCounters = createClusterCounters();
  readonly foldsNames: () => boolean;
  readonly #settings: RaftLogsSettings;
  readonly #clock: Clock;
  readonly #log: WriteAheadLog;
  readonly #logger: Logger;
  readonly #logs = new Map<number, RaftLog>();
  readonly #origins = new Map<number, Origin>();
  readonly #copies: Copies;
  #host: RaftHost | undefined;
  elsewhere: Elsewhere | undefined;
  /** Resolves when the last clearing is over. Never rejects. */
  clearing: Promise<void> | undefined;
  /** Takes what other members say about a shard. */
  onTold: ((shard: number, from: number, data: Uint8Array) => void) | undefined;

  constructor(settings: RaftLogsSettings, parts: RaftLogsParts) {
    this.foldsNames = parts.foldsNames;
    this.#settings = settings;
    this.#clock = parts.clock;
    this.#logger = parts.logger;
    this.#log = parts.log;
    this.#copies = new Copies({
      clock: parts.clock,
      logger: parts.logger,
      counters: this.counters,
      settings: settings.copies,
      send: (shard, to, bytes) => void this.send(shard, to, bytes),
      rateOf: (shard) => parts.copyRateOf?.(shard),
      supplyOf: (shard) => this.#logs.get(shard)?.supply,
    });
  }

  /** For the host's components. */
  readonly machineOf = (group: number): StateMachine => {
    const log = this.#logs.get(group);
    if (log === undefined) throw new Error(`group ${group} is opened by its shard alone`);
    return log;
  };

  /** Closes the circle of host and machines; called once, before a shard is opened. */
  attach(host: RaftHost): void {
    this.#host = host;
  }

  open(shard: number): ShardLog {
    const log = new RaftLog(shard, {
      clock: this.#clock,
      counters: this.counters,
      recordBytesMax: this.#log.payloadBytesMax,
      openGroup: (opened) => this.#openGroup(opened),
      onTold: (number, from, data, incarnation) => {
        if (isAskNote(data)) return this.elsewhere?.receive(number, from, data);
        if (!this.#copies.receive(number, from, data, incarnation))
          this.onTold?.(number, from, data);
      },
      readElsewhere: (number) => this.elsewhere?.read(number),
      copyFrom: (number, node) => this.#copies.from(number, node),
      onOvertaken: (number) =>
        this.#logger.warn("cluster.copy_overtaken", { shard: number, help: overtakenHelp }),
      keep: this.#settings.keep,
    });
    this.#logs.set(shard, log);
    return log;
  }

  get hasOthers(): boolean {
    const voters = this.#host?.group(rosterGroup)?.status().configuration.voters;
    return voters?.length !== 1 || voters[0] !== this.node;
  }

  noteWaiting(shard: number, isWaiting: boolean): void {
    const log = this.#logs.get(shard);
    if (log !== undefined) log.lacksSpace = isWaiting;
  }

  blocksOf(shard: number): FetchBlock {
    return async (wanted, isWhole) => {
      const group = this.#host?.group(shard);
      if (group === undefined) throw storeErrors.closed();
      const nodes = group.status().configuration.voters.filter((node) => node !== group.node);
      return this.#copies.fetchBlock({ shard, nodes }, wanted, isWhole);
    };
  }

  /** What the group of the shard begins with: the same at all nodes. */
  expect(shard: number, origin: Origin): void {
    this.#origins.set(shard, origin);
  }

  /** The replica here gives up what it holds, and goes on in `epoch`. False: not now. */
  async clear(shard: number, epoch: number): Promise<boolean> {
    const log = this.#logs.get(shard);
    if (log?.mayClear !== true) return false;
    const host = assertPresent(this.#host, "a shard is open behind its host");
    const cleared = log.clear(epoch, async (into) => {
      await host.clearGroup(shard, into);
      this.#copies.forget(shard);
    });
    this.clearing = cleared.catch(() => undefined); // told to whoever asked for it
    await cleared;
    this.counters.replicasCleared++;
    return true;
  }

  /** The shard is dropped. */
  forget(shard: number): void {
    this.#logs.delete(shard);
    this.#origins.delete(shard);
  }

  get node(): number {
    return this.#settings.node;
  }

  lacksCopy(shard: number): boolean {
    return this.#logs.get(shard)?.lacksCopy === true;
  }

  leaderOf(shard: number): number {
    return this.elsewhere?.leaderOf(shard) ?? this.#host?.group(shard)?.leader ?? 0;
  }

  send(shard: number, to: number, bytes: Uint8Array): boolean {
    return this.#host?.tell(shard, to, bytes) ?? false;
  }

  async #openGroup(log: RaftLog): Promise<Group> {
    const host = this.#host;
    if (host === undefined) throw new Error("a shard was opened before its host");
    const { node } = this.#settings;
    const { shard: group } = log;
    const { voters: expected, epoch: madeIn = 1 } = this.#origins.get(group) ?? {};
    const first = expected ?? this.#settings.voters;
    if (!first.includes(node)) return host.ensureGroup({ group, node });
    const epoch = host.group(metaGroup)?.epoch ?? madeIn;
    // Of the voters of an earlier epoch only the one that was recovered from is in this one.
    const configuration = { voters: epoch > madeIn ? [node] : first, learners: [] };
    const opened = await host.ensureGroup({ group, node, configuration, epoch });
    if (expected?.[group % expected.length] === node) this.#standSoon(opened);
    return opened;
  }

  /** Durable sessions connect and subscribe only while every shard has a leader. */
  #standSoon(group: Group): void {
    for (const afterMs of firstCampaignMs) {
      this.#clock.schedule(afterMs, () => {
        const { state, term } = group.status();
        if (state === "up" && term === 0) group.campaign();
      });
    }
  }
}
