// Questions of a node without a replica of a shard to one that has one, and their answers there.
//
// Keeps: a question goes to one replica, once: the leader first, and after each failure the next. Who
// works on an answer says so, so that only silence ends a wait; a wait that was in vain doubles the
// next of its kind. What is asked and answered is the store's, and the same at every replica.

import { type Cancel, type Clock, isCodedError, type Logger, toError } from "../base/index.ts";
import type { NodeId } from "../raft/index.ts";
import { storeErrors } from "../store/index.ts";
import type { Board } from "./board.ts";
import { type AskNote, decodeAskNote, encodeAskNote } from "./core/board-codec.ts";
import type { ClusterCounters } from "./counters.ts";

export type ReplicaAsksParts = {
  readonly node: NodeId;
  readonly board: Pick<Board, "viewOf" | "leaderOf" | "isElsewhere">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly counters: ClusterCounters;
  /** Where it shall stand: asked while no leader has said where it does. */
  readonly placed: (shard: number) => readonly NodeId[];
  readonly send: (shard: number, to: NodeId, bytes: Uint8Array) => boolean;
  /** Of the replica here; undefined while it is not open. */
  readonly answer: (shard: number, question: Uint8Array) => Promise<Uint8Array> | undefined;
};

type Open = {
  readonly shard: number;
  readonly to: NodeId;
  /** Whose word it was sent by. */
  readonly leader: NodeId;
  /** Shard and kind of the question: pages take longer than barriers. */
  readonly sort: string;
  heardMs: number;
  resolve(answer: Uint8Array): void;
  reject(error: Error): void;
};

const workingMs = 500;
/** Three words that it is being worked on. */
const silentMsMin = 1_500;
const silentMsMax = 24_000;
/** Questions of others that are worked on here; more are refused, and go to the next replica. */
const answeringMax = 8_192;
const nothing = new Uint8Array(0);

export class ReplicaAsks {
  readonly #parts: ReplicaAsksParts;
  readonly #open = new Map<number, Open>();
  /** By shard: how many replicas were passed over since this leader is known. */
  readonly #passed = new Map<number, { readonly leader: NodeId; count: number }>();
  readonly #silentMs = new Map<string, number>();
  #answering = 0;
  #lastId: number;
  #isClosed = false;

  constructor(parts: ReplicaAsksParts) {
    this.#parts = parts;
    // Answers to an earlier start of this node are not taken for those to this one.
    this.#lastId = Math.floor(parts.clock.wallUs());
  }

  /** @throws STORE_REPLICA_UNREACHED: the next asking goes to another; STORE_CLOSED. */
  ask(shard: number, body: Uint8Array): Promise<Uint8Array> {
    const { board, clock, counters, send } = this.#parts;
    return new Promise((resolve, reject) => {
      if (this.#isClosed) return reject(storeErrors.closed());
      const id = ++this.#lastId;
      const place = { shard, to: this.#choose(shard), leader: board.leaderOf(shard) };
      const sort = `${shard}/${body[0]}`;
      this.#open.set(id, { ...place, sort, heardMs: clock.elapsedMs(), resolve, reject });
      counters.replicaQuestions++;
      if (!send(shard, place.to, encodeAskNote({ kind: "question", id, body }))) this.#fail(id);
    });
  }

  /** A note of another node; checked, and never trusted. */
  receive(shard: number, from: NodeId, bytes: Uint8Array): void {
    const note = decodeAskNote(bytes);
    if (note === undefined || this.#isClosed) return;
    if (note.kind === "question") return void this.#answer(shard, from, note);
    const open = this.#open.get(note.id);
    if (open?.to !== from || open.shard !== shard) return;
    if (note.kind === "refused") return this.#fail(note.id);
    const nowMs = this.#parts.clock.elapsedMs();
    this.#allow(open, 2 * (nowMs - open.heardMs));
    open.heardMs = nowMs;
    if (note.kind === "working") return;
    this.#open.delete(note.id);
    this.#parts.counters.replicaBytesTaken += bytes.length;
    open.resolve(note.body);
  }

  tick(): void {
    const { clock, board } = this.#parts;
    for (const [id, open] of this.#open) {
      const silentMs = clock.elapsedMs() - open.heardMs;
      const isLate = silentMs >= (this.#silentMs.get(open.sort) ?? silentMsMin);
      const isOvertaken = silentMs >= silentMsMin && board.leaderOf(open.shard) !== open.leader;
      if (isLate) this.#allow(open, 2 * silentMs);
      if (isLate || isOvertaken) this.#fail(id);
    }
  }

  close(): void {
    this.#isClosed = true;
    for (const { reject } of this.#open.values()) reject(storeErrors.closed());
    this.#open.clear();
  }

  #allow({ sort }: Open, silentMs: number): void {
    if (silentMs <= silentMsMin) this.#silentMs.delete(sort);
    else this.#silentMs.set(sort, Math.min(silentMs, silentMsMax));
  }

  /** 0 where none is known. */
  #choose(shard: number): NodeId {
    const { board, placed, node } = this.#parts;
    const { leader = 0, configuration } = board.viewOf(shard) ?? {};
    const nodes = new Set([leader, ...(configuration?.voters ?? []), ...placed(shard)]);
    const others = [...nodes].filter((each) => each !== 0 && each !== node);
    if (this.#passed.get(shard)?.leader !== leader) this.#passed.set(shard, { leader, count: 0 });
    return others[(this.#passed.get(shard)?.count ?? 0) % others.length] ?? 0;
  }

  #fail(id: number): void {
    const open = this.#open.get(id);
    if (open === undefined) return;
    const { shard, to } = open;
    this.#open.delete(id);
    const isChosen = this.#choose(shard) === to;
    const passed = this.#passed.get(shard);
    if (isChosen && passed !== undefined) passed.count++;
    this.#parts.counters.replicaQuestionsFailed++;
    open.reject(storeErrors.replicaUnreached({ shard }));
  }

  async #answer(shard: number, from: NodeId, { id, body }: AskNote): Promise<void> {
    const { board, clock, logger, send, answer } = this.#parts;
    const say = (kind: AskNote["kind"], said: Uint8Array = nothing): boolean =>
      !this.#isClosed && send(shard, from, encodeAskNote({ kind, id, body: said }));
    // One that hears of no leader may be far behind the others.
    const serves = !board.isElsewhere(shard) && board.leaderOf(shard) !== 0;
    if (!serves || this.#answering >= answeringMax) return void say("refused");
    const work = (): Cancel =>
      clock.schedule(workingMs, () => {
        if (say("working")) cancel = work();
      });
    let cancel = work();
    this.#answering++;
    try {
      const answered = await answer(shard, body);
      if (answered === undefined || !say("answer", answered)) say("refused");
    } catch (error) {
      const reason = toError(error).message;
      if (!isCodedError(error)) logger.error("cluster.answer_failed", { shard, reason });
      say("refused");
    } finally {
      this.#answering--;
      cancel();
    }
  }
}
