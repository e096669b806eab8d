// Timers of wills and session expiries. They live in the store, sorted by time under `due/`, and
// cost no memory: one real timer per state shard waits for the first of them.
//
// Connected sessions have no deadline but a key under `live/`. One that is left by an earlier
// process is a connection that ended without notice; when the grace after the start is over, its
// client counts as absent since the start (or since the stop that was recorded).
//
// Where several nodes share the store, whoever leads a state shard does this for it, and says which
// connections ended without notice (across/sweeps.ts). The sweep of expired retained messages
// starts and stops with these timers.

import { type Cancel, isCodedError } from "../base/index.ts";
import { type MapEntry, type MapShard, unescapeLevel } from "../store/index.ts";
import type { Closing } from "./closing.ts";
import type { SessionContext } from "./context.ts";
import { decodeDue, decodeLive, type LiveRecord, neverUs } from "./core/records.ts";
import {
  clientOfDue,
  dueOfKey,
  duePrefix,
  isHashedLevel,
  livePrefix,
  numberLevel,
} from "./keys.ts";
import { allEnded, Lanes } from "./lanes.ts";
import type { LeftWills } from "./left-wills.ts";
import { eachEntry } from "./listing.ts";
import type { SessionLookUp } from "./look-up.ts";
import { RetainedSweep } from "./retained-sweep.ts";
import { deleteKey, readClaimAt, readStoredSession } from "./stored-session.ts";
import type { Timeline } from "./timeline.ts";
import type { Turnstile } from "./turnstile.ts";
import type { WillFirer } from "./wills.ts";

export type TimerOptions = {
  readonly context: SessionContext;
  readonly timeline: Timeline;
  readonly turnstile: Turnstile;
  readonly closing: Closing;
  readonly wills: WillFirer;
  readonly leftWills: LeftWills;
  readonly lookUp: SessionLookUp;
  readonly leads: (shard: MapShard) => boolean;
  readonly isConnected: (clientId: string) => boolean;
};

/** Since when the connection of such a record has been gone; undefined: it has not, or not for long. */
export type LostSince = (record: LiveRecord) => number | undefined;

type Armed = {
  cancel: Cancel | undefined;
  dueUs: number;
  sweeping: boolean;
  again: boolean;
  /** No deadline is earlier. A listing from further down would step over all that were deleted. */
  floorUs: number;
};

/** A real timer waits at most this long, so that what it computes stays exact. */
const timerMsMax = 2 ** 31 - 1;
/** Deadlines read at a time: few first, since most sweeps find one or two that are due. */
const duePageMin = 8;
const duePageMax = 256;
/** On a cluster each second that a deadline is late adds `timerJobsMax` lanes, up to so many times. */
const widthMax = 16;
const none = Number.POSITIVE_INFINITY;

/** A connection that has ended without notice, and the commit time of the row that names it. */
type Lost = { readonly clientId: string; readonly liveUs: number };

function lowerFloor(armed: Armed, dueUs: number): void {
  if (dueUs < armed.floorUs) armed.floorUs = dueUs;
}

export class SessionTimers {
  readonly #options: TimerOptions;
  readonly #armed = new Map<MapShard, Armed>();
  readonly #retained: RetainedSweep;
  #graceTimer: Cancel | undefined;
  #started = false;
  #stopped = false;

  constructor(options: TimerOptions) {
    this.#options = options;
    this.#retained = new RetainedSweep(options.context, options.leads);
    for (const shard of options.context.store.stateShards) {
      const armed = { cancel: undefined, dueUs: none, sweeping: false, again: false, floorUs: 0 };
      this.#armed.set(shard, armed);
      shard.watch(duePrefix, {
        applied: (key, value) => value && lowerFloor(armed, dueOfKey(key)),
        replaced: () => void lowerFloor(armed, 0),
      });
    }
  }

  start(): void {
    this.#started = true;
    this.#retained.start();
    const { context, timeline } = this.#options;
    if (context.owner !== undefined) return;
    const waitMs = Math.max(0, Math.ceil((timeline.graceEndUs - timeline.nowUs()) / 1000));
    this.#graceTimer = context.clock.schedule(waitMs, () => this.#endGrace());
    for (const shard of context.store.stateShards) this.sweep(shard);
  }

  /** A deadline was stored. */
  arm(clientId: string, dueUs: number): void {
    const { context } = this.#options;
    // Elsewhere whoever leads looks for it himself.
    if (context.owner === undefined) this.#armUnlessNever(context.store.state(clientId), dueUs);
  }

  stop(): void {
    this.#stopped = true;
    this.#retained.stop();
    this.#graceTimer?.();
    for (const armed of this.#armed.values()) armed.cancel?.();
  }

  #armUnlessNever(shard: MapShard, dueUs: number): void {
    if (dueUs < neverUs) this.#armAt(shard, dueUs);
  }

