// What brings shards to where the roster wants them. Each node acts for the groups that it leads, one
// step a group, and the leader of the roster says where shards shall stand.
//
// Keeps: all that is under way stands in the roster and in the groups' configurations, so whoever leads
// next goes on; no leader acts by an older roster than one before it; few shards are sent to new
// members at a time; leaders are made even one by one.
// Shards of maps are placed on every active site; so are those of messages, unless they are spread.

import { type Cancel, type Clock, isCodedError, type Logger, toError } from "../base/index.ts";
import type { GroupStatus, NodeId, RaftHost } from "../raft/index.ts";
import type { Board } from "./board.ts";
import { isHeldBack, isUnderWay } from "./core/moves.ts";
import {
  isFilling,
  isKnown,
  isRidOf,
  isSettled,
  type LeadView,
  nextHandOver,
  nextStep,
  type PlacementStep,
  placementOf,
} from "./core/placement.ts";
import {
  type Move,
  placeable,
  type Roster,
  type RosterCommand,
  replicasMax,
  type Site,
} from "./core/roster.ts";
import { metaGroup } from "./raft-logs.ts";
import type { RosterClient } from "./roster-client.ts";
import { rosterGroup } from "./roster-machine.ts";

export type ControllerSettings = {
  readonly tickMs: number;
  /** Groups of this node that are being sent to a new member at a time; `meta` waits for none. */
  readonly movesMax: number;
  /** A member that was not heard of for so long is not there. */
  readonly silentMs: number;
  /** A member that lacks more entries of a shard has not caught up. */
  readonly lagEntriesMax: number;
  /** The end of a hand-over is waited for so long before leaders are made more even. */
  readonly handOverMsMax: number;
};

export const defaultControllerSettings: ControllerSettings = {
  tickMs: 500,
  movesMax: 4,
  silentMs: 5_000,
  lagEntriesMax: 64,
  // An election on the slowest disks that do not count as hung.
  handOverMsMax: 15_000,
};

export type ControllerParts = {
  readonly host: RaftHost;
  readonly roster: RosterClient;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Of the first members, for whoever leads first; undefined at a node that joined. */
  readonly founding: (RosterCommand & { kind: "found" }) | undefined;
  /** Its database was dropped. */
  readonly isGone: (shard: number) => boolean;
  /** It is of messages, and need not be at every site. */
  readonly isLog: (shard: number) => boolean;
  /** The store is: before, `isLog` knows of no shard. */
  readonly isOpen: () => boolean;
  /** Slabs here hang: meanwhile this node leads nothing that another can. */
  readonly isHung?: () => boolean;
  /** The link to it comes and goes: it would soon lose what it is handed, and all would wait. */
  readonly isFlapping: (node: NodeId) => boolean;
  readonly board: Board;
  readonly settings?: ControllerSettings;
};

/** The sites that a group belongs to under this roster, sorted. */
export function wantedOf(roster: Roster, group: number, isLog: ControllerParts["isLog"]): NodeId[] {
  const count = roster.spread === "on" && isLog(group) ? roster.replicas : replicasMax;
  return placementOf(group, sitesFor(roster, group), count);
}

/** One that joins is first told the roster, and becomes active by itself. */
function sitesFor(roster: Roster, group: number): Site[] {
  if (group !== rosterGroup) return placeable(roster);
  return [...roster.sites.values()].filter(
    ({ state }) => state === "active" || state === "joining",
  );
}

export class Controller {
  readonly #parts: ControllerParts;
  readonly #settings: ControllerSettings;
  /** When the member of a group was last heard of by its leader here. */
  readonly #heardMs = new Map<string, number>();
  /** The last one that this node began, until another is known to lead. */
  #handing: { readonly shard: number; readonly sinceMs: number } | undefined;
  #cancel: Cancel | undefined;
  /** What is under way; a read of the roster that nobody answers holds up no hand-over. */
  readonly #busy = new Set<"lead" | "move">();
  #isDraining = false;
  #isClosed = false;

