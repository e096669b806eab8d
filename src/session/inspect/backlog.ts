// A backlog as the operator sees it: what is in flight, in send order, then what waits behind the
// session's cursor. Pages and the count agree in what they take for a message of it.

import { countTtvs, type DeliverableTtv, type Positions } from "../../store/index.ts";
import type { BacklogMessage, BacklogPage, PageRequest, Subscription } from "../api.ts";
import { fetchBodies } from "../bodies.ts";
import type { SessionContext } from "../context.ts";
import { chooseDelivery, isExpired } from "../core/choose.ts";
import { sessionErrors } from "../errors.ts";
import { sharedTopicFilter } from "../groups/member.ts";
import type { StoredSession } from "../stored-session.ts";
import { checkedCount, pageCountMax } from "./page.ts";
import { type PeekOptions, peekBacklog } from "./peek.ts";

export type Backlog = Omit<PeekOptions, "countMax"> & Pick<StoredSession, "inFlight">;

type Reading = Pick<SessionContext, "store" | "clock" | "retained">;

/** Their bodies are fetched to be counted: one may be gone, or have expired. */
const inFlightPerStepMax = 100;

/** With a send number behind it: where a page goes on among those in flight. */
const inFlightMark = "sent-";

/** @throws SESSION_PAGE_INVALID. */
export async function backlogPage(
  reading: Reading,
  backlog: Backlog,
  page: PageRequest,
): Promise<BacklogPage> {
  const countMax = checkedCount(page);
  const { after = `${inFlightMark}0` } = page;
  const isInFlight = after.startsWith(inFlightMark);
  const from = isInFlight ? parseWhole(after.slice(inFlightMark.length)) : Number.POSITIVE_INFINITY;
  const records = backlog.inFlight.filter(({ sendNumber }) => sendNumber >= from);
  const inFlight = await messagesOf(reading, records.slice(0, countMax));
  const beyond = records[countMax];
  if (beyond !== undefined) return { messages: inFlight, next: inFlightMark + beyond.sendNumber };
  const positions = isInFlight ? backlog.positions : parsePosition(after);
  const restMax = countMax - inFlight.length;
  if (restMax === 0) return { messages: inFlight, next: formatPosition(positions) };
  const options = { ...backlog, positions, countMax: restMax };
  const found = await peekBacklog(reading.store, reading.clock, options);
  const next = found.next === undefined ? undefined : formatPosition(found.next);
  return { messages: [...inFlight, ...found.messages], next };
}

/** How many each step has met. */
export async function* countBacklog(reading: Reading, backlog: Backlog): AsyncIterable<number> {
  const { clientId, inFlight, filters, positions } = backlog;
  for (let at = 0; at < inFlight.length; at += inFlightPerStepMax) {
    yield (await messagesOf(reading, inFlight.slice(at, at + inFlightPerStepMax))).length;
  }
  const isCounted = (ttv: DeliverableTtv, matches: readonly Subscription[]): boolean =>
    chooseDelivery(ttv, matches, clientId) !== undefined && !isExpired(ttv, reading.clock.wallUs());
  yield* countTtvs(reading.store, { filters, positions, isCounted });
}

async function messagesOf(
  reading: Reading,
  inFlight: Backlog["inFlight"],
): Promise<BacklogMessage[]> {
  const records = inFlight.filter(({ record }) => !record.released);
  const sources = records.map(({ record }) => record.source);
  const bodies = await fetchBodies(reading, sources);
  const messages: BacklogMessage[] = [];
  for (const [at, { record }] of records.entries()) {
    const message = bodies[at];
    if (message === undefined || isExpired(message, reading.clock.wallUs())) continue;
    messages.push({ message, qos: record.qos, inFlight: true });
  }
  return messages;
}

/** `shard:time` pairs. */
function formatPosition(positions: Positions): string {
  return [...positions].map(([shard, timeUs]) => `${shard}:${timeUs}`).join(",");
}

function parsePosition(text: string): Positions {
  const positions = new Map<number, number>();
  for (const pair of text === "" ? [] : text.split(",")) {
    const [shard, timeUs] = pair.split(":");
    positions.set(parseWhole(shard), parseWhole(timeUs));
  }
  return positions;
}

function parseWhole(text: string | undefined): number {
  const value = Number(text);
  if (Number.isSafeInteger(value)) return value;
  throw sessionErrors.pageInvalid({ what: "after", max: pageCountMax });
}

/** Its filters that keep messages: above QoS 0 and not shared. */
export function readWith({ subscriptions }: StoredSession) {
  return subscriptions.flatMap(({ subscription, start }) => {
    const { filter, qos } = subscription;
    if (qos === 0 || sharedTopicFilter(filter) !== undefined) return [];
    return [{ filter, start, context: subscription }];
  });
}
