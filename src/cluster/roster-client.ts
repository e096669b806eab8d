// Commands for the roster from any node: carried out here where this node leads it, and sent to the
// leader else, again and again until it answers or time is up. A repeat is answered like the first.
//
// Keeps: an answer counts whichever sending it is to, so a slow disk or link only makes it late.

import { type Clock, isCodedError, type Logger, sleep, toError } from "../base/index.ts";
import { type Group, notLeaderError, type RaftHost } from "../raft/index.ts";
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
  /** Of the system. */
  readonly clock: Clock;
  /** The one that this node goes by. */
  readonly agreed: Pick<Clock, "wallUs">;
  readonly logger: Logger;
  /** What this node is, for others who ask. */
  readonly kind: NodeKind | undefined;
  readonly versions: Versions;
};

export type MemberKind = { readonly node: number; readonly kind: NodeKind };
export type ClockOffset = { readonly node: number; readonly aheadMs: number };

type Ask = RosterNote & { readonly kind: "ask" };

/** Before a command is tried again. */
const retryMs = 100;
/** An answer is waited for so long before the command is sent again. */
const answerMs = 1_000;
/** For an answer on which something depends. No leader is elected over a link that is slower. */
const slowAnswerMs = 4_000;
/** Longer than an election. */
const patienceMs = 15_000;
/** Commands of others under way here; more are dropped, and come again. */
const asksMax = 64;
/** A node that drains says so twice a second; one that has started again says nothing. */
const drainingHeldMs = 2_000;

function unreached(): Error {
  const advice =
    "start the nodes that are down, and ask again; if a majority is lost for good, see " +
    "`flagstone cluster recover`";
  return clusterErrors.rosterUnreached({ waitedMs: patienceMs, advice });
}

function undecided(): Error {
  const advice =
    "it is not known whether the change was made, or will be when a majority is back; " +
    "see `flagstone cluster status`, or ask again, which is safe";
  return clusterErrors.rosterUnreached({ waitedMs: patienceMs, advice });
}

export class RosterClient {
  readonly #parts: RosterClientParts;
  readonly #waiting = new Map<number, (note: RosterNote) => void>();
  readonly #reads: ReadRounds;
  /** Commands of others under way here, by node and id. */
  readonly #asks = new Set<string>();
  /** Own commands that a leader may have, by id. */
  readonly #offered = new Set<number>();
  /** By node: when it last said that it drains. */
  readonly #drainsAtMs = new Map<number, number>();
  #nextId: number;
  #isReady = false;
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
    const id = ++this.#nextId;
    try {
      const told = new Promise<RosterNote>((resolve) => this.#waiting.set(id, resolve));
      const answer = await this.#insist(() => this.#attempt({ kind: "ask", id, command }, told));
      if (!answer.ok) throw clusterErrors.refused({ reason: answer.reason });
      return answer;
    } catch (error) {
      const isOpen = this.#offered.has(id) && isCodedError(error, "CLUSTER_ROSTER_UNREACHED");
      throw isOpen ? undecided() : error;
    } finally {
      this.#waiting.delete(id);
      this.#offered.delete(id);
    }
  }

  /**
   * As `change`, for what this node has decided as the leader: it is not passed on to a later one.
   * @throws CLUSTER_CHANGE_REFUSED, RAFT_NOT_LEADER.
   */
  async decree(command: RosterCommand): Promise<void> {
    const answer = await this.#propose(command);
    const { id: group, leader } = this.group;
    if (answer === undefined) throw notLeaderError({ group, leader, reason: "not taken" });
    if (!answer.ok) throw clusterErrors.refused({ reason: answer.reason });
  }

