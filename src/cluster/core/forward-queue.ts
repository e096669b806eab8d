// Requests of a node on their way to the leader of a shard: in batches, under a writer of the node,
// in order, and again from the first unanswered when an answer does not come or the leader changes.
//
// Keeps: one batch is under way at a time, and what comes meanwhile makes the next; a request keeps its
// sequence until it is answered, so that it counts once whoever takes it; its owner hears one answer,
// once the replica of this node shows what was decided.
// A request older than the limit is told to be of unknown fate, and stays until the leader answers:
// what a leader cannot take now (no quorum, no room in its log) is held back so long.
// Messages get half of its room, and are told to come again: the releases and claims of their
// publishers, which nobody holds back, find the other half.
// A claim passes what other publishers have waiting: a CONNACK waits for it.
// Sans-IO: calls and ticks in, messages out.

import type { CodedError } from "../../base/index.ts";
import {
  type Decided,
  type ShardRequest,
  storeErrors,
  writerIdleUsMax,
} from "../../store/index.ts";
import { clusterErrors } from "../errors.ts";
import type { ForwardMessage, Verdict } from "./forward-codec.ts";
import { ownedRequest, requestBytes } from "./request-codec.ts";

export type ForwardSettings = {
  /** Waiting requests of one shard; refused at the brim. */
  readonly requestsMax: number;
  readonly requestsBytesMax: number;
  readonly batchRequestsMax: number;
  readonly batchBytesMax: number;
  /** Without an answer for so long a message is sent again; later, where answers have been slow. */
  readonly answerMs: number;
  /** Then whoever waits is told that the fate is unknown. */
  readonly waitMs: number;
};

export const defaultForwardSettings: ForwardSettings = {
  requestsMax: 10_000,
  requestsBytesMax: 16 * 1024 * 1024,
  batchRequestsMax: 512,
  batchBytesMax: 512 * 1024,
  answerMs: 1_000,
  waitMs: 15_000,
};

type ForwardWriter = {
  readonly shard: number;
  readonly name: string;
  /** Beyond those of earlier starts of this node: the answer to an opening names no writer. */
  readonly lastToken: number;
};

type Asked = {
  readonly sinceMs: number;
  /** Undefined once its owner has been told. */
  done: Decided | undefined;
};

type Waiting = Asked & { request: ShardRequest; readonly bytes: number };

/** Decided, and not yet applied by the replica of this node. Its bytes are let go: none counts them. */
type Landing = Asked & { readonly verdict: Verdict };

/** The replica of the shard at this node. */
export type LandingPlace = {
  /** Applied up to here. */
  appliedUs(): number;
  /** Calls `land` once it has applied this time. */
  awaits(timeUs: number): void;
};

/** Whom a message is for: the node that leads, 0 when none is known. */
export type SendForward = (to: number, message: ForwardMessage) => void;

/**
 * How long an answer is waited for, in multiples of `answerMs`; doubled each time that none comes.
 * A new leader is known before its claim is applied, and decides nothing until then: a batch is soon
 * repeated. A repeated opening makes the one before void: a slow leader must get the time for one,
 * and gets more than the most once a late answer has shown that it needs it. A batch gets twice what
 * the one before took: each repeat is more for a link or a disk that is slow already.
 */
export const patience = { forNewLeader: 1 / 8, usual: 1, most: 4 };

/**
 * A writer idle for longer is opened anew before it sends. A full table may have dropped it,
 * and what is then refused cannot be told from a repeat whose result is forgotten.
 */
const idleMsMax = writerIdleUsMax / 1_000 / 2;

export class ForwardQueue {
  readonly #shard: number;
  readonly #name: string;
  readonly #settings: ForwardSettings;
  readonly #send: SendForward;
  readonly #place: LandingPlace;
  readonly #landing: Landing[] = [];
  /** In order; the first has the sequence `#first`. */
  readonly #waiting: Waiting[] = [];
  #bytes = 0;
  /** Of the writer; undefined until it is opened. */
  #epoch: number | undefined;
  #first = 1;
  /** Requests under way; 0: none. */
  #sent = 0;
  #sentMs = 0;
  /** When the batch that is under way went to this leader first. */
  #firstSentMs = 0;
  #patience = patience.usual;
  #token: number;
  #isOpening = false;
  /** The first asking of this leader for the opening that is under way. */
  #firstAsking = { token: 0, sentMs: 0 };
  #leader = 0;
  /** One for all: an error with its stack costs more than a message. */
  #crowded: CodedError | undefined;

