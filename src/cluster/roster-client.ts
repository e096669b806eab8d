// Commands for the roster from any node: carried out here where this node leads it, and sent to the
// leader else, again and again until it answers or time is up. A repeat is answered like the first.

import {
  type Cancel,
  type Clock,
  isCodedError,
  type Logger,
  sleep,
  toError,
} from "../base/index.ts";
import type { Group, RaftHost } from "../raft/index.ts";
import type { Roster, RosterAnswer, RosterCommand } from "./core/roster.ts";
import {
  decodeRosterNote,
  encodeCommand,
  encodeRosterNote,
  type NodeKind,
  type RosterNote,
  rosterVersion,
} from "./core/roster-codec.ts";
import type { Spoken, Versions } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import { ReadRounds } from "./read-rounds.ts";
import { type RosterMachine, rosterGroup } from "./roster-machine.ts";

export type RosterClientParts = {
  readonly host: RaftHost;
  readonly machine: RosterMachine;
  readonly group: Group;
  readonly clock: Clock;
  readonly logger: Logger;
  /** What this node is, for others who ask. */
  readonly kind: NodeKind | undefined;
  readonly versions: Versions;
};

export type MemberKind = { readonly node: number; readonly kind: NodeKind };
export type ClockOffset = { readonly node: number; readonly aheadMs: number };

/** Before a command is tried again. */
const retryMs = 100;
/** An answer is waited for so long before the command is sent again. */
const answerMs = 1_000;
/** Longer than an election. */
const patienceMs = 15_000;
/** Commands of others under way here; more are dropped, and come again. */
const asksMax = 64;

function unreached(): Error {
  return clusterErrors.rosterUnreached({ waitedMs: patienceMs });
}

export class RosterClient {
  readonly #parts: RosterClientParts;
  readonly #waiting = new Map<number, (note: RosterNote) => void>();
  readonly #reads: ReadRounds;
  #asks = 0;
  #nextId: number;
  #isClosed = false;

  constructor(parts: RosterClientParts) {
    this.#parts = parts;
    const { clock, group } = parts;
    const read = async () => group.read();
    this.#reads = new ReadRounds({ clock, read, late: unreached, waitMs: patienceMs });
    // Answers to an earlier start of this node are not taken for those to this one.
    this.#nextId = Math.floor(parts.clock.wallUs() / 1_000) * 1_000;
    parts.machine.onTold = (from, data) => this.#onTold(from, data);
  }

  /** As applied here. */
  get roster(): Roster {
    return this.#parts.machine.roster;
  }

  /** Of this release. */
  get versions(): Versions {
    return this.#parts.versions;
  }

  get group(): Group {
    return this.#parts.group;
  }

  /**
   * Resolves when the command is committed.
   * @throws CLUSTER_CHANGE_REFUSED, CLUSTER_ROSTER_UNREACHED: then it may have happened or may yet.
   */
  async change(command: RosterCommand): Promise<RosterAnswer & { ok: true }> {
    const answer = await this.#insist(() => this.#attempt(command));
    if (!answer.ok) throw clusterErrors.refused({ reason: answer.reason });
    return answer;
  }

  /**
   * How far this node's wall clock is ahead of that of each other member of the roster that answers, in
   * ms: what the way of the question may explain is taken off. Waits for a majority, this one included.
   * @throws CLUSTER_ROSTER_UNREACHED.
   */
  clockOffsets(): Promise<ClockOffset[]> {
    const { voters } = this.group.status().configuration;
    const others = voters.filter((node) => node !== this.group.node);
    return this.#insist(async () => {
      const answers = await Promise.all(others.map((node) => this.#askTime(node)));
      const known = answers.filter((answer) => answer !== undefined);
      return 2 * (known.length + 1) > voters.length ? known : undefined;
    });
  }

