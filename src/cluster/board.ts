// How all groups stand, also those in which this node has no vote: their leaders tell it, again and
// again (docs/decisions/105-placement.md).
//
// Keeps: of a word and the replica here the later one counts; a leader that has fallen silent is none.
// A later epoch is not believed while the one here has a leader: a recovery by mistake clears nothing.
// Nothing is said in a cluster that has never spread its shards: each node there sees all for itself.

import type { Cancel, Clock, Logger } from "../base/index.ts";
import type { GroupStatus, NodeId, RaftHost } from "../raft/index.ts";
import { decodeBoardNote, encodeBoardNote, type Standing } from "./core/board-codec.ts";
import { isKnown } from "./core/placement.ts";
import type { RaftLogs } from "./raft-logs.ts";
import { type RosterMachine, rosterGroup } from "./roster-machine.ts";

export type BoardParts = {
  readonly node: NodeId;
  readonly host: RaftHost;
  readonly logs: Pick<RaftLogs, "lacksCopy">;
  readonly machine: RosterMachine;
  readonly clock: Clock;
  readonly logger: Logger;
};

export type GroupView = Standing & { readonly leader: NodeId };

/** `sinceMs`: from when on its epoch has been told of without a pause. */
type Word = GroupView & { readonly atMs: number; readonly sinceMs: number };

/** Writes of a node without a replica find a new leader so much later. */
const sayMs = 250;
/** Outlasts a connection that is made anew. */
const holdsMs = 3_000;
/** A learner that falls back into repair just says no more. */
const readyMs = 3 * sayMs;
/** An epoch without a leader for so long may have ended. Outlasts elections, and a start. */
const leaderlessMs = 10_000;

export class Board {
  /** Runs four times a second, once shards have been spread. */
  onTick: (() => void) | undefined;
  readonly #parts: BoardParts;
  readonly #words = new Map<number, Word>();
  readonly #ready = new Map<NodeId, { atMs: number; indexes: Map<number, number> }>();
  /** By group: when the epoch of the replica here was last known to have a leader. */
  readonly #ledAtMs = new Map<number, number>();
  readonly #disputed = new Set<number>();
  readonly #startedMs: number;
  #cancel: Cancel | undefined;

  constructor(parts: BoardParts) {
    this.#parts = parts;
    this.#startedMs = parts.clock.elapsedMs();
    parts.machine.onBoard = (from, bytes) => this.#hear(from, bytes);
    this.#plan();
  }

  /** Shards are, or were once, on some of the sites only. */
  get isInUse(): boolean {
    return this.#parts.machine.roster.spread !== "never";
  }

