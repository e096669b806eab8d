// Optimistic transactions: the body reads applied state and schedules writes; what it read is
// checked for later writes when the shard decides. Reads do not see the transaction's own writes.
// They are of no snapshot, so what a body throws counts only where its reads pass that check too.

import type { CodedError } from "../../base/index.ts";
import { isCodedError } from "../../base/index.ts";
import type { MapEntry, MapTransaction, MapWrite } from "../api.ts";
import { invalid, isText } from "../arguments.ts";
import { storeErrors } from "../errors.ts";
import { mapKeyError } from "./keys.ts";

/** What a transaction wants to commit. */
export type Commit = {
  readonly attempt: number;
  /** Reads saw everything applied up to here. */
  readonly readUs: number;
  readonly reads: ReadSet;
  readonly present: readonly string[];
  readonly absent: readonly string[];
  readonly writes: readonly MapWrite[];
};

export type ReadSet = { readonly keys: readonly string[]; readonly prefixes: readonly string[] };

export const attemptsMax = 8;
export const transactionOperationsMax = 1_000;
export const transactionBytesMax = 1024 * 1024;
/** Reads and preconditions: each is remembered and checked at commit. */
export const transactionReadsMax = 10_000;
/** Each holds some KB. More than the calls of a broker's program, which has an error of its own. */
const underWayMax = 65_536;
/** As a write buffer. */
const underWayBytesMax = 256 * 1024 * 1024;

/** Transactions that have not ended, and what they have put. */
export type UnderWay = { count: number; sizeBytes: number };

/** What a transaction reads from and commits to. */
export interface TransactionHost {
  /** Reads from now on see everything applied up to here. */
  readUs(): number;
  get(key: string): Promise<MapEntry | undefined>;
  list(prefix: string, options: { countMax: number }): Promise<MapEntry[]>;
  commit(commit: Commit): Promise<number>;
  /** Resolves when reading again can show something new. */
  afterConflict(): Promise<void>;
  /** For too many under way, or too much. */
  refused(): void;
}

/**
 * Runs transactions until their commits meet no conflict. The first attempts race; those that lost
 * go on one at a time, in order, so that however many race for a key each of them comes through.
 */
export class TransactionRunner {
  readonly #host: TransactionHost;
  /** The last of those that lost their first attempt. */
  #lane: Promise<unknown> = Promise.resolve();
  readonly #underWay: UnderWay;
  /** One for all: who is refused makes many calls, and may keep each answer. */
  #tooMany: CodedError | undefined;

  /** `underWay`: runners that share it are bounded together. */
  constructor(host: TransactionHost, underWay: UnderWay = { count: 0, sizeBytes: 0 }) {
    this.#host = host;
    this.#underWay = underWay;
  }

  /** @throws STORE_TX_CONFLICT after 8 attempts; STORE_LIMIT_REACHED. */
  async run<T>(body: TransactionBody<T>): Promise<{ timeUs: number; value: T }> {
    if (this.#underWay.count >= underWayMax) {
      this.#host.refused();
      const limit = "the number of transactions under way";
      this.#tooMany ??= storeErrors.limitReached({ limit, max: underWayMax });
      throw this.#tooMany;
    }
    this.#underWay.count++;
    try {
      const outcome = await this.#attempt(body, 1);
      if (outcome !== "conflict") return outcome;
      const turn = this.#lane.then(() => this.#retry(body));
      this.#lane = turn.catch(() => undefined); // told to the caller of this one
      return await turn;
    } finally {
      this.#underWay.count--;
    }
  }

  async #retry<T>(body: TransactionBody<T>): Promise<{ timeUs: number; value: T }> {
    for (let attempt = 2; ; attempt++) {
      await this.#host.afterConflict();
      const outcome = await this.#attempt(body, attempt);
      if (outcome !== "conflict") return outcome;
    }
  }

  async #attempt<T>(
    body: TransactionBody<T>,
    attempt: number,
  ): Promise<{ timeUs: number; value: T } | "conflict"> {
    const tx = new Transaction(this.#host, attempt, this.#underWay);
    let value: T;
    try {
      value = await body(tx);
    } catch (error) {
      const commit = tx.finish();
      const isOvertaken = attempt < attemptsMax && (await this.#isOvertaken(commit));
      tx.release();
      if (isOvertaken) return "conflict";
      throw error;
    }
    try {
      return { timeUs: await this.#host.commit(tx.finish()), value };
    } catch (error) {
      if (!isCodedError(error, "STORE_TX_CONFLICT") || attempt >= attemptsMax) throw error;
      return "conflict";
    } finally {
      tx.release();
    }
  }

  /** Commits the reads alone. False also where that fails: the body's error says more. */
  async #isOvertaken(commit: Commit): Promise<boolean> {
    if (commit.reads.keys.length + commit.reads.prefixes.length === 0) return false;
    return this.#host.commit({ ...commit, present: [], absent: [], writes: [] }).then(
      () => false,
      (error: unknown) => isCodedError(error, "STORE_TX_CONFLICT"),
    );
  }
}

