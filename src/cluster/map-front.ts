// A map shard at any node of a cluster: reads are of the replica here, writes go to whoever leads it.
//
// Keeps: a transaction reads what the replica has applied; the leader judges its reads against all that
// was written since, wherever; whoever is told of a write finds it in the next read here.
// Room is asked for here: a write that the leader held back would hold up the progress behind it.

import type { Cancel } from "../base/index.ts";
import type {
  Decided,
  MapEntry,
  MapGuard,
  MapPage,
  MapReplica,
  MapShard,
  MapTransaction,
  MapWatcher,
  MapWrite,
  MatchPage,
  ShardRequest,
} from "../store/index.ts";
import { errorOf, storeErrors, TransactionRunner, withOwnValues } from "../store/index.ts";
import { partsMax, requestBytes } from "./core/request-codec.ts";

/** Sends a request on its way; `done` runs once. */
export type Ask = (request: ShardRequest, done: Decided) => void;

export class MapFront implements MapShard {
  readonly #replica: MapReplica;
  readonly #ask: Ask;
  readonly #transactions: TransactionRunner;

  constructor(replica: MapReplica, ask: Ask) {
    this.#replica = replica;
    this.#ask = ask;
    this.#transactions = new TransactionRunner({
      get: (key) => replica.get(key),
      list: (prefix, options) => replica.list(prefix, options),
      readUs: () => replica.appliedUs,
      commit: (commit) => {
        const refusal = replica.roomRefusal(commit.writes);
        if (refusal !== undefined) return Promise.reject(refusal);
        return new Promise((resolve, reject) => {
          this.#write({ kind: "commit", commit }, commit.writes, (error, timeUs) =>
            error === undefined ? resolve(timeUs) : reject(error),
          );
        });
      },
      // What it lost to is applied here when it is told so.
      afterConflict: () => Promise.resolve(),
      refused: () => void replica.counters.transactionsRefused++,
    });
  }

  get number(): number {
    return this.#replica.number;
  }

  get appliedUs(): number {
    return this.#replica.appliedUs;
  }

  get(key: string): Promise<MapEntry | undefined> {
    return this.#replica.get(key);
  }

  list(prefix: string, options: MapPage): Promise<MapEntry[]> {
    return this.#replica.list(prefix, options);
  }

  scan(prefix: string, visit: (key: string, value: Buffer) => void): Promise<void> {
    return this.#replica.scan(prefix, visit);
  }

  match(prefix: string, filter: string, options: MatchPage): ReturnType<MapShard["match"]> {
    return this.#replica.match(prefix, filter, options);
  }

  write(
    writes: readonly MapWrite[],
    guards: readonly MapGuard[],
    done: Parameters<MapShard["write"]>[2],
    admission?: "admitted",
  ): void {
    const refusal = admission === "admitted" ? undefined : this.#replica.roomRefusal(writes);
    if (refusal !== undefined) return done(refusal, 0);
    // No leader would read it, and it would hold up all behind it for good.
    if (Math.max(writes.length, guards.length) > partsMax) {
      return done(storeErrors.limitReached({ limit: "keys of a write", max: partsMax }), 0);
    }
    this.#write({ kind: "write", writes, guards }, writes, done);
  }

  transact<T>(body: (tx: MapTransaction) => Promise<T>): Promise<{ timeUs: number; value: T }> {
    return this.#transactions.run(body);
  }

  watch(prefix: string, watcher: MapWatcher): Cancel {
    return this.#replica.watch(prefix, watcher);
  }

  barrier(): Promise<void> | undefined {
    return this.#replica.barrier();
  }

  #write(
    request: ShardRequest,
    writes: readonly MapWrite[],
    done: Parameters<MapShard["write"]>[2],
  ): void {
    const { failure } = this.#replica;
    const error =
      failure ??
      this.#replica.writesError(writes) ??
      this.#replica.sizeError(requestBytes(request));
    if (error !== undefined) return done(error, 0);
    // It is encoded later, and again for each leader. A transaction has copied its values itself.
    const kept = request.kind === "write" ? { ...request, writes: withOwnValues(writes) } : request;
    this.#ask(kept, (lost, timeUs, refusal) => {
      const why = lost ?? errorOf(refusal, request);
      done(why, why === undefined ? timeUs : 0);
    });
  }
}