  constructor(
    { shard, name, lastToken }: ForwardWriter,
    send: SendForward,
    place: LandingPlace,
    settings = defaultForwardSettings,
  ) {
    this.#shard = shard;
    this.#name = name;
    this.#token = lastToken;
    this.#send = send;
    this.#place = place;
    this.#settings = settings;
  }

  get waitingCount(): number {
    return this.#waiting.length;
  }

  /** A full batch is ready behind the one under way: more would only wait. */
  get isBusy(): boolean {
    const { batchRequestsMax, batchBytesMax } = this.#settings;
    const count = this.#waiting.length + this.#landing.length;
    return count > 2 * batchRequestsMax || this.#bytes > 2 * batchBytesMax;
  }

  ask(request: ShardRequest, nowMs: number, done: Decided): void {
    const bytes = requestBytes(request);
    const refusal = isMessage(request) ? this.#messageRefusal() : this.#refusalOf(bytes);
    if (refusal !== undefined) return done(refusal, 0, 0);
    const waiting = { request, sinceMs: nowMs, bytes, done };
    if (request.kind !== "claim") this.#waiting.push(waiting);
    else this.#waiting.splice(this.#placeOfClaim(request.item.publisher), 0, waiting);
    this.#bytes += bytes;
    this.#pump(nowMs);
  }

