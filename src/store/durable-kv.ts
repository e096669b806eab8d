// A key-value store that survives its own failed writes: a failed batch closes the store, which is
// opened again, and the batch is written again, for as long as it takes.
//
// Batches are idempotent (absolute puts and deletes), so writing one twice does no harm; opening
// puts what was written before into synced tables. A failed sync is another matter: what the
// volume kept of it is not known, so it is not repeated and the owner has to give up, unless all
// it lacked was space or a descriptor. While the volume is full or sick the caller's data stays in
// its memory, which the write buffer bounds. A store is not closed before there is room to open it
// again: reads go on until then.
// Damage is another matter again: no waiting mends it. The store is condemned, so that the next start
// mends it from its files, and everything fails from then on.

import { type Clock, type CodedError, isCodedError, type Logger, toError } from "../base/index.ts";
import type {
  Kv,
  KvBatch,
  KvCursor,
  KvDriver,
  KvOptions,
  KvRange,
  KvTextKey,
  KvTextRange,
  KvTextVisit,
} from "../kv/index.ts";
import { storeErrors } from "./errors.ts";
import type { HangWatch } from "./hang-watch.ts";
import { isStoreShortage } from "./room-wait.ts";
import { WriteBack } from "./write-back.ts";

/** First and longest wait between attempts. */
const retryDelayMsMin = 100;
const retryDelayMsMax = 5_000;
/** Between two looks for room. */
const roomPauseMs = 250;
/** Rows of one page of a scan: so few that they are collected young. */
const pageRows = 250;

export const kvCounterHelp = {
  skimsGivenUp: "reads of LevelDB's tables that met one gone or damaged, and went on another way",
  hangs: "times a call of a slab was found to last for more than 10 s",
};

export type DurableKvParts = {
  readonly driver: KvDriver;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly counters?: { skimsGivenUp: number };
  readonly hangs?: HangWatch;
};

export class DurableKv {
  readonly path: string;
  readonly #parts: DurableKvParts;
  readonly #options: KvOptions;
  readonly #writeBack: WriteBack;
  #kv: Kv;
  #syncsUnderWay = 0;
  #writingBack: Promise<void> | undefined;
  /** The system tells it only once: the next sync would seem to succeed. */
  #writeBackFailure: CodedError | undefined;
  /** What the last sync proved, for the next opening. */
  #proof: Uint8Array | undefined;
  /** Set for good when the store turned out to be damaged. */
  #damage: CodedError | undefined;
  #isSuspected = false;
  /** From a failure until it takes writes again. */
  #reopening: Promise<void> | undefined;
  /** The first part of that, in which the store that has failed is still read. */
  #awaitsRoom = false;
  #endPause: (() => void) | undefined;
  #closing: Promise<void> | undefined;

  private constructor(path: string, kv: Kv, options: KvOptions, parts: DurableKvParts) {
    this.path = path;
    this.#kv = kv;
    this.#options = options;
    this.#parts = parts;
    this.#proof = options.proof;
    this.#writeBack = new WriteBack(parts.clock, path, () => this.#beginWriteBack());
  }

  static async open(path: string, options: KvOptions, parts: DurableKvParts): Promise<DurableKv> {
    const ended = parts.hangs?.begin("open", path);
    try {
      return new DurableKv(path, await parts.driver.open(path, options), options, parts);
    } finally {
      ended?.();
    }
  }

  /** What the last sync proved; undefined when there was none since it was made. */
  get proof(): Uint8Array | undefined {
    return this.#proof;
  }

  /** Known to have no row; false says nothing. */
  get isEmpty(): boolean {
    return this.#kv.isEmpty === true && this.#reopening === undefined && this.#damage === undefined;
  }

