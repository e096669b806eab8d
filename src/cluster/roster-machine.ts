// The roster as the machine of a Raft group of its own, in memory: snapshots hold all of it.
//
// Keeps: a site is known to this node's host, durably, before anybody can name it as the member of a
// group; one that left is taken for nobody from the entry on that says so; nothing is applied from
// an entry on that puts a version in force which this release does not speak. It waits for room
// and for descriptors; whatever else ends its group ends the node.

import { type Clock, isCodedError, isShortage, type Logger, sleep } from "../base/index.ts";
import type { CommandEntry, RaftHost, SnapshotHead, StateMachine } from "../raft/index.ts";
import { isBoardNote } from "./core/board-codec.ts";
import { isChannelNote } from "./core/channel-codec.ts";
import {
  applyCommand,
  emptyRoster,
  isSameAddress,
  type Roster,
  type RosterAnswer,
} from "./core/roster.ts";
import {
  decodeCommand,
  decodeRoster,
  encodeRoster,
  rosterVersion,
  versionOfRoster,
} from "./core/roster-codec.ts";
import { isShortageNote } from "./core/shortage-codec.ts";
import { formatVersions, type Versions } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";

/** The number of the group: shards of the store begin at 1. */
export const rosterGroup = 0;

/** The table of members of this node's host. */
export type MemberPort = Pick<RaftHost, "members" | "admit" | "forget">;

export type RosterMachineParts = {
  /** Of this release. */
  readonly versions: Versions;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Its group has ended, or the cluster has gone on to a version that this release does not speak. */
  readonly onEnded: (error: Error) => void;
};

const roomWaitMs = 500;

export class RosterMachine implements StateMachine {
  readonly version = rosterVersion;
  readonly durableIndex = 0;
  roster: Roster = emptyRoster;
  lacksSpace = false;
  /** Of the last new address: a start that stops short of it would dial the former one. */
  vitalIndex = 0;
  /** Takes what other nodes say about the roster. */
  onTold: ((from: number, data: Uint8Array) => void) | undefined;
  /** Takes what else they say: every member is one of this group. */
  onChannel: ((from: number, data: Uint8Array) => void) | undefined;
  onShortage: ((from: number, data: Uint8Array) => void) | undefined;
  onBoard: ((from: number, data: Uint8Array) => void) | undefined;
  readonly #parts: RosterMachineParts;
  #members: MemberPort | undefined;
  #isStopped = false;

  constructor(parts: RosterMachineParts) {
    this.#parts = parts;
  }

  /** Once, before the group is opened. */
  attach(members: MemberPort): void {
    this.#members = members;
  }

  async apply(entries: readonly CommandEntry[]): Promise<readonly RosterAnswer[]> {
    const answers: RosterAnswer[] = [];
    for (const { index, data } of entries) {
      const command = decodeCommand(data);
      if (command === undefined) throw clusterErrors.rosterCorrupt({ index });
      const { roster, answer } = applyCommand(this.roster, command);
      const { version } = roster;
      if (version !== this.roster.version) {
        this.#checkSpoken(version);
        this.#parts.logger.info("cluster.version_in_force", { version, index });
      }
      const isMoved = command.kind === "moved" && isElsewhere(this.roster, roster, command.node);
      if (roster !== this.roster) await this.#take(roster);
      if (isMoved) this.vitalIndex = index;
      answers.push(answer);
    }
    return answers;
  }

  capture(): Iterable<Uint8Array> {
    return [encodeRoster(this.roster)];
  }

  async install({ meta }: SnapshotHead, pieces: AsyncIterable<Uint8Array>): Promise<void> {
    const parts = await Array.fromAsync(pieces, (piece) => Uint8Array.from(piece));
    const bytes = Buffer.concat(parts);
    this.#checkSpoken(versionOfRoster(bytes));
    // The snapshot with which a group begins is empty.
    const roster = bytes.length === 0 ? emptyRoster : decodeRoster(bytes);
    if (roster === undefined) throw clusterErrors.rosterCorrupt({ index: meta.index });
    await this.#take(roster);
  }

  told(from: number, data: Uint8Array): void {
    if (isChannelNote(data)) this.onChannel?.(from, data);
    else if (isShortageNote(data)) this.onShortage?.(from, data);
    else if (isBoardNote(data)) this.onBoard?.(from, data);
    else this.onTold?.(from, data);
  }

  ended(reason: Error): void {
    this.stop();
    this.#parts.onEnded(reason);
  }

  /** It waits for room no more; also before its group is open. */
  stop(): void {
    this.#isStopped = true;
  }

  #checkSpoken(version: number): void {
    const { versions, onEnded } = this.#parts;
    if (version <= versions.max) return;
    const error = clusterErrors.releaseOld({ speaks: formatVersions(versions), version });
    onEnded(error);
    throw error;
  }

  async #take(roster: Roster): Promise<void> {
    const { clock, logger } = this.#parts;
    for (;;) {
      try {
        await this.#storeMembers(roster);
        this.roster = roster;
        this.lacksSpace = false;
        return;
      } catch (error) {
        if (!isCodedError(error) || !isShortage(error)) throw error;
        if (!this.lacksSpace) logger.warn("cluster.roster_waits", { reason: error.message });
        this.lacksSpace = true;
        await sleep(clock, roomWaitMs);
        if (this.#isStopped) throw error;
      }
    }
  }

  async #storeMembers(roster: Roster): Promise<void> {
    const members = this.#members;
    if (members === undefined) throw new Error("the roster's group was opened before its host");
    const known = new Map(members.members().map((member) => [member.node, member]));
    for (const {
      node,
      siteId,
      diskId,
      name,
      address,
      addressNumber,
      state,
    } of roster.sites.values()) {
      const member = known.get(node);
      const hasLeft = state === "left";
      if (hasLeft && member?.removed === false) await members.forget(node);
      if (hasLeft || member?.removed) continue;
      // First members know each other's addresses from their configurations.
      const isOwn = member !== undefined && addressNumber === 0;
      const isKnown = member !== undefined && isSameAddress(member.address, address);
      if (isOwn || isKnown) continue;
      await members.admit([{ node, siteId, diskId, name, address, removed: false }]);
    }
  }
}

function isElsewhere(before: Roster, after: Roster, node: number): boolean {
  return before.sites.get(node)?.addressNumber !== after.sites.get(node)?.addressNumber;
}
