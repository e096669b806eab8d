// Reading a durable session's records, and removing all of them.
//
// A removal ends the QoS 2 evidence first, then the records; a session with many records is marked
// as being removed before the first of them goes, so that a crash in between is finished later and
// never leaves half a session. One that its client may still resume is marked before the evidence goes.

import { isCodedError } from "../base/index.ts";
import {
  countedBytes,
  type MapEntry,
  type MapGuard,
  type MapShard,
  type MapWrite,
  type Positions,
  type Store,
  storeErrors,
} from "../store/index.ts";
import type { Will } from "./api.ts";
import type { CollectedChanges, RowChange } from "./core/in-flight.ts";
import {
  decodeInFlight,
  encodeInFlight,
  type NumberedRecord,
  type StoredInFlight,
} from "./core/in-flight-rows.ts";
import {
  type ClaimRecord,
  type ClosedRecord,
  type CursorRecord,
  decodeClaim,
  decodeClosed,
  decodeCursor,
  decodeIds,
  decodeJob,
  decodeSubscription,
  decodeWill,
  encodeClaim,
  encodeClosed,
  encodeCursor,
  encodeDue,
  encodeIds,
  encodeJob,
  type IdsRecord,
  type JobRecord,
  type SubscriptionRecord,
} from "./core/records.ts";
import type { Interest } from "./groups/interest.ts";
import type { Groups } from "./groups/member.ts";
import type { ClosedState } from "./inspect/closed-state.ts";
import {
  clientOfDue,
  duePrefix,
  keyLevel,
  type SessionKeys,
  sendNumberOfKey,
  sessionKeys,
  sessionPrefix,
} from "./keys.ts";
import { eachEntry, listAll, type SessionListings } from "./listing.ts";
import type { CollectedJobs } from "./retained-jobs.ts";
import type { BuiltWrites, StateWrite, StateWriter } from "./state-writer.ts";

export type StoredSession = {
  readonly keys: SessionKeys;
  readonly claim: ClaimRecord;
  /** Commit time of the claim record: the owner epoch. */
  readonly epoch: number;
  readonly incarnation: number;
  readonly closed: ClosedRecord | undefined;
  /** Commit time of that record. */
  readonly closedAtUs: number | undefined;
  readonly will: Will | undefined;
  readonly cursor: Positions;
  /** Commit time of its row, which an operator rewrites with every change. */
  readonly cursorAtUs: number | undefined;
  /** Messages that were lost to it. */
  readonly dropped: number;
  readonly ids: IdsRecord | undefined;
  readonly subscriptions: readonly SubscriptionRecord[];
  /** In send order. */
  readonly inFlight: readonly StoredInFlight[];
  readonly jobs: readonly JobRecord[];
  /** Every key read, for the removal. */
  readonly allKeys: readonly string[];
};

/** Of the deletes of one write of a removal: an entry of the log has room for a will beside them. */
const deletesMax = 900;
const deletesBytesMax = 512 * 1024;
/** More filters are listed where the disk has to be asked: each read by key is a job for a thread. */
const singleReadsMax = 32;

/** What has changed of an attached session. */
export type ChangedState = {
  readonly changes: CollectedChanges;
  readonly jobs: CollectedJobs;
  readonly ids: IdsRecord | undefined;
  readonly cursor: CursorRecord;
};

/** Where sessions are read, and in which lines. */
type SessionSource = { readonly store: Store; readonly listings: SessionListings };

/** Undefined when there is no durable session of this client. */
export async function readStoredSession(
  { store, listings }: SessionSource,
  clientId: string,
): Promise<StoredSession | undefined> {
  const shard = store.state(clientId);
  const keys = sessionKeys(clientId);
  // Most clients have none: one key, which is remembered as absent, costs far less than a listing.
  if ((await shard.get(keys.claim)) === undefined) return undefined;
  for (let knownUs = shard.appliedUs; ;) {
    const [entries, subEntries] = await listRows(listings, shard, keys);
    const stored = sessionIn(keys, entries, subEntries);
    if (stored === undefined || (stored.closed === undefined && !stored.ids?.exact)) return stored;
    // A last word or an order. Said while the rows were listed, it may be there without all of it.
    const markKeys = [keys.claim, keys.closed, keys.ids, keys.cursor];
    const marks = entries.filter(({ key }) => markKeys.includes(key));
    const saidUs = Math.max(...marks.map(({ timeUs }) => timeUs));
    if (saidUs <= knownUs) return stored;
    knownUs = saidUs;
  }
}

