// Claims of durable sessions: the one write by which a connection becomes the owner of a session, new
// or resumed. Guarded by what was read of it, so that of several that claim at once one does.
//
// REQUIRES, everywhere: the client's turn at the turnstile.

import { isCodedError } from "../base/index.ts";
import type { MapWrite, Positions } from "../store/index.ts";
import type { ConnectRequest, SessionLink, Will } from "./api.ts";
import { logRefsOf, reachRefs, shareCopies } from "./bodies.ts";
import type { SessionContext } from "./context.ts";
import {
  type ClaimRecord,
  encodeClaim,
  encodeCursor,
  encodeIds,
  encodeLive,
  encodeWill,
  type IdsRecord,
} from "./core/records.ts";
import { endedBy, type Horizon, Reservation } from "./core/reservation.ts";
import { type DetachDurable, DurableSession } from "./durable.ts";
import { type SessionKeys, sessionKeys } from "./keys.ts";
import type { SessionLookUp } from "./look-up.ts";
import type { BuiltWrites, StateWriter } from "./state-writer.ts";
import {
  deleteKey,
  guarded,
  guardsOf,
  type StoredSession,
  unchangedGuardsOf,
} from "./stored-session.ts";
import type { Timeline } from "./timeline.ts";
import type { MarkedWill, WillFirer } from "./wills.ts";

export type ClaimingParts = {
  readonly context: SessionContext;
  readonly timeline: Timeline;
  readonly wills: WillFirer;
  readonly lookUp: SessionLookUp;
  readonly detach: DetachDurable;
};

export type Resumed = {
  readonly session: DurableSession;
  readonly marked: MarkedWill | undefined;
};

/** What is written to take a session from its owner without his help. */
export type FencedClaim = Pick<StoredSession, "keys" | "epoch" | "claim">;

/** Each takes as long as the store waits for a leader: its client has given up before. */
const attemptsMax = 4;

export class Claiming {
  readonly #parts: ClaimingParts;
  #atStart: Horizon | undefined;

  constructor(parts: ClaimingParts) {
    this.#parts = parts;
  }

  /** The log is replayed, and nobody has published yet. */
  start(): void {
    this.#atStart = this.#horizon(this.#parts.context.store.tail());
  }

