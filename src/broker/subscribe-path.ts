// SUBSCRIBE and UNSUBSCRIBE of one connection: an answer per filter, given when the session has made
// the change durable, or as a failure when that takes too long. Neither waits behind acks.
//
// What a client was told has failed is taken back when it succeeds later. Retained messages follow
// the SUBACK. On a cluster a durable session's change begins only behind a word with other nodes: what
// its client says next (a publish, DISCONNECT) waits for the answer, so that it does not overtake.
// Only further requests of the same kind are read meanwhile: they share a commit. At a node by itself
// a PUBLISH waits likewise, if a filter that is changing matches it; anywhere, if a hook has that.

import { type Cancel, type Clock, isCodedError, SlimSet } from "../base/index.ts";
import {
  noProperties,
  type Properties,
  type ReasonCode,
  reason,
  type ServerConnection,
  type SubscribeRequest,
  type UnsubscribeRequest,
} from "../mqtt/index.ts";
import type { Session, SubscribeResult, Subscription } from "../session/index.ts";
import { matches, splitTopic } from "../topic/index.ts";
import type { Client, Rights } from "./access.ts";
import { AskedFilters, failureMin, isGranted } from "./asked-filters.ts";
import type { BrokerCounters } from "./counters.ts";
import type { FilterLine } from "./filter-line.ts";
import type { LimitedLog } from "./limited-log.ts";
import type { LivePeers } from "./peers/ports.ts";
import type { BrokerSettings } from "./settings.ts";
import type { SysTopics } from "./sys-topics.ts";
import type { ConnectionTap } from "./tap.ts";
import { waitFor } from "./waiting.ts";

export type SubscribePathParts = {
  readonly core: ServerConnection;
  readonly session: Session;
  /** Its rights may change with a new login. */
  readonly owner: { readonly client: Client };
  readonly tap: Pick<ConnectionTap, "suback">;
  readonly rights: Rights;
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  readonly log: LimitedLog;
  readonly sys: Pick<SysTopics, "greet">;
  readonly settings: Pick<
    BrokerSettings,
    "subscribeWaitMs" | "subscribesMax" | "denySubscribeCode" | "filterBytesMax"
  >;
  /** SUBACK says that other nodes send what is published there. */
  readonly peers: Pick<LivePeers, "settled"> | undefined;
  /** Of a durable session on a cluster only. */
  readonly line: Pick<FilterLine, "begin" | "late" | "finish"> | undefined;
  /** Told what has been granted. */
  readonly subscribed: ((granted: readonly SubscribeResult[]) => void) | undefined;
  /** `blocked` may have changed. */
  readonly blockedChanged: () => void;
  /** Nothing is under way, and it is as a new one would be. */
  readonly rested: () => void;
};

/** A request counts once more for so many of its filters. */
const filtersPerWeight = 16;
/** So much more is read of who is being taken over: its DISCONNECT may stand behind it. */
const heardTimes = 8;
/** Many times what a change takes where all is well; no PINGREQ shall wait for an election. */
const holdMsMax = 1_000;

export type RequestKind = "subscribe" | "unsubscribe";

type Request = SubscribeRequest | UnsubscribeRequest;
type RequestedFilter = SubscribeRequest["filters"][number];

/** A SUBSCRIBE: `wanted` are those of its filters that have no refusal. */
type Asked = {
  readonly request: SubscribeRequest;
  readonly refusals: ReadonlyArray<ReasonCode | undefined>;
  readonly wanted: readonly Subscription[];
};

export class SubscribePath {
  readonly #parts: SubscribePathParts;
  readonly #filters = new AskedFilters();
  /** Before hooks, or of a durable session at a node by itself. Nothing waits twice for one. */
  readonly #changing = new SlimSet<Request>();
  #unanswered = 0;
  /** Of those that the session has not finished, also where they were answered as late. */
  #weight = 0;
  #filterCount = 0;
  /** While what the client says next waits. */
  #cancelHold: Cancel | undefined;
  #heldKind: RequestKind | undefined;
  /** Something that waits has come. */
  #isBarred = false;
  #mayHold = true;

  constructor(parts: SubscribePathParts) {
    this.#parts = parts;
  }

  /** Too many are under way, or one that its next packet would overtake: it must not be read. */
  get blocked(): boolean {
    const weightMax = this.#parts.settings.subscribesMax * (this.#mayHold ? 1 : heardTimes);
    return this.#isBarred || this.#weight >= weightMax;
  }

  get isHolding(): boolean {
    return this.#cancelHold !== undefined;
  }

  /** Whether the client's next packet may be read. If not, it is `blocked` until then. */
  admit(kind: RequestKind | "other"): boolean {
    this.#isBarred = this.isHolding && kind !== this.#heldKind;
    return !this.#isBarred;
  }

