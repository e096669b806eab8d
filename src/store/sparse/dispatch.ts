// Sparse dispatch: the subscriptions of one remote consumer, served as batches (`batch.ts`). Each is a
// plain subscriber of the pools, which know nothing of this; what they offer is gathered here.
//
// Invariants: there is one batch, and it holds a TTV once; a subscription without a window, or whose
// next TTV finds the batch full, is declined like any reader without room, and loses nothing; when the
// batch is taken, those who got nothing of it come first. Carrying batches and grants is the caller's.

import { type Clock, createCounters, systemClock } from "../../base/index.ts";
import { parseTopicFilter, topicLimitsHighest } from "../../topic/index.ts";
import type {
  DeliverableTtv,
  MissedReport,
  Positions,
  Store,
  Subscriber,
  SubscriberFilter,
} from "../api.ts";
import { storeErrors } from "../errors.ts";
import {
  type SparseBatch,
  type SparseShare,
  sparseSubscriptionsMax,
  sparseTtvsMax,
} from "./batch.ts";

/** So many catch up in step, and share batches. Ten thousand would stop the process for seconds. */
const inStepMax = 1_000;

export type SparseFilter = Omit<SubscriberFilter, "context">;

export type SparseSubscription = {
  readonly filters: readonly SparseFilter[];
  readonly positions: Positions;
  /** TTVs that it takes before the next `grant`. */
  readonly window: number;
};

export type SparseOptions = {
  /**
   * There is something to `take`. Called in a turn of its own, and not again before that. What it
   * throws is uncaught, as from a timer.
   */
  readonly onReady: () => void;
  /** Bytes of TTVs from which on a batch is full. Default 1 MiB, a flush of the log. */
  readonly batchBytesMax?: number;
  /** That of the store, if it was given one. */
  readonly clock?: Clock;
};

const batchBytesDefault = 1024 * 1024;
/** Reports cannot be declined: beyond so many for one subscription, like ones are added up. */
const missedMax = 64;
/** Of one subscription. Each is a place in the trie of the store, and the consumer chooses them. */
const filtersMax = 1_000;

const counterHelp = {
  batches: "batches that were taken",
  ttvs: "TTVs in them",
  deliveries: "entries of their index lists",
  fullDeclines: "offers that had to wait because the batch was full",
  windowDeclines: "offers that had to wait for a grant",
};

type Member = {
  readonly id: number;
  readonly subscriber: Subscriber<undefined>;
  readonly filters: Set<string>;
  window: number;
  /** As the consumer knows them. */
  told: Positions;
};

type News = { readonly indexes: number[]; readonly missed: MissedReport[] };

/**
 * Serves many subscriptions of one consumer, such as a gateway. Each gets what `Store.subscribe` would
 * offer it, in that order. Calls for an id that is not there do nothing: they crossed its removal.
 */
export class SparseDispatch {
  readonly counters = createCounters(counterHelp);
  readonly #store: Pick<Store, "subscribe" | "refusal">;
  readonly #options: SparseOptions;
  readonly #members = new Map<number, Member>();
  #ttvs: DeliverableTtv[] = [];
  #sizeBytes = 0;
  /** By shard and commit time. */
  readonly #indexes = new Map<number, Map<number, number>>();
  readonly #news = new Map<Member, News>();
  /** Found the batch full, in this order. */
  readonly #waiting = new Set<Member>();
  #isAnnounced = false;
  #isClosed = false;

  constructor(store: Pick<Store, "subscribe" | "refusal">, options: SparseOptions) {
    this.#store = store;
    this.#options = options;
  }

  /**
   * `id` is the consumer's to choose; a subscription that has it is replaced.
   * @throws STORE_SUBSCRIPTION_INVALID, STORE_LIMIT_REACHED, STORE_CLOSED, TOPIC codes, and what
   * the store has against its positions.
   */
  add(id: number, subscription: SparseSubscription): void {
    if (this.#isClosed || this.#store.refusal?.code === "STORE_CLOSED") throw storeErrors.closed();
    checkCount("id", id);
    const { filters, positions, window } = parseSubscription(subscription);
    if (!this.#members.has(id) && this.#members.size >= sparseSubscriptionsMax) {
      const limit = "the number of subscriptions of a sparse dispatch";
      throw storeErrors.limitReached({ limit, max: sparseSubscriptionsMax });
    }
    const subscriber = this.#store.subscribe({
      filters: [...filters.values()],
      positions,
      sharesTurns: this.#members.size >= inStepMax,
      port: {
        offer: (ttv) => this.#offer(member, ttv),
        missed: (report) => addReport(this.#newsOf(member).missed, report),
        moved: () => void this.#newsOf(member),
        reachedTail: () => void this.#newsOf(member),
      },
    });
    this.remove(id);
    const texts = new Set(filters.keys());
    const member: Member = { id, subscriber, filters: texts, window, told: positions };
    this.#members.set(id, member);
  }

  /** Widens its window by so many TTVs. @throws STORE_SUBSCRIPTION_INVALID. */
  grant(id: number, count: number): void {
    checkCount("grant", count);
    const member = this.#members.get(id);
    if (member === undefined) return;
    member.window += count;
    member.subscriber.wake();
  }

  /** As those of a `Subscriber`. @throws as `add`. */
  setFilter(id: number, filter: SparseFilter): void {
    const parsed = parseFilter(filter);
    const member = this.#members.get(id);
    if (member === undefined) return;
    if (!member.filters.has(parsed.filter)) checkFilterCount(member.filters.size + 1);
    member.subscriber.setFilter(parsed);
    member.filters.add(parsed.filter);
  }