  /**
   * How far this node's wall clock is ahead of that of each other member of the roster that answers, in
   * ms: what the way of the question may explain is taken off. Waits for a majority of the voters, and
   * for the others a second, or with "all" four.
   * @throws CLUSTER_ROSTER_UNREACHED.
   */
  clockOffsets(of: "most" | "all" = "most"): Promise<ClockOffset[]> {
    const offsets = new Map<number, ClockOffset>();
    const ask = async (node: number): Promise<void> => {
      const offset = await this.#askTime(node, slowAnswerMs);
      if (offset !== undefined) offsets.set(node, offset);
    };
    return this.#insist(async () => {
      // Anew in each round: a member that was away learns them meanwhile.
      const { voters } = this.group.status().configuration;
      const others = voters.filter((node) => node !== this.group.node);
      // One that is silent holds up nobody for long; one that is slow counts in a later round.
      await this.#within(of === "all" ? slowAnswerMs : answerMs, Promise.all(others.map(ask)));
      const known = others.flatMap((node) => offsets.get(node) ?? []);
      const silentCount = others.length - known.length;
      return 2 * (voters.length - silentCount) > voters.length ? known : undefined;
    });
  }

  /** The same against the clock that this member goes by, where its system's has jumped alone. */
  agreedOffset(node: number): Promise<ClockOffset | undefined> {
    return this.#askTime(node, answerMs, "agreed");
  }

  /** The same of every site that answers within a second, whether they are a majority or not. */
  async heard(waitMs = answerMs): Promise<ClockOffset[]> {
    const others = [...this.roster.sites.values()].filter(
      ({ node, state }) => node !== this.group.node && state !== "left",
    );
    const answers = await Promise.all(others.map(({ node }) => this.#askTime(node, waitMs)));
    return answers.filter((answer) => answer !== undefined);
  }

  /** This node, and the sites that answer within four seconds. */
  async answering(): Promise<number[]> {
    const heard = await this.heard(slowAnswerMs);
    return [this.group.node, ...heard.map(({ node }) => node)];
  }

  /** What those nodes are, as far as they answer within four seconds and know what is asked. */
  async kinds(nodes: readonly number[]): Promise<MemberKind[]> {
    const answers = await Promise.all(nodes.map((node) => this.#askKind(node)));
    return answers.filter((answer) => answer !== undefined);
  }

  /** What those nodes speak, as far as they answer within four seconds; this one may be among them. */
  async spoken(nodes: readonly number[]): Promise<Map<number, Spoken>> {
    const found = new Map<number, Spoken>();
    const ask = async (node: number): Promise<void> => {
      const said = node === this.group.node ? this.#spoken() : await this.#askSpoken(node);
      if (said !== undefined) found.set(node, said);
    };
    await Promise.all(nodes.map(ask));
    return found;
  }

  /** By group, which of those nodes leads it, as far as they answer within a second. */
  async leaders(nodes: readonly number[]): Promise<Map<number, number>> {
    const found = new Map<number, number>();
    const question = (id: number): RosterNote => ({ kind: "leads", id, groups: undefined });
    const ask = async (node: number): Promise<void> => {
      const note = await this.#exchange(node, question, answerMs);
      if (note?.kind === "leads") for (const group of note.groups ?? []) found.set(group, node);
    };
    await Promise.all(nodes.map(ask));
    return found;
  }

  /** To all other sites, for whom it holds a short while: this node takes no leadership. */
  sayDraining(): void {
    for (const { node, state } of this.roster.sites.values()) {
      if (node !== this.group.node && state !== "left") this.#tell(node, { kind: "drains", id: 0 });
    }
  }

  /** A former release does not say so. */
  isDraining(node: number): boolean {
    const atMs = this.#drainsAtMs.get(node);
    return atMs !== undefined && this.#parts.clock.elapsedMs() - atMs < drainingHeldMs;
  }

  /** This node has started, and has what it missed. */
  beReady(): void {
    this.#isReady = true;
  }

  /** Whether that node says so within four seconds; undefined of a release that does not know. */
  async isReady(node: number): Promise<boolean | undefined> {
    if (node === this.group.node) return this.#isReady;
    const asking = this.#exchange(node, (id) => ({ kind: "ready", id, isReady: undefined }));
    // Answers keep their order: who gives this one and not the one before has passed over it.
    const spoken = await this.#askSpoken(node);
    const note = await this.#within(retryMs, asking);
    if (note?.kind === "ready") return note.isReady;
    return spoken === undefined ? false : undefined;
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
  async #attempt(ask: Ask, told: Promise<RosterNote>): Promise<RosterAnswer | undefined> {
    // Between two attempts an answer may have come.
    const isOpen = this.#waiting.has(ask.id);
    const leads = this.group.role === "leader";
    if (isOpen && !leads && !this.#tell(this.group.leader, ask)) return undefined;
    this.#offered.add(ask.id);
    if (isOpen && leads) return this.#propose(ask.command);
    const note = await this.#within(answerMs, told);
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

  async #askTime(
    node: number,
    waitMs: number,
    kind: "clock" | "agreed" = "clock",
  ): Promise<ClockOffset | undefined> {
    const { clock } = this.#parts;
    const sentMs = clock.elapsedMs();
    const note = await this.#exchange(node, (id) => ({ kind, id, wallUs: 0 }), waitMs);
    if (note?.kind !== kind) return undefined;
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

  #spoken(): Spoken {
    return { ...this.versions, inForce: this.roster.version };
  }

  async #askSpoken(node: number): Promise<Spoken | undefined> {
    const note = await this.#exchange(node, (id) => ({ kind: "speaks", id, spoken: undefined }));
    return note?.kind === "speaks" ? note.spoken : undefined;
  }

  async #exchange(
    to: number,
    noteOf: (id: number) => RosterNote,
    waitMs = slowAnswerMs,
  ): Promise<RosterNote | undefined> {
    const id = ++this.#nextId;
    if (!this.#tell(to, noteOf(id))) return undefined;
    const told = new Promise<RosterNote>((resolve) => this.#waiting.set(id, resolve));
    const note = await this.#within(waitMs, told);
    this.#waiting.delete(id);
    return note;
  }

  /** False when it was not taken. */
  #tell(to: number, note: RosterNote): boolean {
    return to !== 0 && this.#parts.host.tell(rosterGroup, to, encodeRosterNote(note));
  }

  /** Undefined when it has not come by then. */
  #within<T>(waitMs: number, coming: Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      const cancel = this.#parts.clock.schedule(waitMs, () => resolve(undefined));
      void coming.then(resolve, reject).finally(cancel);
    });
  }

  #onTold(from: number, data: Uint8Array): void {
    const note = decodeRosterNote(data);
    if (note === undefined) return;
    const { host, clock, agreed, kind } = this.#parts;
    if (note.kind === "ask") void this.#answer(from, note.id, note.command);
    else if (note.kind === "drains") this.#drainsAtMs.set(from, clock.elapsedMs());
    else if ("wallUs" in note && note.wallUs === 0) {
      this.#tell(from, { ...note, wallUs: (note.kind === "clock" ? clock : agreed).wallUs() });
    } else if (note.kind === "serves" && note.what === undefined) {
      if (kind === undefined) return; // an answer would be a question
      this.#tell(from, { ...note, what: kind });
    } else if (note.kind === "speaks" && note.spoken === undefined) {
      this.#tell(from, { ...note, spoken: this.#spoken() });
    } else if (note.kind === "ready" && note.isReady === undefined) {
      this.#tell(from, { ...note, isReady: this.#isReady });
    } else if (note.kind === "leads" && note.groups === undefined) {
      const led = host.status().filter(({ role, state }) => role === "leader" && state === "up");
      this.#tell(from, { ...note, groups: led.map(({ group }) => group) });
    } else {
      this.#waiting.get(note.id)?.(note);
      this.#waiting.delete(note.id);
    }
  }

  async #answer(from: number, id: number, command: RosterCommand): Promise<void> {
    const asking = `${from}/${id}`;
    // A repeat would give a slow disk more to write.
    if (this.#asks.has(asking)) return;
    if (this.#asks.size >= asksMax || this.group.role !== "leader") return;
    this.#asks.add(asking);
    try {
      const answer = await this.#propose(command);
      if (answer !== undefined) this.#tell(from, { kind: "answer", id, answer });
    } catch (error) {
      this.#parts.logger.error("cluster.roster_failed", { reason: toError(error).message });
    } finally {
      this.#asks.delete(asking);
    }
  }
}