/** It says all that a damaged row under `live/` has said. Undefined: damage has taken it too. */
export async function readClaimAt(
  shard: MapShard,
  level: string,
): Promise<ClaimRecord | undefined> {
  try {
    const entry = await shard.get(`${sessionPrefix}${level}/claim`);
    return entry && decodeClaim(entry.value);
  } catch (error) {
    // Told by whoever needs the session.
    if (!isCodedError(error) || error.kind !== "corrupt") throw error;
    return undefined;
  }
}

/** Of its own or of subscriptions, whether they can be read or not. */
export async function hasRows(shard: MapShard, clientId: string): Promise<boolean> {
  const { prefix, subPrefix } = sessionKeys(clientId);
  const pages = [prefix, subPrefix].map((each) => shard.list(each, { countMax: 1 }));
  return (await Promise.all(pages)).flat().length > 0;
}

/** Its own, and those of its subscriptions. */
function listRows(
  listings: SessionListings,
  shard: MapShard,
  keys: SessionKeys,
): Promise<[MapEntry[], MapEntry[]]> {
  return Promise.all([listings.list(shard, keys.prefix), listAll(shard, keys.subPrefix)]);
}

/**
 * The same for whoever has stopped, or fenced, the owner of this epoch. Reading takes its time, and
 * what is found of a later owner is not its last word.
 * @throws STORE_GUARD_FAILED when another node has claimed the session since.
 */
export async function readSessionOf(
  source: SessionSource,
  clientId: string,
  epoch: number,
): Promise<StoredSession | undefined> {
  const stored = await readStoredSession(source, clientId);
  if (stored === undefined || stored.epoch === epoch) return stored;
  throw storeErrors.guardFailed({ key: stored.keys.claim });
}

/** What a session without jobs and messages in flight may have beside claim, cursor and ids. */
export type BareRow = "closed" | "will";

/**
 * The same by keys, as far as they are known. `bare`: undefined where its own rows are not.
 * REQUIRES: it has these filters, and nobody writes to it.
 */
export async function readKnownSession(
  { store, listings }: SessionSource,
  clientId: string,
  known: { readonly filters: readonly string[]; readonly bare: readonly BareRow[] | undefined },
): Promise<StoredSession | undefined> {
  const shard = store.state(clientId);
  const keys = sessionKeys(clientId);
  const own =
    known.bare === undefined
      ? listings.list(shard, keys.prefix)
      : getAll(shard, [keys.claim, keys.cursor, keys.ids, ...known.bare.map((row) => keys[row])]);
  const subKeys = known.filters.map((filter) => keys.sub(filter)).sort();
  const subs =
    subKeys.length <= singleReadsMax
      ? getAll(shard, subKeys)
      : (shard.peek?.(subKeys) ?? listAll(shard, keys.subPrefix));
  if (Array.isArray(own) && Array.isArray(subs)) return sessionIn(keys, own, subs);
  const [entries, subEntries] = await Promise.all([own, subs]);
  return sessionIn(keys, entries, subEntries);
}

function getAll(shard: MapShard, keys: readonly string[]): MapEntry[] | Promise<MapEntry[]> {
  return (
    shard.peek?.(keys) ??
    Promise.all(keys.map((key) => shard.get(key))).then((found) => found.filter(isThere))
  );
}

function isThere(entry: MapEntry | undefined): entry is MapEntry {
  return entry !== undefined;
}