  /** A PUBLISH may have to wait, by its topic, so none goes in a run. */
  get isChanging(): boolean {
    return this.#changing.size > 0;
  }

  /** As `admit`. */
  admitPublish(topic: string): boolean {
    if (this.isChanging && this.#meetsChange(splitTopic(topic))) this.#hold(undefined);
    return this.admit("other");
  }

  #meetsChange(topicWords: readonly string[]): boolean {
    for (const { filters } of this.#changing.values()) {
      if (filters.some(({ filter }) => filter && matches(filter.filter, topicWords))) return true;
    }
    return false;
  }

  get filtersUnderWay(): number {
    return this.#filterCount;
  }

  /** See `Heard.holdNoMore`. */
  holdNoMore(): boolean {
    if (!this.#mayHold || !(this.blocked || this.isHolding)) return false;
    this.#mayHold = false;
    this.#changing.takeAll();
    this.#endHold();
    this.#parts.blockedChanged();
    return true;
  }

  /** It waits for a hook, and counts as unanswered until what is returned is called. */
  expect(request: Request): () => void {
    // Not the request itself, which is changing for longer.
    const expected = { ...request };
    this.#unanswered++;
    if (this.#mayHold) this.#changing.add(expected);
    return () => {
      this.#changing.delete(expected);
      this.#answered();
    };
  }

  /** `refused`: what was decided before, by filter. */
  subscribe(request: SubscribeRequest, refused: ReadonlyArray<ReasonCode | undefined> = []): void {
    const { clock, session, settings } = this.#parts;
    const refusals = request.filters.map((filter, at) => refused[at] ?? this.#faultOf(filter));
    const wanted = request.filters
      .filter((_, at) => refusals[at] === undefined)
      .map((filter) => subscriptionOf(filter, request.subscriptionId));
    const asked = { request, refusals, wanted };
    // Behind others it goes their way, so that its answer keeps its place.
    if (wanted.length === 0 && !this.isHolding) return this.#answer(asked, []);
    this.#begin("subscribe", request);
    const serial = this.#filters.begin(wanted);
    waitFor(clock, settings.subscribeWaitMs, this.#subscribed(session.subscribe(wanted)), {
      value: this.#grant.bind(this, asked, serial),
      error: (error) => {
        this.#settle(asked);
        this.#failed("subscribe", error, () => this.#answer(asked, []));
        this.#finish(request);
      },
      late: () => {
        this.#late("subscribe");
        this.#answer(asked, []);
      },
      valueAfter: (results) => {
        this.#filters.cameLate(serial, results);
        this.#settle(asked);
        this.#finish(request);
      },
      errorAfter: () => {
        this.#settle(asked);
        this.#finish(request);
      },
    });
  }

  #grant(asked: Asked, serial: number, results: readonly SubscribeResult[]): void {
    const { session, subscribed, sys } = this.#parts;
    const granted = results.filter(isGranted);
    this.#filters.answered(serial, results);
    this.#answer(asked, results);
    session.sendRetained(granted);
    this.#settle(asked);
    subscribed?.(granted);
    sys.greet(session.target, granted);
    this.#answered();
    this.#finish(asked.request);
  }

  /** What was wanted and has no result has failed. */
  #answer({ request, refusals }: Asked, results: readonly SubscribeResult[]): void {
    const { core, tap } = this.#parts;
    let next = 0;
    const codes = refusals.map(
      (refusal) => refusal ?? results[next++]?.reasonCode ?? reason.implementationSpecificError,
    );
    this.#count(codes);
    tap.suback(request.packetId, codes);
    core.suback(request.packetId, codes, reasonsIn(request));
  }

  unsubscribe(request: UnsubscribeRequest): void {
    const { core, session } = this.#parts;
    // A filter that is not legal was never subscribed.
    const filters = request.filters.map((filter) => filter.text);
    const finish = (): void => this.#finish(request);
    const fail = (): void => {
      const codes = filters.map(() => reason.implementationSpecificError);
      // UNSUBACK of MQTT 3.1.1 has no codes: it would say that the change is durable.
      if (core.version === 5) core.unsuback(request.packetId, codes);
      else core.disconnect(reason.implementationSpecificError);
    };
    this.#begin("unsubscribe", request);
    const { clock, settings, counters } = this.#parts;
    waitFor(clock, settings.subscribeWaitMs, session.unsubscribe(filters), {
      value: (existed) => {
        counters.unsubscribes += existed.filter((did) => did).length;
        core.unsuback(
          request.packetId,
          existed.map((did) => (did ? reason.success : reason.noSubscriptionExisted)),
        );
        this.#answered();
        finish();
      },
      error: (error) => {
        this.#failed("unsubscribe", error, fail);
        finish();
      },
      late: () => {
        this.#late("unsubscribe");
        fail();
      },
      valueAfter: finish,
      errorAfter: finish,
    });
  }