  constructor(parts: ControllerParts) {
    this.#parts = parts;
    this.#settings = parts.settings ?? defaultControllerSettings;
    this.#plan();
  }

  /**
   * Hands all leaderships over, and takes none. Resolves when this node leads nothing but what only
   * others that drain could take, or time is up.
   */
  async drain(withinMs: number): Promise<void> {
    this.#isDraining = true;
    const { clock, roster } = this.#parts;
    roster.sayDraining();
    const endMs = clock.elapsedMs() + withinMs;
    const isDone = (): boolean => this.#led().every((status) => this.#endsWithOthers(status));
    while (!isDone() && clock.elapsedMs() < endMs && !this.#isClosed) {
      this.#handOver();
      await new Promise<void>((resolve) => {
        clock.schedule(100, resolve);
      });
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#cancel?.();
  }

  /** All other voters that answer drain too, and there is one. */
  #endsWithOthers({ group, id, configuration }: GroupStatus): boolean {
    const { host, roster } = this.#parts;
    const others = configuration.voters.filter((node) => node !== id);
    const staying = others.filter((node) => !roster.isDraining(node));
    if (staying.length === others.length) return false;
    return !staying.some((node) => host.group(group)?.isAnswering(node));
  }

  #shunsLead(): boolean {
    return this.#isDraining || this.#parts.isHung?.() === true;
  }

  #mustHandOver(): boolean {
    return this.#shunsLead() || this.#isEvacuating(this.#parts.roster.group.node);
  }

  #plan(): void {
    if (this.#isClosed) return;
    this.#cancel = this.#parts.clock.schedule(this.#settings.tickMs, () => {
      if (this.#shunsLead()) this.#parts.roster.sayDraining();
      void this.#turn("move", () => this.#move());
      void this.#turn("lead", async () => {
        if (this.#parts.roster.group.role === "leader") await this.#govern();
        this.#handOver();
      });
      this.#plan();
    });
  }

  async #turn(name: "lead" | "move", work: () => Promise<void>): Promise<void> {
    if (this.#busy.has(name)) return;
    this.#busy.add(name);
    try {
      await work();
    } catch (error) {
      // Whoever leads then goes on in a later turn.
      const isPassing = isCodedError(error) && error.kind !== "internal";
      const fields = { reason: toError(error).message };
      if (!isPassing) this.#parts.logger.error("cluster.controller_failed", fields);
      else this.#parts.logger.debug("cluster.step_waits", fields);
    } finally {
      this.#busy.delete(name);
    }
  }

  /** As the leader of the roster: founds it, places shards, lets empty sites go. */
  async #govern(): Promise<void> {
    const { roster: client, founding, board, isGone, isLog } = this.#parts;
    if (client.roster.cluster === "") {
      if (founding !== undefined) await this.#found(founding);
      return;
    }
    const { moves, placements } = client.roster;
    const isAllKnown = [...placements.keys()].every((shard) => isKnown(board.viewOf(shard)));
    for (const { group } of board.views()) {
      const { roster } = client;
      const wanted = wantedOf(roster, group, isLog);
      const placed = roster.placements.get(group);
      if (wanted.length === 0 || placed?.join() === wanted.join()) continue;
      await client.decree({ kind: "place", shard: group, nodes: wanted });
    }
    for (const shard of client.roster.placements.keys()) {
      if (isGone(shard)) await client.decree({ kind: "unplace", shard });
    }
    if (!isAllKnown) return;
    for (const move of moves.filter(isUnderWay)) await this.#follow(move);
    for (const node of client.roster.sites.keys()) {
      if (!this.#isEvacuating(node) || !this.#isOutOf(node, () => true)) continue;
      await client.decree({ kind: "leave", node });
    }
  }

  /** Says that it has begun, and that it has ended. REQUIRES: all shards were placed since it is. */
  async #follow({ number, cause, node, startedMs, shards }: Move): Promise<void> {
    const { roster: client, board, clock } = this.#parts;
    const { placements } = client.roster;
    const stands = (shard: number): boolean => {
      const [view, wanted] = [board.viewOf(shard), placements.get(shard)];
      return wanted === undefined || (view !== undefined && isSettled(view, wanted));
    };
    const isLeaving = cause === "evacuate" && this.#isEvacuating(node);
    if (startedMs > 0 && (isLeaving || !shards.every(stands))) return;
    const verb = startedMs === 0 ? "begin" : "end";
    const value = Math.floor(clock.wallUs() / 1_000);
    await client.decree({ kind: "steer", move: number, verb, value });
  }

  /** At the newest version that all first members speak, of those that answer. */
  async #found(founding: RosterCommand & { kind: "found" }): Promise<void> {
    const { roster: client } = this.#parts;
    const spoken = await client.spoken(founding.sites.map(({ node }) => node));
    const version = Math.min(founding.version, ...[...spoken.values()].map(({ max }) => max));
    await client.change({ ...founding, version });
  }

  /**
   * One step of each group that this node leads, behind a read of the roster in the same term: by
   * an older roster it would undo what other leaders did (docs/decisions/112-guests.md).
   */
  async #move(): Promise<void> {
    const terms = new Map(this.#steps().map(({ status }) => [status.group, status.term]));
    if (terms.size === 0) return;
    await this.#parts.roster.catchUp();
    if (this.#isClosed) return;
    const due = this.#steps().filter(({ status }) => terms.get(status.group) === status.term);
    await Promise.all(due.map(({ status, step }) => this.#take(status.group, step)));
  }

  #steps(): Array<{ readonly status: GroupStatus; readonly step: PlacementStep }> {
    const led = this.#led();
    // A learner that is kept waits for the very moves that it would hold up.
    let moves = led.filter(({ group, configuration }) =>
      configuration.learners.some((node) => !this.#isKept(group, node)),
    ).length;
    return led.flatMap((status) => {
      const view = this.#viewOf(status);
      const { voters, learners } = status.configuration;
      const kept = [...voters, ...learners].filter((node) => this.#isKept(status.group, node));
      const step = nextStep({ ...view, wanted: [...view.wanted, ...kept] });
      if (step === undefined) return [];
      if (step.kind === "transfer" && this.#parts.roster.isDraining(step.to)) return [];
      const change = step.kind === "change" ? step.change : undefined;
      if (change?.op === "promote" && kept.includes(change.node)) return [];
      if (change?.op === "learner") {
        const isHeld = isHeldBack(this.#parts.roster.roster, status.group);
        // Without `meta` a new node opens no other shard: those moves would never end.
        const mustWait = moves >= this.#settings.movesMax && status.group !== metaGroup;
        if (isHeld || mustWait) return [];
        moves++;
      }
      return [{ status, step }];
    });
  }

  /** Whether a node that is evacuated still needs this group. */
  #isKept(group: number, node: NodeId): boolean {
    const { isLog, board, roster } = this.#parts;
    if (!this.#isEvacuating(node)) return false;
    // It reads the roster for each step of a shard that it leads.
    if (group === rosterGroup) return !this.#isOutOf(node, (shard) => shard !== rosterGroup);
    // It does not start without the maps.
    if (!isLog(group)) return !this.#isOutOf(node, isLog);
    // Never spread, it clears nothing: a shard that went ahead would keep its log of all others.
    if (board.isInUse || !board.viewOf(group)?.configuration.voters.includes(node)) return false;
    const { placements } = roster.roster;
    const shards = board.views().filter((view) => view.group !== rosterGroup);
    return shards.some((view) => isFilling(view, placements.get(view.group) ?? []));
  }

  /** For certain: nothing is known of a shard that is not open here yet, nor told of. */
  #isOutOf(node: NodeId, among: (shard: number) => boolean): boolean {
    const { board, roster, isOpen } = this.#parts;
    const shards = [...roster.roster.placements.keys(), ...board.views().map(({ group }) => group)];
    const views = shards.filter(among).map((shard) => board.viewOf(shard));
    return isOpen() && views.every((view) => view !== undefined && isRidOf(view, node));
  }

  #isEvacuating(node: NodeId): boolean {
    return this.#parts.roster.roster.sites.get(node)?.state === "evacuating";
  }

  async #take(shard: number, step: PlacementStep): Promise<void> {
    const { host, logger } = this.#parts;
    const group = host.group(shard);
    if (group === undefined) return;
    try {
      if (step.kind === "transfer") return group.transfer(step.to);
      await group.changeMembership(step.change);
      const { op, node } = step.change;
      logger.info("cluster.shard_moved", { shard, op, node });
    } catch (error) {
      // A change is under way, or another leads: the next turn looks again.
      if (!isCodedError(error) || error.kind === "internal") throw error;
      logger.debug("cluster.step_waits", { shard, reason: error.message });
    }
  }

  #handOver(): void {
    const { host, roster, clock, board } = this.#parts;
    const own = roster.group.node;
    const drains = this.#mustHandOver();
    // Counts do not show it yet: on slow disks all groups would go, and come back, for ever.
    if (!drains && this.#awaitsHeir(own)) return;
    const counts = new Map<NodeId, number>();
    for (const { leader } of board.views()) counts.set(leader, (counts.get(leader) ?? 0) + 1);
    const views = this.#led()
      .filter(({ transferTo }) => transferTo === 0)
      .map((status): LeadView => this.#leadViewOf(status));
    const move = nextHandOver(own, views, counts, drains);
    if (move === undefined) return;
    try {
      host.group(move.shard)?.transfer(move.to);
      this.#handing = { shard: move.shard, sinceMs: clock.elapsedMs() };
    } catch (error) {
      if (!isCodedError(error)) throw error; // led by another meanwhile
    }
  }

  /** A node that has just died leads least, and a shard takes no write while its heir is waited for. */
  #leadViewOf(status: GroupStatus): LeadView {
    const { wanted, caughtUp } = this.#viewOf(status);
    const { host, roster } = this.#parts;
    const group = host.group(status.group);
    const heirs = [...caughtUp].filter(
      (node) => group?.isAnswering(node) && !this.#isEvacuating(node) && !roster.isDraining(node),
    );
    const steady = heirs.filter((node) => !this.#parts.isFlapping(node));
    const takesAny = this.#mustHandOver() && !steady.some((node) => wanted.includes(node));
    return { shard: status.group, wanted, caughtUp: new Set(takesAny ? heirs : steady) };
  }

  #awaitsHeir(own: NodeId): boolean {
    if (this.#handing === undefined) return false;
    const { host, clock } = this.#parts;
    const { shard, sinceMs } = this.#handing;
    const leader = host.group(shard)?.leader;
    const isOpen = leader === own || leader === 0;
    if (isOpen && clock.elapsedMs() - sinceMs < this.#settings.handOverMsMax) return true;
    this.#handing = undefined;
    return false;
  }

  #led(): GroupStatus[] {
    return this.#parts.host
      .status()
      .filter(({ role, state }) => role === "leader" && state === "up");
  }

  #viewOf(status: GroupStatus) {
    const { group, id: leader, configuration, configurationIndex, commit, peers } = status;
    const nowMs = this.#parts.clock.elapsedMs();
    const caughtUp = new Set<NodeId>([leader]);
    for (const { node, active, match } of peers) {
      // However lately it was heard: it gives no majority to those that stay.
      if (this.#parts.roster.roster.sites.get(node)?.state === "left") continue;
      const key = `${group}/${node}`;
      if (active) this.#heardMs.set(key, nowMs);
      const heardMs = this.#heardMs.get(key) ?? Number.NEGATIVE_INFINITY;
      const isHere = nowMs - heardMs < this.#settings.silentMs;
      // Beside a short log one that has stored nothing is not far behind either.
      const mayVote = match >= configurationIndex && this.#parts.board.isReady(node, status);
      if (configuration.learners.includes(node) && !mayVote) continue;
      if (isHere && match + this.#settings.lagEntriesMax >= commit) caughtUp.add(node);
    }
    const placed = this.#parts.roster.roster.placements.get(group);
    // Not placed yet: it stays where it is.
    return { leader, configuration, caughtUp, wanted: placed ?? configuration.voters };
  }
}
