// The source `http` of rules: a service that is asked `{"clientId", "user"}`, however that one logged
// in, and answers
//
//   {"result": "allow", "rights": {...}}   or   {"result": "deny"}
//
// No message waits for it (docs/decisions/023-rights-at-login.md). A client that is in has a lease of
// the last answer, which is renewed after `ttlMs` and at each reload.
//
// Invariant: no answer counts for longer than `ttlMs + graceMs` from its question, whatever the service
// does and however many wait to be asked about.

import { type Cancel, type Clock, createLru, type Lru } from "../../base/index.ts";
import type { BrokerCounters } from "../counters.ts";
import { brokerErrors } from "../errors.ts";
import { type HttpAsk, HttpService, type Unavailable } from "../http-service.ts";
import type { LimitedLog } from "../limited-log.ts";
import type { Names } from "./patterns.ts";
import { type Grant, parseGrants } from "./rules.ts";

export type RightsServiceSettings = {
  readonly ttlMs: number;
  /** How long behind `ttlMs` an answer holds while no other comes. */
  readonly graceMs: number;
  /** Questions under way for logins, and as many for wills and keys; one more fails. */
  readonly requestsMax: number;
  /** Questions under way for leases, besides those; the others wait. */
  readonly refreshesMax: number;
};

export type RightsSource = { readonly ask: HttpAsk; readonly settings: RightsServiceSettings };

export type RightsServiceParts = {
  readonly clock: Clock;
  readonly counters: BrokerCounters;
  readonly log: LimitedLog;
};

type Decision = { readonly kind: "allow" | "deny"; readonly grants: readonly Grant[] };

export type RightsAnswer = Decision & {
  readonly askedMs: number;
  /** Reloads before its question. */
  readonly round: number;
};

/** Behind `denied` and `lapsed` it hears no more. */
export interface LeaseHolder {
  renewed(grants: readonly Grant[]): void;
  denied(): void;
  /** The grace is over, and the service has not answered. */
  lapsed(): void;
}

type Lease = { readonly names: Names; readonly holder: LeaseHolder; timers: Cancel[] };

/** Behind a refresh that failed: a service that is down gets `refreshesMax` questions in it. */
const pauseMs = 1000;
/** Of last answers: 100,000 clients with a few rules each. Who is forgotten is asked about. */
const rememberedBytesMax = 64 * 1024 * 1024;
const recordBytes = 100;

export class RightsService {
  readonly #settings: RightsServiceSettings;
  readonly #parts: RightsServiceParts;
  readonly #forLogins: HttpService;
  /** Apart from logins: behind an outage the wills that wait would keep their clients out. */
  readonly #forAbsent: HttpService;
  readonly #forRefreshes: HttpService;
  readonly #last: Lru<RightsAnswer> = createLru(rememberedBytesMax, sizeOf);
  readonly #leases = new Set<Lease>();
  /** Each lease waits in one of these at most; who has failed waits behind all that have not. */
  readonly #due = new Set<Lease>();
  readonly #failed = new Set<Lease>();
  readonly #asked = new Set<Lease>();
  #refreshes = 0;
  #round = 0;

  constructor({ ask, settings }: RightsSource, parts: RightsServiceParts) {
    this.#settings = settings;
    this.#parts = parts;
    this.#forLogins = new HttpService("the http source", ask, settings.requestsMax);
    this.#forAbsent = new HttpService("the http source", ask, settings.requestsMax);
    this.#forRefreshes = new HttpService("the http source", ask, settings.refreshesMax);
  }

  /** At a login: only a new answer will do. Never rejects. */
  ask(names: Names): Promise<RightsAnswer | Unavailable> {
    return this.#ask(this.#forLogins, names);
  }