  /** Of all groups that are open here, or told of. */
  views(): GroupView[] {
    const own = this.#parts.host.status();
    if (this.#words.size === 0) return own;
    const groups = new Set([...own.map(({ group }) => group), ...this.#words.keys()]);
    return [...groups].flatMap((group) => this.viewOf(group) ?? []);
  }

  viewOf(group: number): GroupView | undefined {
    return this.wordOf(group) ?? this.#parts.host.group(group)?.status();
  }

  /** 0: none is known. */
  leaderOf(group: number): NodeId {
    return (this.wordOf(group) ?? this.#parts.host.group(group))?.leader ?? 0;
  }

  /** What a leader has told, where the replica here knows nothing later. */
  wordOf(group: number): GroupView | undefined {
    const word = this.#words.get(group);
    if (word === undefined) return undefined;
    const { host, clock } = this.#parts;
    const own = host.group(group)?.status();
    if (own !== undefined && isLater(own, word)) {
      this.#words.delete(group);
      return undefined;
    }
    return clock.elapsedMs() - word.atMs < holdsMs ? word : { ...word, leader: 0 };
  }

  /** Its epoch was told of for so long that a voter of the one here would have heard its leader. */
  isLasting(group: number): boolean {
    const word = this.#words.get(group);
    return word !== undefined && word.atMs - word.sinceMs >= holdsMs;
  }

  /**
   * No leader tells of it, and the replica here says nothing of today: it is yet to get its first
   * copy, is being sent one, or was taken out.
   */
  isOutOfDate(group: number): boolean {
    if (this.wordOf(group) !== undefined) return false;
    const { host, logs } = this.#parts;
    const own = host.group(group)?.status();
    return !isKnown(own) || own?.state === "removed" || logs.lacksCopy(group);
  }

  /** This node has no vote in it, and nobody keeps its replica up to date for certain. */
  isElsewhere(group: number): boolean {
    if (!this.isInUse) return false;
    return this.viewOf(group)?.configuration.voters.includes(this.#parts.node) !== true;
  }

  /** A learner whose replica was cleared gives no vote before its repair has ended. */
  isReady(node: NodeId, { group, configurationIndex }: GroupStatus): boolean {
    if (!this.isInUse) return true;
    const said = this.#ready.get(node);
    if (said?.indexes.get(group) !== configurationIndex) return false;
    return this.#parts.clock.elapsedMs() - said.atMs < readyMs;
  }

  /** Its database was dropped. */
  forget(group: number): void {
    this.#words.delete(group);
    this.#ledAtMs.delete(group);
    this.#disputed.delete(group);
  }

  close(): void {
    this.#cancel?.();
    this.#parts.machine.onBoard = undefined;
  }

  #plan(): void {
    this.#cancel = this.#parts.clock.schedule(sayMs, () => {
      this.#plan();
      if (!this.isInUse) return;
      this.#noteLeaders();
      this.#say();
      this.onTick?.();
    });
  }

  /** A replica without a vote never finds out that its leader has gone. */
  #noteLeaders(): void {
    const { node, host, clock } = this.#parts;
    for (const { group, epoch, state, leader, configuration } of host.status()) {
      const isLed = state === "up" && leader !== 0 && configuration.voters.includes(node);
      if (!isLed) continue;
      this.#ledAtMs.set(group, clock.elapsedMs());
      // This node has believed a later epoch while it was cut off, or frozen.
      if ((this.#words.get(group)?.epoch ?? 0) > epoch) this.#words.delete(group);
    }
  }

  #say(): void {
    const { node: own, host, machine } = this.#parts;
    const up = host.status().filter(({ state }) => state === "up");
    for (const { node, state } of machine.roster.sites.values()) {
      if (node === own || state === "left") continue;
      const led = up.filter(
        ({ role, configuration }) => role === "leader" && !configuration.voters.includes(node),
      );
      const ready = up
        .filter(
          ({ leader, configuration }) => leader === node && configuration.learners.includes(own),
        )
        .map(({ group, configurationIndex }) => [group, configurationIndex] as const);
      if (led.length + ready.length > 0) {
        host.tell(rosterGroup, node, encodeBoardNote({ led, ready }));
      }
    }
  }

  #hear(from: NodeId, bytes: Uint8Array): void {
    const note = decodeBoardNote(bytes);
    if (note === undefined) return;
    const { host, clock } = this.#parts;
    const atMs = clock.elapsedMs();
    this.#ready.set(from, { atMs, indexes: new Map(note.ready) });
    for (const standing of note.led) {
      const { group, epoch, term } = standing;
      const known = this.#words.get(group);
      if (host.group(group) === undefined && known === undefined) continue;
      const isOwnEpoch = epoch === host.group(group)?.epoch;
      if (known?.epoch === epoch && known.term > term) continue;
      // A later epoch that has fallen silent gives way to the one here, which goes on.
      if (known && known.epoch > epoch && (!isOwnEpoch || atMs - known.atMs < holdsMs)) continue;
      if (known?.epoch !== epoch && this.#disputes(standing, from)) continue;
      if (isOwnEpoch) this.#ledAtMs.set(group, atMs);
      const goesOn = known?.epoch === epoch && atMs - known.atMs < holdsMs;
      const sinceMs = goesOn ? known.sinceMs : atMs;
      this.#words.set(group, { ...standing, leader: from, atMs, sinceMs });
    }
  }

  /** The word is of a later epoch, and the one here goes on. Its leader says so, once. */
  #disputes({ group, epoch }: Standing, from: NodeId): boolean {
    const { host, clock, logger } = this.#parts;
    const own = host.group(group);
    if (own === undefined || epoch <= own.epoch) return false;
    if (own.role === "leader" && !this.#disputed.has(group)) {
      this.#disputed.add(group);
      logger.error("cluster.recovery_disputed", { shard: group, epoch, node: from });
    }
    return clock.elapsedMs() - (this.#ledAtMs.get(group) ?? this.#startedMs) < leaderlessMs;
  }
}

/** By logs, not by terms: a replica that was left out may stand for election. */
function isLater(own: GroupStatus, word: Standing): boolean {
  const order = own.epoch - word.epoch || own.lastTerm - word.term;
  return (order || own.configurationIndex - word.configurationIndex) > 0;
}