  get(key: Uint8Array): Promise<Buffer | undefined> {
    if (this.isEmpty) return Promise.resolve(undefined);
    return this.steady(() => this.#kv.get(key), this.#parts.hangs);
  }

  getMany(keys: readonly Uint8Array[]): Promise<Array<Buffer | undefined>> {
    return this.steady(() => this.#kv.getMany(keys));
  }

  cursor(range: KvTextRange): Promise<KvCursor<KvTextKey>>;
  cursor(range: KvRange): Promise<KvCursor>;
  async cursor(range: KvRange): Promise<KvCursor<KvTextKey>> {
    await this.#readable();
    return this.#kv.cursor(range);
  }

  /**
   * `read` begins anew when the store was opened again under it: a write that fails closes it for
   * everybody, and whoever reads knows nothing of that. `hangs`: for a read that is always short.
   */
  async steady<T>(read: () => Promise<T>, hangs?: HangWatch): Promise<T> {
    for (;;) {
      await this.#readable();
      const kv = this.#kv;
      const ended = hangs?.begin("read", this.path);
      try {
        return await read();
      } catch (error) {
        if (!this.#isOpenedAnew(kv, error)) throw error;
      } finally {
        ended?.();
      }
    }
  }

  /** All rows of a range, in order, page by page. */
  scan(range: KvTextRange, visit: (key: KvTextKey, value: Buffer) => void): Promise<void>;
  scan(range: KvRange, visit: (key: Buffer, value: Buffer) => void): Promise<void>;
  async scan(range: KvRange, visit: (key: Buffer, value: Buffer) => void): Promise<void> {
    if (this.isEmpty) return;
    let rest = range;
    await this.steady(async () => {
      const cursor = await this.cursor(rest);
      try {
        for (;;) {
          const entries = await cursor.next(pageRows);
          const last = entries.at(-1);
          if (last === undefined) return;
          const { gte: _, ...end } = rest;
          rest = { ...end, gt: Buffer.from(last[0]) };
          for (const [key, value] of entries) visit(key, value);
        }
      } finally {
        await cursor.close();
      }
    });
  }

  /** The same for very many rows whose keys are UTF-8. */
  async scanTexts(range: KvRange, visit: KvTextVisit): Promise<void> {
    const rest =
      this.#kv.skim === undefined
        ? range
        : await this.steady(async () =>
            this.#kv.skim?.(range, visit, (error) => this.#skimGaveUp(error)),
          );
    if (rest === undefined) return;
    // It has got further, and may once more: a compaction takes files away.
    if (rest !== range) return this.scanTexts(rest, visit);
    await this.scan({ ...range, keys: "text" }, visit);
  }

  #skimGaveUp({ message: reason }: Error): void {
    const { counters, logger } = this.#parts;
    if (counters !== undefined) counters.skimsGivenUp++;
    logger.debug("store.skim_given_up", { path: this.path, reason });
  }

  /** Waits out failures; rejects with STORE_CLOSED or KV_CORRUPT. `fill` may run several times. */
  async write(
    fill: (batch: KvBatch) => void,
    options: { sync?: boolean; expectedBytes?: number } = {},
  ): Promise<void> {
    for (let delayMs = retryDelayMsMin; ; delayMs = Math.min(delayMs * 2, retryDelayMsMax)) {
      await this.#usable();
      if (this.#closing !== undefined) throw storeErrors.closed();
      const ended = this.#parts.hangs?.begin("write", this.path);
      try {
        // Another write may have failed since.
        if (this.#reopening !== undefined) continue;
        const batch = this.#kv.batch(options.expectedBytes);
        fill(batch);
        await batch.write(options);
        if (options.sync !== true && this.#closing === undefined) {
          this.#writeBack.wrote(batch.sizeBytes);
        }
        return;
      } catch (error) {
        // Anything else is a fault of `fill`, which no reopening mends.
        if (!isCodedError(error) || !error.code.startsWith("KV_")) throw error;
        if (isCodedError(error, "KV_CORRUPT")) throw await this.condemn(error);
        this.#failed(error, delayMs);
      } finally {
        ended?.();
      }
    }
  }

  /**
   * Makes what was written durable. @throws STORE_SYNC_FAILED when that will never be known,
   * KV_DISK_FULL or KV_FAILED when it may be tried again, KV_CORRUPT, STORE_CLOSED.
   */
  async sync(): Promise<Uint8Array> {
    this.#writeBack.reset();
    this.#syncsUnderWay++;
    let ended: (() => void) | undefined;
    try {
      if (this.#writingBack !== undefined) await this.#writingBack;
      if (this.#writeBackFailure !== undefined) throw this.#writeBackFailure;
      // A write may fail, and close the store, before this goes on.
      do await this.#usable();
      while (this.#reopening !== undefined);
      if (this.#closing !== undefined) throw storeErrors.closed();
      ended = this.#parts.hangs?.begin("sync", this.path);
      this.#proof = await this.#kv.sync().catch((error: unknown) => {
        throw this.#closing === undefined ? this.#syncFailed(error) : storeErrors.closed();
      });
      return this.#proof;
    } finally {
      ended?.();
      this.#syncsUnderWay--;
    }
  }

  /** Never beside a sync: of two only one may hear of a failure. */
  #beginWriteBack(): void {
    if (this.#syncsUnderWay > 0 || (this.#writingBack ?? this.#reopening) !== undefined) return;
    if (this.#kv.writeBack === undefined) return;
    const ended = this.#parts.hangs?.begin("sync", this.path);
    this.#writingBack = this.#kv
      .writeBack()
      .catch((error: unknown) => {
        const failure = this.#syncFailed(error);
        if (failure.code !== "KV_DISK_FULL") this.#writeBackFailure ??= failure;
      })
      .finally(() => {
        ended?.();
        this.#writingBack = undefined;
      });
  }

  #syncFailed(cause: unknown): CodedError {
    this.#failed(toError(cause), retryDelayMsMin);
    if (isStoreShortage(cause)) return cause;
    return storeErrors.syncFailed({ slab: this.path, reason: toError(cause).message }, cause);
  }

  /** Rewrites what is stored as tables in order: deleted rows give their room back. */
  compact(): Promise<void> {
    return this.#rewrite((kv) => kv.compact());
  }

  /** What lies in its write log becomes a table, which is compressed. */
  flush(): Promise<void> {
    return this.#rewrite(async (kv) => kv.flush?.());
  }

  async #rewrite(work: (kv: Kv) => Promise<void>): Promise<void> {
    await this.#usable();
    if (this.#closing !== undefined) throw storeErrors.closed();
    await work(this.#kv).catch(async (error: unknown) => {
      // It writes too, and the next sync would fail for good. Not so without room: reads go on.
      if (isCodedError(error, "KV_FAILED")) this.#failed(error, retryDelayMsMin);
      // Not ended: readers would pass its sound blocks as lost.
      if (isCodedError(error, "KV_CORRUPT")) {
        await this.suspect().catch((fault: unknown) => this.#notMarked(fault));
      }
      throw error;
    });
  }

  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
  }

  async #close(): Promise<void> {
    this.#writeBack.reset();
    this.#endPause?.();
    if (this.#writingBack !== undefined) await this.#writingBack;
    await this.#reopening;
    await this.#kv.close();
  }

  #isOpenedAnew(kv: Kv, error: unknown): boolean {
    const isOther = this.#reopening !== undefined || kv !== this.#kv;
    return isCodedError(error, "KV_CLOSED") && isOther && this.#closing === undefined;
  }

  async #usable(): Promise<void> {
    await this.#reopening;
    if (this.#damage !== undefined) throw this.#damage;
  }

  async #readable(): Promise<void> {
    await (this.#awaitsRoom ? undefined : this.#reopening);
    if (this.#damage !== undefined) throw this.#damage;
  }

  /** It goes on, and its next opening mends it. @throws codes of the disk. */
  async suspect(): Promise<void> {
    if (this.#isSuspected) return;
    await this.#parts.driver.condemn(this.path);
    this.#isSuspected = true;
  }

  /** Ends the store for good: the next start mends it. Resolves with the first such error. */
  async condemn(error: CodedError): Promise<CodedError> {
    if (this.#damage !== undefined) return this.#damage;
    this.#damage = error;
    const { driver, logger } = this.#parts;
    logger.error("store.kv_condemned", { path: this.path, reason: error.message });
    await driver.condemn(this.path).catch((fault: unknown) => this.#notMarked(fault));
    return error;
  }

  /** On a full volume maybe. The next start may find the damage by itself. */
  #notMarked(fault: unknown): void {
    const fields = { path: this.path, reason: toError(fault).message };
    this.#parts.logger.error("store.condemn_failed", fields);
  }

  /** Opens the store again, once for all who met the failure. */
  #failed(error: Error, delayMs: number): void {
    if (this.#closing !== undefined) return;
    const fields = { slab: this.path, reason: error.message };
    this.#parts.logger.error("store.slab_write_failed", fields);
    this.#reopening ??= this.#reopen(error, delayMs).finally(() => {
      this.#reopening = undefined;
    });
  }

  async #awaitRoom(): Promise<void> {
    this.#awaitsRoom = true;
    // Where that cannot be told, the opening will.
    const lacksRoom = async () => (await this.#kv.hasRoomToOpen?.().catch(() => true)) === false;
    while ((await lacksRoom()) && this.#closing === undefined) await this.#pause(roomPauseMs);
    this.#awaitsRoom = false;
  }

  async #reopen(cause: Error, firstDelayMs: number): Promise<void> {
    const { driver, logger } = this.#parts;
    const isFull = isCodedError(cause, "KV_DISK_FULL");
    if (isFull && this.#kv.hasRoomToOpen !== undefined) await this.#awaitRoom();
    await this.#kv.close().catch((error: unknown) => {
      // The store is broken already; that closing it fails too changes nothing.
      logger.debug("store.slab_close_failed", { reason: toError(error).message });
    });
    for (let delayMs = firstDelayMs; this.#closing === undefined;) {
      await this.#pause(delayMs);
      if (this.#closing !== undefined) return;
      try {
        this.#kv = await driver.open(this.path, { ...this.#options, proof: this.#proof });
        logger.info("store.slab_reopened", { slab: this.path });
        return;
      } catch (error) {
        if (isCodedError(error, "KV_CORRUPT")) {
          await this.condemn(error);
          return;
        }
        delayMs = Math.min(delayMs * 2, retryDelayMsMax);
        const fields = { slab: this.path, reason: toError(error).message };
        logger.error("store.slab_reopen_failed", fields);
      }
    }
  }

  #pause(delayMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (this.#closing !== undefined) return resolve();
      const cancel = this.#parts.clock.schedule(delayMs, resolve);
      this.#endPause = () => {
        cancel();
        resolve();
      };
    });
  }
}