function sessionIn(
  keys: SessionKeys,
  entries: readonly MapEntry[],
  subEntries: readonly MapEntry[],
): StoredSession | undefined {
  const entryOf = (key: string) => entries.find((entry) => entry.key === key);
  const claimEntry = entryOf(keys.claim);
  if (claimEntry === undefined) return undefined;
  const claim = decodeClaim(claimEntry.value);
  const read = <T>(key: string, decode: (bytes: Uint8Array) => T): T | undefined => {
    const entry = entryOf(key);
    return entry === undefined ? undefined : decode(entry.value);
  };
  const cursor = read(keys.cursor, decodeCursor);
  const under = (prefix: string) => entries.filter((entry) => entry.key.startsWith(prefix));
  return {
    keys,
    claim,
    epoch: claimEntry.timeUs,
    incarnation: claim.incarnation === 0 ? claimEntry.timeUs : claim.incarnation,
    closed: read(keys.closed, decodeClosed),
    closedAtUs: entryOf(keys.closed)?.timeUs,
    will: read(keys.will, decodeWill),
    cursor: cursor?.positions ?? new Map(),
    cursorAtUs: entryOf(keys.cursor)?.timeUs,
    dropped: cursor?.dropped ?? 0,
    ids: read(keys.ids, decodeIds),
    subscriptions: subEntries.map((entry) => decodeSubscription(entry.value)),
    inFlight: under(keys.outPrefix).flatMap(inFlightOf),
    jobs: under(keys.jobPrefix).map((entry) => decodeJob(entry.value)),
    allKeys: [...entries, ...subEntries].map((entry) => entry.key),
  };
}

/** Of a row under `out/`. */
export function inFlightOf({ key, value }: Pick<MapEntry, "key" | "value">): StoredInFlight[] {
  return decodeInFlight(sendNumberOfKey(key), value);
}

export type Removal = {
  /** Other nodes may resume the session meanwhile: it is marked before anything of it goes. */
  readonly isShared: boolean;
  /** Its client would resume it, and repeat at QoS 2, were the removal cut off: marked likewise. */
  readonly isUnasked: boolean;
  /** Its will is not to be published, also where the removal is finished after a crash. */
  readonly dropsWill: boolean;
  readonly store: Store;
  readonly listings: SessionListings;
  readonly interest: Interest;
  readonly groups: Pick<Groups, "release">;
  readonly writer: StateWriter;
  readonly session: StoredSession;
  /** Written together with the last deletes: a will that the end of the session sets off. */
  readonly lastWrites: readonly MapWrite[];
};

/** Resolves when nothing of the session is left, with the commit time of the last write. */
export async function removeStoredSession(removal: Removal): Promise<number> {
  const { store, interest, writer, session, lastWrites, isShared } = removal;
  const { clientId, removing } = session.claim;
  const { keys, closed } = session;
  let { allKeys } = session;
  let guards = guardsOf(session);
  const mark = async (): Promise<void> => {
    const timeUs = await markRemoving(removal);
    guards = [{ key: keys.claim, timeUs }];
  };
  const marksFirst = isShared || removal.isUnasked;
  if (marksFirst && !removing) await mark();
  // Until the mark its owner may have gone on, at another node.
  if (isShared && closed === undefined) {
    allKeys = (await listRows(removal.listings, writer.shard, keys)).flat().map(({ key }) => key);
  }
  // The will goes with the last ones: until then it may have to be published.
  const single = new Set([keys.claim, keys.closed, keys.live, keys.will]);
  const parts = deletesInParts(allKeys.filter((key) => !single.has(key)));
  const last = parts.pop() ?? [];
  if (isShared) await removal.groups.release?.(clientId);
  await store.evidence.end(clientId, session.incarnation);
  if (!marksFirst && parts.length > 0) await mark();
  for (const writes of parts) await writer.write(() => ({ writes, guards }));
  const dues = [...(closed === undefined ? [] : [closed.dueUs]), 0].map((us) => keys.due(us));
  const writes = [...lastWrites, ...last, ...[...dues, ...single].map(deleteKey)];
  const timeUs = await writer.write(() => ({ writes, guards, isWhole: true }));
  for (const { subscription } of session.subscriptions) {
    if (subscription.qos > 0) interest.leave(subscription.filter);
  }
  return timeUs;
}

/**
 * On a cluster: takes a damaged session from its owner, and gives the guards of its erasure.
 * Undefined: nothing is left of it.
 * @throws STORE_GUARD_FAILED when another node has made it anew, or is erasing it.
 */