  /**
   * For whom no connection stands, a will or a key: the last answer while a lease of it would not be
   * due, else a new one, else the last within its grace. @throws BROKER_RIGHTS_UNAVAILABLE.
   */
  async answerFor(names: Names): Promise<RightsAnswer> {
    const { ttlMs, graceMs } = this.#settings;
    const last = this.#last.get(keyOf(names));
    if (last?.round === this.#round && this.#ageMs(last) < ttlMs) return last;
    const answer = await this.#ask(this.#forAbsent, names);
    if (answer.kind !== "unavailable") return answer;
    const kept = this.#last.get(keyOf(names));
    if (kept !== undefined && this.#ageMs(kept) < ttlMs + graceMs) return kept;
    throw brokerErrors.rightsUnavailable({ reason: answer.why });
  }

  /** Keeps the rules of a client that `answer` has let in up to date, until the result is called. */
  lease(names: Names, answer: RightsAnswer, holder: LeaseHolder): Cancel {
    const lease: Lease = { names, holder, timers: [] };
    this.#leases.add(lease);
    this.#time(lease, answer);
    return () => this.#end(lease);
  }

  /** A reload: what was answered before, or is being answered, is asked again. */
  refreshAll(): void {
    this.#round++;
    for (const lease of this.#leases) this.#makeDue(lease);
  }

  async #ask(service: HttpService, names: Names): Promise<RightsAnswer | Unavailable> {
    const { clock, counters } = this.#parts;
    const asked = { askedMs: clock.elapsedMs(), round: this.#round };
    counters.rightsAsked++;
    const decision = await service.ask({ clientId: names.clientId, user: names.user }, decisionOf);
    if (decision.kind === "unavailable") {
      counters.rightsUnanswered++;
      return decision;
    }
    const [key, answer] = [keyOf(names), { ...decision, ...asked }];
    const isOvertaken = (this.#last.get(key)?.askedMs ?? -Infinity) > answer.askedMs;
    if (!isOvertaken) this.#last.set(key, answer);
    return answer;
  }

  #time(lease: Lease, answer: RightsAnswer): void {
    const { clock, counters } = this.#parts;
    const { ttlMs, graceMs } = this.#settings;
    const restMs = ttlMs - this.#ageMs(answer);
    for (const cancel of lease.timers) cancel();
    lease.timers = [
      clock.schedule(answer.round === this.#round ? Math.max(0, restMs) : 0, () =>
        this.#makeDue(lease),
      ),
      clock.schedule(Math.max(0, restMs + graceMs), () => {
        counters.rightsLapsed++;
        this.#end(lease);
        lease.holder.lapsed();
      }),
    ];
  }

  #makeDue(lease: Lease): void {
    if (this.#asked.has(lease)) return;
    this.#failed.delete(lease);
    this.#due.add(lease);
    this.#refreshNext();
  }

  #refreshNext(): void {
    if (this.#refreshes >= this.#settings.refreshesMax) return;
    const waiting = this.#due.size > 0 ? this.#due : this.#failed;
    const [lease] = waiting;
    if (lease === undefined) return;
    waiting.delete(lease);
    this.#asked.add(lease);
    this.#refreshes++;
    const goOn = (): void => {
      this.#refreshes--;
      this.#refreshNext();
    };
    void this.#ask(this.#forRefreshes, lease.names).then((answer) => {
      this.#asked.delete(lease);
      if (this.#leases.has(lease)) this.#refreshed(lease, answer);
      if (answer.kind === "unavailable") this.#parts.clock.schedule(pauseMs, goOn);
      else goOn();
    });
  }

  #refreshed(lease: Lease, answer: RightsAnswer | Unavailable): void {
    const { counters, log } = this.#parts;
    if (answer.kind === "unavailable") {
      counters.rightsKept++;
      log.warn("broker.rights_kept", { clientId: lease.names.clientId, why: answer.why });
      this.#failed.add(lease);
    } else if (answer.kind === "deny") {
      this.#end(lease);
      lease.holder.denied();
    } else {
      this.#time(lease, answer);
      lease.holder.renewed(answer.grants);
    }
  }

  #end(lease: Lease): void {
    for (const cancel of lease.timers) cancel();
    for (const set of [this.#leases, this.#due, this.#failed]) set.delete(lease);
  }

  #ageMs({ askedMs }: RightsAnswer): number {
    return this.#parts.clock.elapsedMs() - askedMs;
  }
}

function decisionOf({ result, rights }: Readonly<Record<string, unknown>>): Decision {
  if (result === "deny") return { kind: "deny", grants: [] };
  if (result !== "allow") throw brokerErrors.hookUnreadable();
  return { kind: "allow", grants: parseGrants(rights) };
}

function keyOf({ clientId, user }: Names): string {
  return JSON.stringify([clientId, user]);
}

function sizeOf({ grants }: RightsAnswer, key: string): number {
  const own = recordBytes + key.length;
  return grants.reduce((sum, { filter }) => sum + recordBytes + filter.length, own);
}
