// Guessing, slowed down: who has given too many wrong passwords is refused unseen for the rest of a
// minute, by address and user name together, and with a larger bound by address alone, so that names
// are not tried one after the other either. Nothing is hashed and nobody is asked for those.
//
// Keeps (docs/decisions/183-guesses.md):
// - No more logins are under way than may still fail; further ones wait unseen. The time of an answer
//   tells as much as the answer.
// - Other addresses are not concerned. Nor is who was let in from that address with these same
//   credentials before. To compare with those answers a guess, so that has a bound of its own.
// - All tables are bounded; what was not seen longest is forgotten. They hold digests, no names.

import { createHmac } from "node:crypto";
import { type Clock, createLru, type Lru, type Random } from "../../base/index.ts";
import { addressKey } from "../limits/address.ts";
import { everybody } from "./chain.ts";
import type { AuthPort, Exchange, ExchangeStep, Identity, LoginRequest, Verdict } from "./types.ts";

export type ThrottleSettings = {
  /** Different wrong passwords of one name from one address in a window, and tries of each. */
  readonly failedPerNameMax: number;
  /** Wrong logins of one address, whatever the names. Both may be Infinity. */
  readonly failedPerAddressMax: number;
  /** Different wrong passwords that are compared with the last login of a name, in a window. */
  readonly comparedPerNameMax: number;
  readonly windowMs: number;
  /** Remembered of each kind. */
  readonly rememberedMax: number;
};

export const throttleSettingsDefault: ThrottleSettings = {
  // More than a person mistypes, far fewer than a guesser wants.
  failedPerNameMax: 10,
  // A site of many devices behind one address, some of them set up wrong.
  failedPerAddressMax: 100,
  // More than a fleet has passwords that are out of date.
  comparedPerNameMax: 10,
  windowMs: 60_000,
  rememberedMax: 50_000,
};

/** One login, by its keys in the tables. */
type Attempt = {
  readonly address: string;
  /** Of its user name at that address, and of its client id under that name. */
  readonly name: string;
  readonly client: string;
  /** Tokens come without a name, and are no guesses at one. */
  readonly isNamed: boolean;
  /** Of its credentials, or `unseen`. */
  readonly shown: string;
  /** Where it counts as under way. */
  gates?: readonly Gate[];
  waitsAt?: Gate;
};

/** An exchange does not show its password: each that fails may have had another. */
const unseen = "";

/** Of a name or an address. Some wait only while some are under way. */
type Gate = {
  readonly key: string;
  underWayCount: number;
  readonly line: Map<Attempt, (isAdmitted: boolean) => void>;
};

/** A value for each key, for the window that has begun with it. */
class Windows<T> {
  readonly #table: Lru<{ readonly untilMs: number; readonly value: T }>;
  readonly #windowMs: number;
  readonly #clock: Clock;

  constructor({ rememberedMax, windowMs }: ThrottleSettings, clock: Clock) {
    this.#table = createLru(rememberedMax, () => 1);
    this.#windowMs = windowMs;
    this.#clock = clock;
  }

  get(key: string): T | undefined {
    const window = this.#table.get(key);
    return window && window.untilMs > this.#clock.elapsedMs() ? window.value : undefined;
  }

  begin(key: string, value: T): T {
    this.#table.set(key, { untilMs: this.#clock.elapsedMs() + this.#windowMs, value });
    return value;
  }
}

const keyBytes = 32;

export class LoginThrottle {
  readonly #settings: ThrottleSettings;
  readonly #key: Buffer;
  readonly #addresses: Windows<{ failedCount: number }>;
  /** Of a name: credentials that were not found right, and how often they were found wrong. */
  readonly #tried: Windows<Map<string | symbol, number>>;
  /** Of a name: credentials that were compared with its last right ones in vain. */
  readonly #compared: Windows<Set<string>>;
  /** What was right last, by name and by client. Apart from failures: strangers push nobody out. */
  readonly #knownNames: Lru<{ readonly shown: string }>;
  readonly #knownClients: Lru<{ readonly shown: string }>;
  readonly #gates = new Map<string, Gate>();

  constructor(settings: ThrottleSettings, clock: Clock, random: Random) {
    this.#settings = settings;
    this.#key = random.bytes(keyBytes);
    this.#addresses = new Windows(settings, clock);
    this.#tried = new Windows(settings, clock);
    this.#compared = new Windows(settings, clock);
    this.#knownNames = createLru(settings.rememberedMax, () => 1);
    this.#knownClients = createLru(settings.rememberedMax, () => 1);
  }