export type TransactionBody<T> = (tx: MapTransaction) => Promise<T>;

class Transaction implements MapTransaction {
  readonly #host: TransactionHost;
  readonly #underWay: UnderWay;
  readonly #attempt: number;
  readonly #readUs: number;
  readonly #keys = new Set<string>();
  readonly #prefixes = new Set<string>();
  readonly #present = new Set<string>();
  readonly #absent = new Set<string>();
  readonly #writes = new Map<string, Uint8Array | undefined>();
  #bytes = 0;
  #hasEnded = false;

  constructor(host: TransactionHost, attempt: number, underWay: UnderWay) {
    this.#host = host;
    this.#underWay = underWay;
    this.#attempt = attempt;
    this.#readUs = host.readUs();
  }

  async get(key: string): Promise<MapEntry | undefined> {
    this.#remember(this.#keys, key);
    return this.#host.get(key);
  }

  async list(prefix: string, countMax: number): Promise<MapEntry[]> {
    this.#remember(this.#prefixes, prefix);
    return this.#host.list(prefix, { countMax });
  }

  put(key: string, value: Uint8Array): void {
    if (!(value instanceof Uint8Array)) throw invalid("a value", "bytes");
    // A copy: the caller may use its memory again before the commit.
    this.#schedule([key], Buffer.from(value));
  }

  delete(key: string): void {
    this.#schedule([key], undefined);
  }

  async deletePrefix(prefix: string): Promise<number> {
    const before = new Map([...this.#writes].filter(([key]) => key.startsWith(prefix)));
    // One more than may be deleted: the limit refuses it.
    const there = await this.list(prefix, transactionOperationsMax + 1);
    const keys = new Set([...before.keys(), ...there.map(({ key }) => key)]);
    // What was put since the call stays: each put has a value of its own.
    const isUnchanged = (key: string) => this.#writes.get(key) === before.get(key);
    this.#schedule([...keys].filter(isUnchanged), undefined);
    return there.length;
  }

  assertPresent(key: string): void {
    this.#remember(this.#present, key);
  }

  assertAbsent(key: string): void {
    this.#remember(this.#absent, key);
  }

  #remember(set: Set<string>, name: string): void {
    if (this.#hasEnded) throw invalid("tx", "running");
    // It may be sent to the leader.
    if (!isText(name)) throw invalid("a key or prefix", "text");
    const reads = this.#keys.size + this.#prefixes.size + this.#present.size + this.#absent.size;
    if (reads >= transactionReadsMax && !set.has(name)) {
      throw storeErrors.limitReached({ limit: "reads of a transaction", max: transactionReadsMax });
    }
    set.add(name);
  }

  finish(): Commit {
    this.#hasEnded = true;
    return {
      attempt: this.#attempt,
      readUs: this.#readUs,
      reads: { keys: [...this.#keys], prefixes: [...this.#prefixes] },
      present: [...this.#present],
      absent: [...this.#absent],
      writes: [...this.#writes].map(([key, value]) => ({ key, value })),
    };
  }

  /** Once, behind `finish`. */
  release(): void {
    this.#underWay.sizeBytes -= this.#bytes;
  }

  /** All or none: the body may catch the refusal, and commit. REQUIRES: no key twice. */
  #schedule(keys: readonly string[], value: Uint8Array | undefined): void {
    if (this.#hasEnded) throw invalid("tx", "running");
    let [operations, bytes] = [this.#writes.size, this.#bytes];
    for (const key of keys) {
      // Not left to the commit: what has no length would spoil the sum of all transactions.
      const keyError = mapKeyError(key);
      if (keyError !== undefined) throw keyError;
      if (!this.#writes.has(key)) operations++;
      bytes += key.length + (value?.length ?? 0);
    }
    const error = limitError(operations, bytes);
    if (error !== undefined) throw error;
    const allBytes = this.#underWay.sizeBytes + bytes - this.#bytes;
    if (allBytes > underWayBytesMax) {
      this.#host.refused();
      const limit = "bytes of all transactions under way";
      throw storeErrors.limitReached({ limit, max: underWayBytesMax });
    }
    for (const key of keys) this.#writes.set(key, value);
    this.#underWay.sizeBytes = allBytes;
    this.#bytes = bytes;
  }
}

/** One operation may be as large as an entry; several share the transaction's bytes. */
function limitError(operations: number, bytes: number): CodedError | undefined {
  if (operations > transactionOperationsMax) {
    return storeErrors.limitReached({
      limit: "operations of a transaction",
      max: transactionOperationsMax,
    });
  }
  if (operations > 1 && bytes > transactionBytesMax) {
    return storeErrors.limitReached({ limit: "bytes of a transaction", max: transactionBytesMax });
  }
  return undefined;
}