  #armAt(shard: MapShard, dueUs: number): void {
    const { context, timeline } = this.#options;
    const armed = this.#armed.get(shard) as Armed;
    if (!this.#started || this.#stopped || dueUs >= armed.dueUs) return;
    armed.cancel?.();
    armed.dueUs = dueUs;
    // Rounded up: a timer that comes early would find nothing due and be armed for no time at all.
    const delayMs = Math.max(0, Math.ceil((dueUs - timeline.nowUs()) / 1000));
    armed.cancel = context.clock.schedule(Math.min(delayMs, timerMsMax), () => {
      armed.cancel = undefined;
      armed.dueUs = none;
      this.sweep(shard);
    });
  }

  /** Does what is due, and waits for what is due next. */
  sweep(shard: MapShard): void {
    const armed = this.#armed.get(shard) as Armed;
    if (this.#stopped) return;
    armed.again = true;
    if (armed.sweeping) return;
    armed.sweeping = true;
    this.#sweepAll(shard, armed).catch((error: unknown) => {
      const { context, timeline } = this.#options;
      armed.sweeping = false;
      lowerFloor(armed, 0);
      if (!this.#stopped) context.logger.warn("session.timers_failed", { error });
      this.#armAt(shard, timeline.nowUs() + context.settings.retryDelayMsMax * 1000);
    });
  }