export async function fenceDamaged(
  source: SessionSource,
  writer: StateWriter,
  clientId: string,
): Promise<MapGuard[] | undefined> {
  const keys = sessionKeys(clientId);
  const key = keys.claim;
  const claim = await writer.shard.get(key);
  if (claim === undefined) {
    const { shard } = writer;
    const isLeft =
      (await hasRows(shard, clientId)) || (await countingKeys(shard, clientId)).length > 0;
    return isLeft ? [{ key, timeUs: undefined }] : undefined;
  }
  // Once more: the damage that was met may have been under an earlier claim.
  const whole = await readStoredSession(source, clientId).catch((error: unknown) => {
    if (!isCodedError(error) || error.kind !== "corrupt") throw error;
  });
  if (whole !== undefined) throw storeErrors.guardFailed({ key });
  const writes = [{ key, value: claim.value }];
  return [{ key, timeUs: await writer.write(() => guarded(keys, claim.timeUs, writes)) }];
}

/**
 * Removes a session whose records cannot be read, key by key; what its subscriptions say is taken as
 * far as it can be read. QoS 2 evidence of the lost incarnation stays behind, unused.
 */
export async function eraseStoredSession(
  interest: Interest,
  writer: StateWriter,
  clientId: string,
  guards: readonly MapGuard[],
): Promise<void> {
  const { shard } = writer;
  const keys = sessionKeys(clientId);
  const subEntries = await listAll(shard, keys.subPrefix);
  const entries = [...(await listAll(shard, keys.prefix)), ...subEntries];
  const counting = await countingKeys(shard, clientId);
  // The claim goes last: until then the session is there, and whoever reads it sees the damage.
  const order = [
    ...entries.map((entry) => entry.key).filter((key) => key !== keys.claim),
    ...counting,
    keys.claim,
  ];
  for (const writes of deletesInParts(order)) await writer.write(() => ({ writes, guards }));
  for (const entry of subEntries) {
    const filter = readableFilter(entry.value);
    if (filter !== undefined) interest.leave(filter);
  }
}

function deletesInParts(keys: readonly string[]): MapWrite[][] {
  const parts: MapWrite[][] = [];
  let part: MapWrite[] | undefined;
  let bytes = 0;
  for (const write of keys.map(deleteKey)) {
    if (part === undefined || part.length === deletesMax || bytes >= deletesBytesMax) {
      part = [];
      bytes = 0;
      parts.push(part);
    }
    part.push(write);
    bytes += countedBytes(write);
  }
  return parts;
}

/** All deadlines are gone through: the record that names its own may be what is damaged. */
async function countingKeys(shard: MapShard, clientId: string): Promise<string[]> {
  const { live } = sessionKeys(clientId);
  if ((await shard.get(live)) !== undefined) return [live];
  const level = keyLevel(clientId);
  const found: string[] = [];
  await eachEntry(shard, duePrefix, ({ key }) => {
    if (clientOfDue(key) === level) found.push(key);
  });
  return found;
}

/** The filter of a subscription that counts as interest; undefined where it cannot be read. */
export function readableFilter(value: Uint8Array): string | undefined {
  try {
    const { subscription } = decodeSubscription(value);
    return subscription.qos > 0 ? subscription.filter : undefined;
  } catch {
    // Counted where it was first met, at the start.
    return undefined;
  }
}

/** From here on the session only waits for its removal, also after a restart: it is due at 0. */
async function markRemoving({ writer, session, dropsWill }: Removal): Promise<number> {
  const { keys, claim, closed, incarnation } = session;
  const state = { cursor: session.cursor, inFlight: session.inFlight.length, dropped: 0 };
  const { clientId, user } = claim;
  const due = encodeDue({ clientId, user, incarnation, ...state });
  return writer.write(() => {
    const writes: MapWrite[] = [deleteKey(keys.live)];
    if (dropsWill) writes.push(deleteKey(keys.will));
    if (closed !== undefined) writes.push(deleteKey(keys.due(closed.dueUs)));
    writes.push(
      { key: keys.claim, value: encodeClaim({ ...claim, incarnation, removing: true }) },
      { key: keys.closed, value: encodeClosed({ closedUs: 0, expiryS: 0, dueUs: 0 }) },
      { key: keys.due(0), value: due },
    );
    return { writes, guards: guardsOf(session) };
  });
}