  removeFilter(id: number, filter: string): void {
    const member = this.#members.get(id);
    if (member?.filters.delete(filter)) member.subscriber.removeFilter(filter);
  }

  /** No later batch names it. */
  remove(id: number): void {
    const member = this.#members.get(id);
    if (member === undefined) return;
    member.subscriber.close();
    this.#members.delete(id);
    this.#news.delete(member);
    this.#waiting.delete(member);
  }

  /** What has gathered; undefined where that is nothing. Who cannot send now does not take. */
  take(): SparseBatch | undefined {
    const ttvs = this.#ttvs;
    const subscriptions = [...this.#news].map(([member, news]) => shareOf(member, news));
    const served = (member: Member): number =>
      Math.sign(this.#news.get(member)?.indexes.length ?? 0);
    const waiting = [...this.#waiting].sort((a, b) => served(a) - served(b));
    this.#ttvs = [];
    this.#sizeBytes = 0;
    this.#indexes.clear();
    this.#news.clear();
    this.#waiting.clear();
    this.#isAnnounced = false;
    for (const { subscriber } of waiting) subscriber.wake();
    if (subscriptions.length === 0) return undefined;
    this.counters.batches++;
    this.counters.ttvs += ttvs.length;
    for (const { indexes } of subscriptions) this.counters.deliveries += indexes.length;
    return { ttvs, subscriptions };
  }

  close(): void {
    this.#isClosed = true;
    for (const id of this.#members.keys()) this.remove(id);
    this.take();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  #offer(member: Member, ttv: DeliverableTtv): boolean {
    if (member.window === 0) {
      this.counters.windowDeclines++;
      return false;
    }
    const index = this.#indexes.get(ttv.ref.shard)?.get(ttv.timeUs) ?? this.#keep(ttv);
    if (index === undefined) {
      this.counters.fullDeclines++;
      this.#waiting.add(member);
      return false;
    }
    member.window--;
    this.#newsOf(member).indexes.push(index);
    return true;
  }

  /** Its index; undefined where the batch is full. */
  #keep(offered: DeliverableTtv): number | undefined {
    const { batchBytesMax = batchBytesDefault } = this.#options;
    const index = this.#ttvs.length;
    if (index >= sparseTtvsMax || (index > 0 && this.#sizeBytes >= batchBytesMax)) return undefined;
    const { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset, ref } = offered;
    const frame = Buffer.from(offered.frame);
    const facts = { topic, timeUs, publisher, form, qos, retain, expiryUs, expiryOffset };
    this.#ttvs.push({ frame, ref, ...facts });
    this.#sizeBytes += Buffer.byteLength(topic) + Buffer.byteLength(publisher) + frame.length;
    this.#indexes.set(ref.shard, (this.#indexes.get(ref.shard) ?? new Map()).set(timeUs, index));
    return index;
  }

  #newsOf(member: Member): News {
    const known = this.#news.get(member);
    if (known !== undefined) return known;
    const news: News = { indexes: [], missed: [] };
    this.#news.set(member, news);
    if (this.#isAnnounced) return news;
    this.#isAnnounced = true;
    const { clock = systemClock, onReady } = this.#options;
    // Not at once: all others who want the same TTV are offered it in this turn.
    clock.soon(() => {
      if (!this.#isClosed) onReady();
    });
    return news;
  }
}

function shareOf(member: Member, news: News): SparseShare {
  const { id, subscriber, told } = member;
  member.told = subscriber.positions();
  const moved = [...member.told].filter(([shard, timeUs]) => timeUs !== (told.get(shard) ?? 0));
  return { id, ...news, positions: new Map(moved), atTail: subscriber.atTail };
}

function addReport(reports: MissedReport[], report: MissedReport): void {
  const isLike = ({ shard, reason }: MissedReport) =>
    shard === report.shard && reason === report.reason;
  const at = reports.length < missedMax ? -1 : reports.findLastIndex(isLike);
  const like = reports[at];
  if (like === undefined) {
    reports.push(report);
    return;
  }
  const fromUs = Math.min(like.fromUs, report.fromUs);
  const toUs = Math.max(like.toUs, report.toUs);
  reports[at] = { ...like, fromUs, toUs, count: like.count + report.count, estimated: true };
}

/** The pools trust what they are given, and this comes from another process. */
function parseSubscription(given: SparseSubscription) {
  if (!Array.isArray(given?.filters)) throw invalid("filters", given?.filters);
  checkFilterCount(given.filters.length);
  checkCount("window", given.window);
  const filters = new Map(given.filters.map(parseFilter).map((each) => [each.filter, each]));
  return { filters, positions: parseTimes("positions", given.positions), window: given.window };
}

function parseFilter(given: SparseFilter): SubscriberFilter<undefined> {
  if (typeof given?.filter !== "string") throw invalid("filter", given?.filter);
  const { filter, start } = given;
  parseTopicFilter(filter, topicLimitsHighest);
  return { filter, start: parseTimes("start", start), context: undefined };
}

function parseTimes(what: string, given: Positions): Positions {
  if (!(given instanceof Map)) throw invalid(what, given);
  for (const timeUs of given.values()) checkCount(what, timeUs);
  return new Map(given);
}

function checkFilterCount(count: number): void {
  if (count <= filtersMax) return;
  const limit = "the number of filters of a subscription";
  throw storeErrors.limitReached({ limit, max: filtersMax });
}

function checkCount(what: string, value: number): void {
  if (!Number.isSafeInteger(value) || value < 0) throw invalid(what, value);
}

function invalid(what: string, value: unknown): Error {
  return storeErrors.subscriptionInvalid({ what, value: String(value).slice(0, 80) });
}