  async #sweepAll(shard: MapShard, armed: Armed): Promise<void> {
    while (armed.again && !this.#stopped) {
      armed.again = false;
      await this.#sweepOnce(shard, armed);
    }
    armed.sweeping = false;
  }

  /** Page by page over what is due: one that fails or takes long keeps no other from its turn. */
  async #sweepOnce(shard: MapShard, armed: Armed): Promise<void> {
    const { settings } = this.#options.context;
    const nowUs = this.#options.timeline.nowUs();
    const lanes = new Lanes(settings.timerJobsMax);
    let failed = false;
    let from = this.#listFrom(armed, nowUs);
    for (let countMax = duePageMin; ; countMax = Math.min(2 * countMax, duePageMax)) {
      const page = await shard.list(duePrefix, { countMax, ...from });
      for (const entry of page) {
        if (this.#stopped) return;
        const dueUs = dueOfKey(entry.key);
        // Until a sweep finds it gone.
        lowerFloor(armed, dueUs);
        if (dueUs > nowUs) {
          this.#armUnlessNever(shard, dueUs);
          break;
        }
        lanes.max = settings.timerJobsMax * this.#widthAt(dueUs);
        await lanes.run(async () => {
          if (!(await this.#settle(shard, entry))) failed = true;
        });
      }
      const last = page.at(-1);
      if (last === undefined || page.length < countMax || dueOfKey(last.key) > nowUs) break;
      from = { afterKey: last.key };
    }
    await lanes.idle();
    if (failed) this.#armAt(shard, nowUs + settings.retryDelayMsMax * 1000);
  }

  /** There each waits for several majorities, and clients come faster than a few lanes end them. */
  #widthAt(dueUs: number): number {
    const { context, timeline } = this.#options;
    if (context.owner === undefined) return 1;
    return Math.min(widthMax, 1 + Math.floor(Math.max(0, timeline.nowUs() - dueUs) / 1_000_000));
  }

  /**
   * During the grace what fell due before it is passed over. Behind it the floor is raised: the
   * sweep lowers it to what it finds.
   */
  #listFrom(armed: Armed, nowUs: number): { afterKey: string } {
    const { graceBeginUs, graceEndUs } = this.#options.timeline;
    if (nowUs < graceEndUs) return { afterKey: duePrefix + numberLevel(graceBeginUs + 1) };
    const afterKey = duePrefix + numberLevel(armed.floorUs);
    armed.floorUs = nowUs;
    return { afterKey };
  }

  async #settle(shard: MapShard, entry: MapEntry): Promise<boolean> {
    const { context } = this.#options;
    try {
      const level = clientOfDue(entry.key);
      // By the key where that tells: a session whose row alone is damaged still expires.
      const clientId = isHashedLevel(level)
        ? decodeDue(entry.value).clientId
        : unescapeLevel(level);
      await this.#inTurn(clientId, () => this.#settleClient(shard, clientId, entry));
      return true;
    } catch (error) {
      // Somebody else was faster: its client with another node, or whoever leads the shard now.
      if (isCodedError(error, "STORE_GUARD_FAILED")) return true;
      context.logger.warn("session.timer_failed", { key: entry.key, error });
      if (!isCodedError(error) || error.kind !== "corrupt") return false;
      context.counters.recordsCorrupt++;
      return this.#putOff(shard, entry).then(
        () => true,
        () => false, // tried again with the next sweep, like the deadline itself
      );
    }
  }

  #inTurn(clientId: string, task: () => Promise<void>): Promise<void> {
    const { turnstile, context } = this.#options;
    return turnstile.run(clientId, () => context.largeSessions.run(clientId, task));
  }

  /**
   * What cannot be read would be met for ever: the session waits for its client or an operator. It
   * keeps a row, by which it is counted and found.
   */
  async #putOff(shard: MapShard, { key, value, timeUs }: MapEntry): Promise<void> {
    const { writer } = this.#options.context.checkpointer(shard);
    const never = `${duePrefix}${numberLevel(neverUs)}/${clientOfDue(key)}`;
    const writes = [deleteKey(key), { key: never, value }];
    await writer.write(() => ({ writes, guards: [{ key, timeUs }] }));
  }

  async #settleClient(shard: MapShard, clientId: string, entry: MapEntry): Promise<void> {
    const { key, timeUs } = entry;
    if (this.#stopped) return;
    const { closing, context, lookUp, isConnected } = this.#options;
    const stored = isConnected(clientId) ? undefined : await lookUp.read(clientId);
    const current = stored?.closed !== undefined && stored.keys.due(stored.closed.dueUs) === key;
    if (stored !== undefined && current) {
      await closing.settle(stored);
      return;
    }
    // Damage, or a crash within its close, has left no other row that would bring it to its end.
    if (stored !== undefined && stored.closed === undefined) {
      const isOpen = (await shard.get(stored.keys.live)) !== undefined;
      if (!isOpen) await closing.settle(stored, closing.nowUs());
    }
    // Damage has taken its claim, and messages are still kept for its filters.
    if (stored === undefined && !isConnected(clientId)) {
      const [filter] = context.table.filtersAt(clientOfDue(key));
      if (filter !== undefined) return this.#putOff(shard, entry);
    }
    // Nobody's deadline any more: the client is back, or the session is gone.
    const { writer } = context.checkpointer(shard);
    const guards = [{ key, timeUs }];
    await writer.write(() => ({ writes: [deleteKey(key)], guards }));
  }

  #endGrace(): void {
    if (this.#stopped) return;
    const { context, wills, leftWills } = this.#options;
    for (const shard of context.store.stateShards) this.sweep(shard);
    const left = [wills.firePending(), leftWills.fireAll(), this.#settleLeft()];
    Promise.all(left).catch((error: unknown) => {
      context.logger.warn("session.grace_failed", { error });
      if (this.#stopped) return;
      const retryMs = context.settings.retryDelayMsMax;
      this.#graceTimer = context.clock.schedule(retryMs, () => this.#endGrace());
    });
  }

  /** Connections of an earlier process whose clients have not come back. */
  async #settleLeft(): Promise<void> {
    const { context, timeline } = this.#options;
    const { startedUs } = timeline;
    const lostSince: LostSince = ({ bootUs }) => (bootUs === startedUs ? undefined : startedUs);
    await allEnded(context.store.stateShards.map((shard) => this.settleLost(shard, lostSince)));
  }

  /** Closes the sessions whose connections are gone. Rejects when one could not be closed. */
  async settleLost(shard: MapShard, lostSince: LostSince): Promise<void> {
    const lanes = new Lanes(this.#options.context.settings.timerJobsMax);
    let failure: unknown;
    await eachEntry(shard, livePrefix, async (entry) => {
      const record =
        this.#readLive(entry) ?? (await readClaimAt(shard, entry.key.slice(livePrefix.length)));
      const lostUs = record === undefined || this.#stopped ? undefined : lostSince(record);
      if (record === undefined || lostUs === undefined) return;
      const lost = { clientId: record.clientId, liveUs: entry.timeUs };
      await lanes.run(() =>
        this.#settleLive(shard, lost, lostUs).catch((error: unknown) => {
          failure = error;
        }),
      );
    });
    await lanes.idle();
    if (failure !== undefined) throw failure;
  }

  #readLive(entry: { key: string; value: Buffer }): LiveRecord | undefined {
    try {
      return decodeLive(entry.value);
    } catch (error) {
      const { counters, logger } = this.#options.context;
      counters.recordsCorrupt++;
      logger.error("session.record_corrupt", { key: entry.key, error });
      return undefined;
    }
  }

  /** One session that cannot be settled holds up no other: its client may still come back. */
  async #settleLive(shard: MapShard, record: Lost, lostUs: number): Promise<void> {
    const { clientId } = record;
    try {
      await this.#settleLiveNow(shard, record, lostUs);
    } catch (error) {
      // Its client came back, to another node.
      if (isCodedError(error, "STORE_GUARD_FAILED")) return;
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#options.context.counters.recordsCorrupt++;
      this.#options.context.logger.error("session.record_corrupt", { clientId, error });
    }
  }

  #settleLiveNow(shard: MapShard, { clientId, liveUs }: Lost, lostUs: number): Promise<void> {
    const { closing, isConnected } = this.#options;
    return this.#inTurn(clientId, async () => {
      if (this.#stopped || isConnected(clientId)) return;
      const stored = await readStoredSession(this.#options.context, clientId);
      if (stored === undefined) return;
      // Closed since: it has its deadline.
      if (stored.closed !== undefined && stored.closed.dueUs !== 0) return;
      // Claimed since, even by the same node, which is back.
      if ((await shard.get(stored.keys.live))?.timeUs !== liveUs) return;
      await closing.settle(stored, lostUs);
    });
  }
}