  async create(request: ConnectRequest, link: SessionLink): Promise<DurableSession> {
    const { context, lookUp } = this.#parts;
    const keys = sessionKeys(request.clientId);
    const claim = this.#claimRecord(request, 0);
    const cursor = context.store.tail();
    const reservation = this.#createReservation(link, undefined);
    const ids = reservation.renewal(this.#horizon(cursor), cursor);
    const isBlank = lookUp.isSurelyAbsent(request.clientId);
    const writes: MapWrite[] = [
      { key: keys.cursor, value: encodeCursor({ positions: cursor, dropped: 0 }) },
      { key: keys.ids, value: encodeIds(ids) },
      this.#liveWrite(request, keys),
    ];
    if (request.will !== undefined || !isBlank) writes.push(willWrite(request, keys));
    writes.push({ key: keys.claim, value: encodeClaim(claim) });
    const guards = isBlank ? [] : [{ key: keys.claim, timeUs: undefined }];
    // Whole even with a huge will: rows without their claim are taken for damage.
    const epoch = await this.#claim(request.clientId, { writes, guards, isWhole: true });
    reservation.committed(ids);
    context.counters.sessionsCreated++;
    const stored: StoredSession = {
      keys,
      claim,
      epoch,
      incarnation: epoch,
      closed: undefined,
      closedAtUs: undefined,
      will: undefined,
      cursor,
      cursorAtUs: epoch,
      dropped: 0,
      ids: undefined,
      subscriptions: [],
      inFlight: [],
      jobs: [],
      allKeys: [],
    };
    return this.#session(request, link, stored, reservation);
  }

  async resume(
    request: ConnectRequest,
    link: SessionLink,
    stored: StoredSession,
    willToFire: Will | undefined,
  ): Promise<Resumed> {
    const { context, wills } = this.#parts;
    const { keys } = stored;
    shareCopies(context, stored.inFlight);
    if (context.store.isShared) await this.#reachLogs(stored);
    await context.groups.resolve(request.clientId, stored.inFlight);
    const tail = context.store.tail();
    const hasGone = hasGoneShards(stored.cursor, tail);
    const living = hasGone ? livingCursor(stored, context.store.logShards) : stored.cursor;
    // Places in dropped databases stand for a report that is owed: they stay until it is heard.
    const isOwed = hasGone && stored.dropped > 0 && link.lost !== undefined;
    const cursor = isOwed ? stored.cursor : living;
    const claim = this.#claimRecord(request, stored.incarnation);
    const reservation = this.#createReservation(link, this.#inheritedIds(stored));
    const ids = reservation.renewal(this.#horizon(tail), stored.cursor);
    const fire =
      willToFire === undefined ? undefined : wills.mark(stored.claim, stored.epoch, willToFire);
    const hasWill = request.will !== undefined || stored.will !== undefined;
    const writes: MapWrite[] = [
      { key: keys.ids, value: encodeIds(ids) },
      ...(fire === undefined ? [] : [fire.write, deleteKey(keys.will)]),
      ...(hasWill ? [willWrite(request, keys)] : []),
      // Last: a write that is cut in parts (a huge will) is not cut behind what it is guarded by.
      { key: keys.claim, value: encodeClaim(claim) },
      deleteKey(keys.closed),
      ...(stored.closed === undefined ? [] : [deleteKey(keys.due(stored.closed.dueUs))]),
      this.#liveWrite(request, keys),
    ];
    const guards = context.store.isShared ? unchangedGuardsOf(stored) : guardsOf(stored);
    const epoch = await this.#claim(request.clientId, { writes, guards });
    reservation.committed(ids);
    context.counters.sessionsResumed++;
    const session = this.#session(request, link, { ...stored, cursor, claim, epoch }, reservation);
    if (isOwed) {
      const gone = [...cursor.keys()].filter((shard) => !living.has(shard));
      // What a dropped database has taken is not kept apart from earlier losses.
      link.lost?.(stored.dropped, session.forget.bind(session, gone));
    }
    return { session, marked: fire?.marked };
  }

  /** What another node has dispatched is applied here too before it is read on or sent again. */
  async #reachLogs({ cursor, inFlight }: StoredSession): Promise<void> {
    const passed = [...cursor].map(([shard, timeUs]) => ({ shard, timeUs }));
    const refs = logRefsOf(inFlight.map(({ record }) => record.source));
    await reachRefs(this.#parts.context.store, [...passed, ...refs]);
  }

  /** From here on nothing is taken of whoever has owned the session until now. Its new epoch. */
  fence({ keys, epoch, claim }: FencedClaim): Promise<number> {
    const { clientId, user, owner, bootUs } = claim;
    const writes: MapWrite[] = [{ key: keys.claim, value: encodeClaim(claim) }];
    if (owner !== undefined) {
      writes.push({ key: keys.live, value: encodeLive({ clientId, user, owner, bootUs }) });
    }
    return this.#writer(clientId).write(() => guarded(keys, epoch, writes));
  }

  /** The commit time of the claim. One whose fate is not known is looked for behind a barrier. */
  async #claim(clientId: string, built: BuiltWrites): Promise<number> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#writer(clientId).write(() => built);
      } catch (error) {
        if (attempt > 1 && isCodedError(error, "STORE_GUARD_FAILED")) {
          // It may have met an earlier attempt: a barrier does not wait for what is on its way.
          const madeUs = await this.#madeAtUs(clientId, built);
          if (madeUs !== undefined) return madeUs;
        }
        if (!isCodedError(error, "STORE_FATE_UNKNOWN") || attempt === attemptsMax) throw error;
        this.#parts.context.counters.claimsUnknown++;
        const madeUs = await this.#madeAtUs(clientId, built);
        if (madeUs !== undefined) return madeUs;
      }
    }
  }

  /** Undefined: it has not happened yet. No other claim writes the same: reservations name a moment. */
  async #madeAtUs(clientId: string, { writes }: BuiltWrites): Promise<number | undefined> {
    const shard = this.#parts.context.store.state(clientId);
    await shard.barrier();
    const keys = sessionKeys(clientId);
    let timeUs: number | undefined;
    for (const key of [keys.ids, keys.claim]) {
      const entry = await shard.get(key);
      const wanted = writes.find((write) => write.key === key)?.value;
      if (entry === undefined || wanted === undefined || !entry.value.equals(wanted))
        return undefined;
      timeUs = entry.timeUs;
    }
    return timeUs;
  }

  #session(
    request: ConnectRequest,
    link: SessionLink,
    stored: StoredSession,
    reservation: Reservation,
  ): DurableSession {
    const { expiryS, will } = request;
    const claimed = { stored, expiryS, will, reservation };
    return new DurableSession(this.#parts.context, claimed, link, this.#parts.detach);
  }

  #claimRecord(request: ConnectRequest, incarnation: number): ClaimRecord {
    const { clientId, user, protocol, expiryS } = request;
    const { owner } = this.#parts.context;
    const bootUs = this.#parts.timeline.startedUs;
    return { clientId, user, owner, protocol, expiryS, incarnation, bootUs, removing: false };
  }

  #liveWrite({ clientId, user }: ConnectRequest, keys: SessionKeys): MapWrite {
    const { owner } = this.#parts.context;
    const bootUs = this.#parts.timeline.startedUs;
    return { key: keys.live, value: encodeLive({ clientId, user, owner, bootUs }) };
  }

  #horizon(tail: Horizon["tail"]): Horizon {
    return { tail, wallUs: this.#parts.context.clock.wallUs() };
  }

  /** On a cluster the last owner may still send (docs/decisions/124-quiet-sessions.md). */
  #inheritedIds({ ids, claim }: StoredSession): IdsRecord | undefined {
    const { context, timeline } = this.#parts;
    if (ids === undefined || ids.exact || context.owner !== undefined) return ids;
    const atStart = claim.bootUs === timeline.startedUs ? undefined : this.#atStart;
    return endedBy(ids, atStart ?? this.#horizon(context.store.tail()));
  }

  #createReservation(link: SessionLink, ids: IdsRecord | undefined): Reservation {
    const { settings, owner } = this.#parts.context;
    const windowMax = Math.min(settings.inflightMax, link.receiveMaximum);
    const aheadMs = owner === undefined ? settings.sentAheadAloneMs : settings.sentAheadMs;
    return new Reservation({ windowMax, sentAheadUs: aheadMs * 1000 }, ids);
  }

  #writer(clientId: string): StateWriter {
    const { context } = this.#parts;
    return context.checkpointer(context.store.state(clientId)).writer;
  }
}

function willWrite({ will }: ConnectRequest, keys: SessionKeys): MapWrite {
  return { key: keys.will, value: will && encodeWill(will) };
}

function hasGoneShards(cursor: Positions, tail: Positions): boolean {
  for (const shard of cursor.keys()) if (!tail.has(shard)) return true;
  return false;
}

/** Without the shards of dropped databases, unless something of them is in flight. */
function livingCursor({ cursor, inFlight }: StoredSession, shards: readonly number[]) {
  const refs = logRefsOf(inFlight.map(({ record }) => record.source));
  const living = new Set([...shards, ...refs.map(({ shard }) => shard)]);
  return new Map([...cursor].filter(([shard]) => living.has(shard)));
}