  /** The same of every site that answers within a second, whether they are a majority or not. */
  async heard(): Promise<ClockOffset[]> {
    const others = [...this.roster.sites.values()].filter(
      ({ node, state }) => node !== this.group.node && state !== "left",
    );
    const answers = await Promise.all(others.map(({ node }) => this.#askTime(node)));
    return answers.filter((answer) => answer !== undefined);
  }

  /** What those nodes are, as far as they answer within a second and know what is asked. */
  async kinds(nodes: readonly number[]): Promise<MemberKind[]> {
    const answers = await Promise.all(nodes.map((node) => this.#askKind(node)));
    return answers.filter((answer) => answer !== undefined);
  }

  /** What those nodes speak, as far as they answer within a second; this one may be among them. */
  async spoken(nodes: readonly number[]): Promise<Map<number, Spoken>> {
    const found = new Map<number, Spoken>();
    const ask = async (node: number): Promise<void> => {
      const said = node === this.group.node ? this.#spoken : await this.#askSpoken(node);
      if (said !== undefined) found.set(node, said);
    };
    await Promise.all(nodes.map(ask));
    return found;
  }

  /** Resolves when all that was committed before is applied here. @throws CLUSTER_ROSTER_UNREACHED. */
  async catchUp(): Promise<void> {
    try {
      await this.#reads.join();
    } catch (error) {
      throw isCodedError(error) && error.kind === "retry" ? unreached() : error;
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#parts.machine.onTold = undefined;
  }

  async #insist<T>(attempt: () => Promise<T | undefined>): Promise<T> {
    const { clock } = this.#parts;
    const endMs = clock.elapsedMs() + patienceMs;
    while (!this.#isClosed && clock.elapsedMs() < endMs) {
      const result = await attempt();
      if (result !== undefined) return result;
      await sleep(clock, retryMs);
    }
    throw unreached();
  }

  /** Undefined when nobody took it, or nobody answered. */
  async #attempt(command: RosterCommand): Promise<RosterAnswer | undefined> {
    if (this.group.role === "leader") return this.#propose(command);
    const { leader } = this.group;
    const note = await this.#exchange(leader, (id) => ({ kind: "ask", id, command }));
    return note?.kind === "answer" ? note.answer : undefined;
  }

  async #propose(command: RosterCommand): Promise<RosterAnswer | undefined> {
    try {
      const data = encodeCommand(command);
      const [answer] = await this.group.propose([{ version: rosterVersion, data }]);
      return answer as RosterAnswer;
    } catch (error) {
      if (!isCodedError(error) || !["retry", "limit", "closed"].includes(error.kind)) throw error;
      return undefined;
    }
  }

  async #askTime(node: number): Promise<ClockOffset | undefined> {
    const { clock } = this.#parts;
    const sentMs = clock.elapsedMs();
    const note = await this.#exchange(node, (id) => ({ kind: "clock", id, wallUs: 0 }));
    if (note?.kind !== "clock") return undefined;
    const wayMs = clock.elapsedMs() - sentMs;
    const aheadMs = (clock.wallUs() - note.wallUs) / 1_000;
    // Its clock was read somewhere between the question and now.
    return { node, aheadMs: aheadMs < 0 ? aheadMs : Math.max(0, aheadMs - wayMs) };
  }

  async #askKind(node: number): Promise<MemberKind | undefined> {
    const note = await this.#exchange(node, (id) => ({ kind: "serves", id, what: undefined }));
    if (note?.kind !== "serves" || note.what === undefined) return undefined;
    return { node, kind: note.what };
  }

  get #spoken(): Spoken {
    return { ...this.versions, inForce: this.roster.version };
  }

  async #askSpoken(node: number): Promise<Spoken | undefined> {
    const note = await this.#exchange(node, (id) => ({ kind: "speaks", id, spoken: undefined }));
    return note?.kind === "speaks" ? note.spoken : undefined;
  }

  async #exchange(to: number, noteOf: (id: number) => RosterNote): Promise<RosterNote | undefined> {
    const { host, clock } = this.#parts;
    const id = ++this.#nextId;
    if (to === 0 || !host.tell(rosterGroup, to, encodeRosterNote(noteOf(id)))) return undefined;
    let cancel: Cancel | undefined;
    const note = await new Promise<RosterNote | undefined>((resolve) => {
      this.#waiting.set(id, resolve);
      cancel = clock.schedule(answerMs, () => resolve(undefined));
    });
    cancel?.();
    this.#waiting.delete(id);
    return note;
  }

  #onTold(from: number, data: Uint8Array): void {
    const note = decodeRosterNote(data);
    if (note === undefined) return;
    const { host, clock, kind } = this.#parts;
    if (note.kind === "ask") void this.#answer(from, note.id, note.command);
    else if (note.kind === "clock" && note.wallUs === 0) {
      const { id } = note;
      host.tell(rosterGroup, from, encodeRosterNote({ kind: "clock", id, wallUs: clock.wallUs() }));
    } else if (note.kind === "serves" && note.what === undefined) {
      const { id } = note;
      if (kind === undefined) return; // an answer would be a question
      host.tell(rosterGroup, from, encodeRosterNote({ kind: "serves", id, what: kind }));
    } else if (note.kind === "speaks" && note.spoken === undefined) {
      host.tell(rosterGroup, from, encodeRosterNote({ ...note, spoken: this.#spoken }));
    } else this.#waiting.get(note.id)?.(note);
  }

  async #answer(from: number, id: number, command: RosterCommand): Promise<void> {
    if (this.#asks >= asksMax || this.group.role !== "leader") return;
    this.#asks++;
    try {
      const answer = await this.#propose(command);
      if (answer === undefined) return;
      const note = encodeRosterNote({ kind: "answer", id, answer });
      this.#parts.host.tell(rosterGroup, from, note);
    } catch (error) {
      this.#parts.logger.error("cluster.roster_failed", { reason: toError(error).message });
    } finally {
      this.#asks--;
    }
  }
}