  /** Behind what was sent, whose sequences are given. */
  #placeOfClaim(publisher: string): number {
    const lastKept = this.#waiting.findLastIndex(
      ({ request }, at) => at < this.#sent || (publisherOf(request) ?? publisher) === publisher,
    );
    return lastKept + 1;
  }

  /** Whatever its size: a small one must not pass a large one that is to come again. */
  #messageRefusal(): CodedError | undefined {
    const { requestsMax, requestsBytesMax } = this.#settings;
    const count = this.#waiting.length + this.#landing.length;
    if (count < requestsMax / 2 && this.#bytes < requestsBytesMax / 2) return undefined;
    this.#crowded ??= clusterErrors.forwardsCrowded({ shard: this.#shard });
    return this.#crowded;
  }

  #refusalOf(bytes: number): CodedError | undefined {
    const { requestsMax, requestsBytesMax } = this.#settings;
    const isFull =
      this.#waiting.length + this.#landing.length >= requestsMax ||
      (this.#bytes > 0 && this.#bytes + bytes > requestsBytesMax);
    if (!isFull) return undefined;
    return storeErrors.limitReached({ limit: "forwarded writes", max: requestsMax });
  }

  /** The leader as far as this node knows; what is under way to another is sent again. */
  setLeader(node: number, nowMs: number): void {
    if (node === this.#leader) return;
    this.#leader = node;
    this.#patience = this.#epoch === undefined ? patience.usual : patience.forNewLeader;
    this.#isOpening = false;
    this.#firstSentMs = nowMs;
    this.#again(nowMs);
  }

  tick(nowMs: number): void {
    const { answerMs, waitMs } = this.#settings;
    for (const asked of [...this.#landing, ...this.#waiting]) {
      if (nowMs - asked.sinceMs >= waitMs) this.#lose(asked);
    }
    const isUnderWay = this.#isOpening || this.#sent > 0;
    if (!isUnderWay || nowMs - this.#sentMs < answerMs * this.#patience) return;
    this.#patience = Math.min(2 * this.#patience, patience.most);
    this.#again(nowMs);
  }

  /** An answer, whenever it was sent. */
  receive(message: ForwardMessage, nowMs: number): void {
    if (message.kind === "opened") this.#opened(message, nowMs);
    else if (message.kind === "answers") this.#answered(message, nowMs);
  }

  /** The node stops: what is under way may yet happen. */
  close(): void {
    for (const landing of this.#landing.splice(0)) this.#lose(landing);
    for (const waiting of this.#waiting.splice(0)) this.#lose(waiting);
    this.#bytes = 0;
  }

  /** The replica of this node has applied more. */
  land(): void {
    const appliedUs = this.#place.appliedUs();
    for (let first = this.#landing[0]; first !== undefined; first = this.#landing[0]) {
      if (first.verdict.timeUs > appliedUs) return;
      this.#landing.shift();
      this.#tell(first, undefined, first.verdict);
    }
  }

  #opened({ token, epoch }: { token: number; epoch: number }, nowMs: number): void {
    if (!this.#isOpening || token < this.#firstAsking.token || token > this.#token) return;
    if (token < this.#token) {
      const { answerMs, waitMs } = this.#settings;
      const neededMs = Math.min(2 * (nowMs - this.#firstAsking.sentMs), waitMs);
      this.#patience = Math.max(this.#patience, neededMs / answerMs);
      return;
    }
    this.#isOpening = false;
    this.#epoch = epoch;
    this.#patience = patience.usual;
    this.#first = 1;
    this.#pump(nowMs);
  }

  #answered(message: ForwardMessage & { kind: "answers" }, nowMs: number): void {
    const { epoch, first, verdicts, fenced } = message;
    if (epoch !== this.#epoch) return; // to an earlier writer
    const { answerMs, waitMs } = this.#settings;
    // A leader that says "not now" is not slow, and has to be asked again.
    const isWhole = verdicts.length >= this.#sent;
    if (first === this.#first && !isWhole)
      this.#patience = Math.min(this.#patience, patience.usual);
    const neededMs = isWhole ? Math.min(2 * (nowMs - this.#firstSentMs), waitMs / 2) : 0;
    for (const [at, verdict] of verdicts.entries()) {
      // Those before were answered already; nothing is answered that was not sent.
      if (first + at !== this.#first || this.#sent === 0) continue;
      const waiting = this.#waiting.shift() as Waiting;
      this.#first++;
      this.#sent--;
      this.#patience = Math.max(patience.usual, neededMs / answerMs);
      this.#bytes -= waiting.bytes;
      this.#landing.push({ sinceMs: waiting.sinceMs, done: waiting.done, verdict });
    }
    this.land();
    const last = this.#landing.at(-1);
    if (last !== undefined) this.#place.awaits(last.verdict.timeUs);
    if (fenced) this.#reopen();
    // What the leader did not take is sent again when the time is up.
    if (this.#sent === 0) this.#pump(nowMs);
  }

  // Its sequences are forgotten there: what is unanswered may have happened, and is not repeated.
  #reopen(): void {
    for (const waiting of this.#waiting.splice(0, this.#sent)) {
      this.#bytes -= waiting.bytes;
      this.#lose(waiting);
    }
    this.#sent = 0;
    this.#epoch = undefined;
    this.#patience = patience.usual;
  }

  #again(nowMs: number): void {
    if (this.#isOpening) this.#sendOpening(nowMs);
    else if (this.#sent > 0) this.#sendBatch(this.#sent, nowMs);
    else this.#pump(nowMs);
  }

  #pump(nowMs: number): void {
    if (this.#leader === 0 || this.#isOpening || this.#sent > 0) return;
    if (this.#waiting.length === 0) return;
    if (nowMs - this.#sentMs > idleMsMax) this.#epoch = undefined;
    if (this.#epoch === undefined) {
      this.#isOpening = true;
      this.#firstAsking = { token: this.#token + 1, sentMs: nowMs };
      return this.#sendOpening(nowMs);
    }
    const { batchRequestsMax, batchBytesMax } = this.#settings;
    let count = 0;
    let bytes = 0;
    for (const waiting of this.#waiting) {
      bytes += waiting.bytes;
      if (count > 0 && (count >= batchRequestsMax || bytes > batchBytesMax)) break;
      count++;
    }
    this.#firstSentMs = nowMs;
    this.#sendBatch(count, nowMs);
  }

  #sendOpening(nowMs: number): void {
    this.#sentMs = nowMs;
    this.#send(this.#leader, { kind: "open", token: ++this.#token, name: this.#name });
  }

  #sendBatch(count: number, nowMs: number): void {
    this.#sent = count;
    this.#sentMs = nowMs;
    const epoch = this.#epoch;
    if (this.#leader === 0 || epoch === undefined) return;
    const requests = this.#waiting.slice(0, count).map(({ request }) => request);
    const place = { name: this.#name, epoch, first: this.#first };
    this.#send(this.#leader, { kind: "batch", ...place, requests });
  }

  #lose(asked: Waiting | Landing): void {
    if (asked.done === undefined) return;
    // It may stay, and what was lent goes back to its owner.
    if ("request" in asked) asked.request = ownedRequest(asked.request);
    this.#tell(asked, storeErrors.fateUnknown({ shard: this.#shard }), { timeUs: 0, refusal: 0 });
  }

  #tell(asked: Asked, error: CodedError | undefined, { timeUs, refusal }: Verdict): void {
    const { done } = asked;
    asked.done = undefined;
    done?.(error, timeUs, refusal);
  }
}

/** Of a message or its release; undefined for all else. */
function publisherOf(asked: ShardRequest): string | undefined {
  if (asked.kind === "append") return asked.request.publisher;
  if (asked.kind === "run") return asked.run.publisher;
  return asked.kind === "release" ? asked.item.publisher : undefined;
}

/** Not one under a writer of its own, as a will is. */
function isMessage(asked: ShardRequest): boolean {
  return asked.kind === "run" || (asked.kind === "append" && asked.request.writer === undefined);
}