  #subscribed(
    subscribing: Promise<readonly SubscribeResult[]>,
  ): Promise<readonly SubscribeResult[]> {
    const { peers } = this.#parts;
    if (peers === undefined) return subscribing;
    return subscribing.then(async (results) => {
      await peers.settled();
      return results;
    });
  }

  #faultOf({ filter, text }: RequestedFilter): ReasonCode | undefined {
    if (filter === undefined) return reason.topicFilterInvalid;
    const { rights, owner, settings, log } = this.#parts;
    const { client } = owner;
    const { filterBytesMax } = settings;
    const sizeBytes = Buffer.byteLength(text);
    if (sizeBytes > filterBytesMax) {
      log.warn("broker.filter_too_long", { clientId: client.clientId, sizeBytes, filterBytesMax });
      return reason.quotaExceeded;
    }
    // Of a shared subscription the filter inside counts.
    if (rights.may("subscribe", client, filter.filter.text)) return undefined;
    log.warn("broker.subscribe_denied", { clientId: client.clientId, filter: text });
    return settings.denySubscribeCode;
  }

  /** Takes back what was written too late, where no other request may still be granted it. */
  #settle({ wanted }: Asked): void {
    const { session, owner, log } = this.#parts;
    const { unwanted, standing } = this.#filters.finish(wanted);
    // The job of each has replaced one that may not have been through.
    if (standing.length > 0) session.sendRetained(standing);
    if (unwanted.length === 0) return;
    session.unsubscribe(unwanted).catch((error) => {
      log.warn("broker.subscribe_not_taken_back", { clientId: owner.client.clientId, error });
    });
  }

  #begin(kind: RequestKind, request: Request): void {
    const { line, session, blockedChanged } = this.#parts;
    this.#unanswered++;
    this.#weight += weightOf(request);
    this.#filterCount += request.filters.length;
    line?.begin(request.filters.length);
    // What a hook lets through later does not lengthen the wait of a packet that has come.
    if (session.durable && this.#mayHold && !this.#isBarred) {
      if (line === undefined) this.#changing.add(request);
      else this.#hold(kind);
    }
    if (this.blocked) blockedChanged();
  }

  /** All but requests of that kind wait for the answers. */
  #hold(kind: RequestKind | undefined): void {
    const { clock, blockedChanged } = this.#parts;
    this.#heldKind = kind;
    this.#changing.takeAll();
    this.#cancelHold?.();
    this.#cancelHold = clock.schedule(holdMsMax, () => {
      this.#endHold();
      blockedChanged();
    });
  }

  #endHold(): void {
    this.#cancelHold?.();
    this.#cancelHold = undefined;
    this.#isBarred = false;
  }

  #answered(): void {
    if (--this.#unanswered > 0 || this.#cancelHold === undefined) return;
    this.#endHold();
    this.#parts.blockedChanged();
  }

  #finish(request: Request): void {
    const wasBlocked = this.blocked;
    this.#changing.delete(request);
    this.#weight -= weightOf(request);
    this.#filterCount -= request.filters.length;
    this.#parts.line?.finish(request.filters.length);
    if (this.#weight === 0 && this.#mayHold && !this.isHolding) this.#parts.rested();
    if (wasBlocked) this.#parts.blockedChanged();
  }

  #failed(what: string, error: unknown, answer: () => void): void {
    // Its client has left, or is being taken over: the end of the connection is the answer.
    if (isCodedError(error, "SESSION_STOPPED")) return this.#answered();
    const { owner, log } = this.#parts;
    log.warn("broker.subscribe_failed", { clientId: owner.client.clientId, what, error });
    this.#answered();
    answer();
  }

  #late(what: string): void {
    const { owner, log, counters, settings, line } = this.#parts;
    counters.subscribesLate++;
    line?.late();
    const { subscribeWaitMs } = settings;
    log.warn("broker.subscribe_late", { clientId: owner.client.clientId, what, subscribeWaitMs });
    this.#answered();
  }

  #count(codes: readonly ReasonCode[]): void {
    const { counters } = this.#parts;
    for (const code of codes) {
      if (code < failureMin) counters.subscribes++;
      else counters.subscribesRefused++;
    }
  }
}

function weightOf({ filters }: Request): number {
  return 1 + Math.floor(filters.length / filtersPerWeight);
}

/** What is wrong with the first filter that is not legal, for clients that want words. */
function reasonsIn({ filters }: SubscribeRequest): Properties {
  const fault = filters.find((filter) => filter.fault !== undefined)?.fault;
  return fault === undefined ? noProperties : { reasonString: `topic filter: ${fault}` };
}

function subscriptionOf(
  { text, options }: RequestedFilter,
  identifier: number | undefined,
): Subscription {
  return { filter: text, ...options, identifier: identifier ?? 0 };
}
