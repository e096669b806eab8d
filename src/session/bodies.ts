// Where the body of a message in flight is kept, and how it is found again
// (docs/decisions/177-retained-in-flight.md).
//
// A stored message stays in the log. A retained one may be replaced at any time, so its record has
// a copy where that is cheap: a fleet multiplies it by the number of its sessions.

import type { Ttv, TtvRef } from "../store/index.ts";
import type { SessionContext } from "./context.ts";
import type { CollectedChanges, InFlightTable } from "./core/in-flight.ts";
import type { StoredInFlight } from "./core/in-flight-rows.ts";
import { leavePool } from "./core/kept-message.ts";
import { type InFlightSource, retainedRefOf, retainedSource } from "./core/records.ts";

/** A copy of so much weighs about as much as a reference with its key: it is never spared. */
const slightBytesMax = 256;

/** Of a session's retained records while room is short: some fifteen, and one at least. */
const tightBytesMax = 2048;

/** False: the next retained message waits for an ack. Their records are never refused. */
export function hasRoomForRetained({ store }: SessionContext, table: InFlightTable): boolean {
  return table.retainedBytes < tightBytesMax || !store.room?.isStateTight;
}

function isCopied(context: SessionContext, { frame }: Ttv): boolean {
  return frame.length <= context.settings.retainedCopyBytesMax || !context.retainedRefs();
}

/** What the record of a retained message would take of the rate of copies. */
export function pacedBytesOf(context: SessionContext, message: Ttv): number {
  return pacedBytes(
    isCopied(context, message) ? { kind: "copy", message } : retainedSource(message),
  );
}

/** The same of records that are written for the first time. */
export function pacedBytesOfNew({ rows }: CollectedChanges): number {
  let bytes = 0;
  for (const { kind, puts } of rows) {
    if (kind === "create" && puts[0] !== undefined) bytes += pacedBytes(puts[0].record.source);
  }
  return bytes;
}

function pacedBytes(source: InFlightSource): number {
  if (source.kind === "log") return 0;
  let bytes = retainedRefOf(source).topic.length;
  if (source.kind === "copy")
    bytes += source.message.frame.length + source.message.publisher.length;
  return bytes > slightBytesMax ? bytes : 0;
}

/** Of a retained message that a durable session is sent. */
export function sourceOfRetained(context: SessionContext, message: Ttv): InFlightSource {
  if (!isCopied(context, message)) return retainedSource(message);
  // It stays for as long as its client does not answer.
  if (message.qos > 0) leavePool(message);
  return { kind: "copy", message };
}

/**
 * Of records that are written now: the last room of quota or volume is not for copies, and what is
 * released is never sent again.
 */
export function spareCopies(context: SessionContext, { rows }: CollectedChanges): void {
  if (rows.length === 0 || !context.retainedRefs()) return;
  const isTight = context.store.room?.isStateTight === true;
  for (const { puts } of rows) {
    // A copy has a row to itself.
    const put = puts[0];
    if (put?.record.source.kind !== "copy" || put.record.sizeBytes <= slightBytesMax) continue;
    if (!isTight && !put.record.released) continue;
    put.record = { ...put.record, source: retainedSource(put.record.source.message) };
    if (!put.record.released) context.counters.retainedCopiesSpared++;
  }
}

/** Of a session that is resumed: it holds its copies until they are acked, as a whole fleet may. */
export function shareCopies({ retained }: SessionContext, stored: readonly StoredInFlight[]): void {
  for (const { record } of stored) {
    const { source, sizeBytes } = record;
    if (source.kind === "copy" && sizeBytes > slightBytesMax) retained.shareFrame(source.message);
  }
}

/** In the order of the input; undefined where one is gone. */
export async function fetchBodies(
  { store, retained }: Pick<SessionContext, "store" | "retained">,
  sources: readonly InFlightSource[],
): Promise<Array<Ttv | undefined>> {
  const refs = logRefsOf(sources);
  if (store.isShared) await reachRefs(store, refs);
  const logged = refs.length === 0 ? [] : await store.fetch(refs);
  if (refs.length === sources.length) return logged;
  return Promise.all(
    sources.map((source) => {
      if (source.kind === "log") return logged.shift();
      return source.kind === "copy" ? source.message : retained.fetch(source.ref);
    }),
  );
}

export function logRefsOf(sources: readonly InFlightSource[]): TtvRef[] {
  return sources.flatMap((source) => (source.kind === "log" ? [source.ref] : []));
}

/** What another node has read is applied here too. */
export async function reachRefs(
  store: SessionContext["store"],
  refs: readonly Pick<TtvRef, "shard" | "timeUs">[],
): Promise<void> {
  const tail = store.tail();
  // A shard that is not known here may be of a database that has just been made.
  const ahead = refs.filter(({ shard, timeUs }) => timeUs > (tail.get(shard) ?? 0));
  const shards = new Set(ahead.map(({ shard }) => shard));
  await Promise.all([...shards].map((shard) => store.barrier(shard)));
}