  /** `password` undefined: of an exchange. */
  attemptOf({ remote, clientId }: LoginRequest, user = "", password?: Buffer): Attempt {
    // Everybody on a Unix socket is at one address here.
    const address = addressKey(remote) ?? "local";
    const name = this.#digest(address, user);
    const shown = password === undefined ? unseen : this.#digest(name, password);
    return { address, name, client: this.#digest(name, clientId), isNamed: user !== "", shown };
  }

  /** Whether it is locked out. For what is decided at once, and so need not `enter`. */
  holds(attempt: Attempt): boolean {
    return this.#roomsOf(attempt).some(([, room]) => room <= 0) && !this.#isKnown(attempt);
  }

  /** Whether it is to be looked at; `leave` follows then. */
  enter(attempt: Attempt): boolean | Promise<boolean> {
    const admission = this.#admit(attempt);
    if (typeof admission === "boolean") return admission;
    return new Promise((resolve) => lineUp(attempt, admission, resolve));
  }

  /** Its connection has ended. One that is under way counts on: its work is not undone. */
  withdraw(attempt: Attempt): void {
    attempt.waitsAt?.line.get(attempt)?.(false);
    attempt.waitsAt?.line.delete(attempt);
  }

  /** REQUIRES: its outcome is noted. */
  leave({ gates = [] }: Attempt): void {
    for (const gate of gates) gate.underWayCount--;
    for (const gate of gates) {
      this.#serve(gate);
      if (gate.underWayCount === 0) this.#gates.delete(gate.key);
    }
  }

  /** It forgives nothing else: a guesser may be at the same address. */
  succeeded({ name, client, shown }: Attempt): void {
    this.#tried.get(name)?.delete(shown);
    this.#knownClients.set(client, { shown });
    if (shown !== unseen) this.#knownNames.set(name, { shown });
  }

  failed(attempt: Attempt): void {
    const { address, name, client, shown } = attempt;
    const ofAddress = this.#addresses.get(address);
    (ofAddress ?? this.#addresses.begin(address, { failedCount: 0 })).failedCount++;
    this.#noteTry(attempt, 1);
    // Credentials that are right no more would pass every lockout.
    if (this.#knownNames.get(name)?.shown === shown) this.#knownNames.delete(name);
    if (this.#knownClients.get(client)?.shown === shown) this.#knownClients.delete(client);
  }

  /** A method may be late or busy only for wrong ones. A client that tries again counts once. */
  undecided(attempt: Attempt): void {
    this.#noteTry(attempt, 0);
  }

  #noteTry({ name, isNamed, shown }: Attempt, failedCount: number): void {
    if (!isNamed || this.#settings.failedPerNameMax === Infinity) return;
    const tried = this.#tried.get(name) ?? this.#tried.begin(name, new Map());
    if (tried.size >= this.#settings.failedPerNameMax) return;
    tried.set(shown === unseen ? Symbol() : shown, (tried.get(shown) ?? 0) + failedCount);
  }

  /** How many more may fail, by the keys of its gates. */
  #roomsOf({ address, name, isNamed, shown }: Attempt): Array<[string, number]> {
    const { failedPerNameMax, failedPerAddressMax } = this.#settings;
    const ofAddress = failedPerAddressMax - (this.#addresses.get(address)?.failedCount ?? 0);
    const rooms: Array<[string, number]> = [[address, ofAddress]];
    if (!isNamed) return rooms;
    const tried = this.#tried.get(name);
    rooms.push([name, failedPerNameMax - Math.max(tried?.size ?? 0, tried?.get(shown) ?? 0)]);
    return rooms;
  }

  /** A gate: it is to wait there. */
  #admit(attempt: Attempt): boolean | Gate {
    const rooms = this.#roomsOf(attempt);
    const full = rooms.findLast(
      ([key, room]) => (this.#gates.get(key)?.underWayCount ?? 0) >= room,
    );
    if (full !== undefined) {
      if (this.#isKnown(attempt)) return true;
      return rooms.every(([, room]) => room > 0) && this.#gateOf(full[0]);
    }
    attempt.gates = rooms.map(([key]) => this.#gateOf(key));
    for (const gate of attempt.gates) gate.underWayCount++;
    return true;
  }

  #gateOf(key: string): Gate {
    const gate = this.#gates.get(key) ?? { key, underWayCount: 0, line: new Map() };
    this.#gates.set(key, gate);
    return gate;
  }

  #serve(gate: Gate): void {
    for (const [attempt, resolve] of gate.line) {
      const admission = this.#admit(attempt);
      if (admission === gate) return;
      gate.line.delete(attempt);
      if (typeof admission === "boolean") resolve(admission);
      else lineUp(attempt, admission, resolve);
    }
  }

  /** A miss is spent: once, however often it is asked. */
  #isKnown({ name, client, shown }: Attempt): boolean {
    if (this.#knownClients.get(client)?.shown === shown) return true;
    this.#knownClients.delete(client);
    const known = this.#knownNames.get(name);
    const compared = this.#compared.get(name);
    if (known === undefined || shown === unseen) return false;
    if ((compared?.size ?? 0) >= this.#settings.comparedPerNameMax) return false;
    if (known.shown === shown) return true;
    (compared ?? this.#compared.begin(name, new Set())).add(shown);
    return false;
  }

  /** Of two parts that cannot flow into each other. */
  #digest(first: string, second: string | Buffer): string {
    const hmac = createHmac("sha256", this.#key).update(`${Buffer.byteLength(first)}:`);
    return hmac.update(first).update(second).digest("base64");
  }
}

function lineUp(attempt: Attempt, gate: Gate, resolve: (isAdmitted: boolean) => void): void {
  attempt.waitsAt = gate;
  gate.line.set(attempt, resolve);
}

const held = { kind: "held", why: "too many wrong logins before it" } as const;

/** What a listener asks, behind a throttle. One for each connection. */
export class ThrottledAuth implements AuthPort {
  readonly #throttle: LoginThrottle;
  readonly #inner: AuthPort;
  #waiting: Attempt | undefined;
  /** Who is in may show that it still is whom it was, whatever others at its address do. */
  #isIn = false;

  constructor(throttle: LoginThrottle, inner: AuthPort) {
    this.#throttle = throttle;
    this.#inner = inner;
  }

  authenticate(request: LoginRequest): Verdict | Promise<Verdict> {
    const { userName, password } = request;
    // Who shows nothing guesses nothing.
    if (userName === undefined && password === undefined) return this.#inner.authenticate(request);
    const attempt = this.#throttle.attemptOf(request, userName, password ?? Buffer.alloc(0));
    const admitted = this.#throttle.enter(attempt);
    if (!(admitted instanceof Promise)) return admitted ? this.#ask(request, attempt) : held;
    this.#waiting = attempt;
    return admitted.then((isAdmitted) => {
      this.#waiting = undefined;
      return isAdmitted ? this.#ask(request, attempt) : held;
    });
  }

  begin(method: string, request: LoginRequest): Exchange | undefined {
    const exchange = this.#inner.begin(method, request);
    if (exchange === undefined) return undefined;
    // Who it is stands in the exchange, not in CONNECT. Until it has said so it guesses nothing.
    let attempt: Attempt | undefined;
    const noted = (step: ExchangeStep): ExchangeStep => {
      if (step.kind === "continue" && step.user !== undefined) {
        attempt = this.#throttle.attemptOf(request, step.user);
      } else if (step.kind === "failed") {
        this.#throttle.failed(attempt ?? this.#throttle.attemptOf(request));
      } else if (step.kind === "done" && !this.#isIn) {
        // Not of a later one, which passes every lockout and may have guessed at another name.
        this.#isIn = true;
        if (attempt !== undefined) this.#throttle.succeeded(attempt);
      }
      return step;
    };
    return {
      step: (data) => {
        if (!this.#isIn && attempt !== undefined && this.#throttle.holds(attempt)) return held;
        const step = exchange.step(data);
        return step instanceof Promise ? step.then(noted) : noted(step);
      },
    };
  }

  isCurrent(identity: Identity): boolean {
    return this.#inner.isCurrent(identity);
  }

  close(): void {
    if (this.#waiting !== undefined) this.#throttle.withdraw(this.#waiting);
  }

  #ask(request: LoginRequest, attempt: Attempt): Verdict | Promise<Verdict> {
    const threw = (error: unknown): never => {
      this.#throttle.undecided(attempt);
      this.#throttle.leave(attempt);
      throw error;
    };
    const noted = (verdict: Verdict): Verdict => {
      if (verdict.kind === "unavailable") this.#throttle.undecided(attempt);
      else if (verdict.kind !== "allow") this.#throttle.failed(attempt);
      // Where everybody may enter, any password is right.
      else if (verdict.identity.method !== everybody.name) this.#throttle.succeeded(attempt);
      this.#throttle.leave(attempt);
      return verdict;
    };
    let verdict: Verdict | Promise<Verdict>;
    try {
      verdict = this.#inner.authenticate(request);
    } catch (error) {
      return threw(error);
    }
    return verdict instanceof Promise ? verdict.then(noted, threw) : noted(verdict);
  }
}