/**
 * Such a write may be cut off anywhere: an in-flight record comes before the cursor passes it and goes
 * only behind that, and says what was sent before `ids` calls that exact.
 */
export function changeWrites(keys: SessionKeys, changed: ChangedState): StateWrite[] {
  const { changes, jobs, ids, cursor } = changed;
  const writes: StateWrite[] = [];
  for (const change of changes.rows) {
    if (change.kind === "create" || change.kind === "repeat") writes.push(rowWrite(keys, change));
  }
  writes.push({ key: keys.cursor, value: encodeCursor(cursor) });
  for (const change of changes.rows) {
    if (change.kind === "update") writes.push(rowWrite(keys, change));
  }
  if (ids !== undefined) writes.push({ key: keys.ids, value: encodeIds(ids) });
  for (const { filter, record } of jobs) {
    const value = record === undefined ? undefined : encodeJob(record);
    writes.push({ key: keys.job(filter), value });
  }
  for (const change of changes.rows) {
    if (change.kind === "delete") writes.push(rowWrite(keys, change));
  }
  return writes;
}

function rowWrite(keys: SessionKeys, { row, puts, kind, changedCount }: RowChange): StateWrite {
  row.key ??= keys.out(row.number);
  const value = kind === "delete" ? undefined : encodeInFlight(row.number, puts);
  return { key: row.key, value, isNew: kind === "create", isGiven: true, changedCount };
}

/** What takes these records out of a stored session. */
export function dropWrites(
  { keys, inFlight }: StoredSession,
  gone: ReadonlySet<StoredInFlight>,
): MapWrite[] {
  const left = new Map<number, NumberedRecord[]>();
  for (const { rowNumber } of gone) left.set(rowNumber, []);
  for (const one of inFlight) if (!gone.has(one)) left.get(one.rowNumber)?.push(one);
  return [...left].map(([number, records]) => ({
    key: keys.out(number),
    value: records.length === 0 ? undefined : encodeInFlight(number, records),
  }));
}

export function deleteKey(key: string): MapWrite {
  return { key, value: undefined };
}

/** Of whoever does not serve it: neither an owner has come nor another end since it was read. */
export function guardsOf({
  keys,
  epoch,
  closedAtUs,
}: Pick<StoredSession, "keys" | "epoch" | "closedAtUs">): MapGuard[] {
  return [
    { key: keys.claim, timeUs: epoch },
    { key: keys.closed, timeUs: closedAtUs },
  ];
}

/** Of its owner. */
export function guarded(
  keys: SessionKeys,
  epoch: number,
  writes: readonly MapWrite[],
): BuiltWrites {
  return { writes, guards: [{ key: keys.claim, timeUs: epoch }] };
}

/** As `guardsOf`, and no operator has changed it at another node. */
export function unchangedGuardsOf(stored: StoredSession): MapGuard[] {
  return [...guardsOf(stored), { key: stored.keys.cursor, timeUs: stored.cursorAtUs }];
}

/** Of a session without a connection: its cursor, and what its timer knows of it. */
export function stateWrites(stored: StoredSession, state: ClosedState): MapWrite[] {
  const { keys, claim, closed, incarnation } = stored;
  const cursor = encodeCursor({ positions: state.cursor, dropped: state.dropped });
  const writes: MapWrite[] = [{ key: keys.cursor, value: cursor }];
  if (closed !== undefined && closed.dueUs !== 0) {
    const due = encodeDue({ clientId: claim.clientId, user: claim.user, incarnation, ...state });
    writes.push({ key: keys.due(closed.dueUs), value: due });
  }
  return writes;
}

/** As a session stands in the store. */
export function closedStateOf({ cursor, inFlight, dropped }: StoredSession) {
  return { cursor, inFlight: inFlight.length, dropped };
}
