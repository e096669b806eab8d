// How all groups stand, also those in which this node has no vote: their leaders tell it, again and
// again (docs/decisions/105-placement.md).
//
// Keeps: of a word and the replica here the later one counts; a leader that has fallen silent is none.
// Nothing is said in a cluster that has never spread its shards: each node there sees all for itself.

import type { Cancel, Clock } from "../base/index.ts";
import type { GroupStatus, NodeId, RaftHost } from "../raft/index.ts";
import { decodeBoardNote, encodeBoardNote, type Standing } from "./core/board-codec.ts";
import { type RosterMachine, rosterGroup } from "./roster-machine.ts";

export type BoardParts = {
  readonly node: NodeId;
  readonly host: RaftHost;
  readonly machine: RosterMachine;
  readonly clock: Clock;
};

export type GroupView = Standing & { readonly leader: NodeId };

type Word = GroupView & { readonly atMs: number };

/** Writes of a node without a replica find a new leader so much later. */
const sayMs = 250;
/** Outlasts a connection that is made anew. */
const holdsMs = 3_000;

export class Board {
  /** Runs four times a second, once shards have been spread. */
  onTick: (() => void) | undefined;
  readonly #parts: BoardParts;
  readonly #words = new Map<number, Word>();
  readonly #ready = new Map<NodeId, ReadonlyMap<number, number>>();
  #cancel: Cancel | undefined;

  constructor(parts: BoardParts) {
    this.#parts = parts;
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

  /** This node has no vote in it, and nobody keeps its replica up to date for certain. */
  isElsewhere(group: number): boolean {
    if (!this.isInUse) return false;
    return this.viewOf(group)?.configuration.voters.includes(this.#parts.node) !== true;
  }

  /** A learner whose replica was cleared gives no vote before its repair has ended. */
  isReady(node: NodeId, { group, configurationIndex }: GroupStatus): boolean {
    return !this.isInUse || this.#ready.get(node)?.get(group) === configurationIndex;
  }

  /** Its database was dropped. */
  forget(group: number): void {
    this.#words.delete(group);
  }

  close(): void {
    this.#cancel?.();
    this.#parts.machine.onBoard = undefined;
  }

  #plan(): void {
    this.#cancel = this.#parts.clock.schedule(sayMs, () => {
      this.#plan();
      if (!this.isInUse) return;
      this.#say();
      this.onTick?.();
    });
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
    this.#ready.set(from, new Map(note.ready));
    for (const standing of note.led) {
      const { group, epoch, term } = standing;
      const known = this.#words.get(group);
      if (host.group(group) === undefined && known === undefined) continue;
      if (known !== undefined && (known.epoch - epoch || known.term - term) > 0) continue;
      this.#words.set(group, { ...standing, leader: from, atMs: clock.elapsedMs() });
    }
  }
}

/** By logs, not by terms: a replica that was left out may stand for election. */
function isLater(own: GroupStatus, word: Standing): boolean {
  const order = own.epoch - word.epoch || own.lastTerm - word.term;
  return (order || own.configurationIndex - word.configurationIndex) > 0;
}
