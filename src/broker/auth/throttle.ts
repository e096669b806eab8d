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
  /** Of its user name at that address; undefined without one, as with tokens. */
  readonly name: string | undefined;
  /** The same at its listener, with or without a name, and of its client id there. */
  readonly door: string;
  readonly client: string;
  /** Of its credentials there, or `unseen`. What one listener finds right says nothing of another. */
  readonly shown: string;
  /** Where it counts as under way. */
  gates?: readonly Gate[] | undefined;
  waitsAt?: Gate;
};

/** An exchange does not show its password: each that fails may have had another. */
const unseen = "";

/** Of an address, a name or credentials. Some wait only while some are under way. */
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

  /** `first` where none has begun. */
  open(key: string, first: T): T {
    const value = this.get(key);
    if (value !== undefined) return value;
    this.#table.set(key, { untilMs: this.#clock.elapsedMs() + this.#windowMs, value: first });
    return first;
  }
}

const keyBytes = 32;

export class LoginThrottle {
  readonly #settings: ThrottleSettings;
  readonly #key: Buffer;
  /** How often they were found wrong. */
  readonly #addresses: Windows<{ count: number }>;
  readonly #credentials: Windows<{ count: number }>;
  /** Of a name: credentials that were looked at, and not found right. */
  readonly #tried: Windows<Set<string | symbol>>;
  /** Of a name: those that were compared with its last right ones in vain. */
  readonly #compared: Windows<Set<string>>;
  /** What was right last, by door and by client. Apart from failures: strangers push nobody out. */
  readonly #knownDoors: Lru<{ readonly shown: string }>;
  readonly #knownClients: Lru<{ readonly shown: string }>;
  readonly #gates = new Map<string, Gate>();

  constructor(settings: ThrottleSettings, clock: Clock, random: Random) {
    this.#settings = settings;
    this.#key = random.bytes(keyBytes);
    this.#addresses = new Windows(settings, clock);
    this.#credentials = new Windows(settings, clock);
    this.#tried = new Windows(settings, clock);
    this.#compared = new Windows(settings, clock);
    this.#knownDoors = createLru(settings.rememberedMax, () => 1);
    this.#knownClients = createLru(settings.rememberedMax, () => 1);
  }

  /** `password` undefined: of an exchange. */
  attemptOf({ remote, listener, clientId }: LoginRequest, user = "", password?: Buffer): Attempt {
    // Everybody on a Unix socket is at one address here.
    const address = addressKey(remote) ?? "local";
    const name = this.#digest("name", address, user);
    const door = `${name}${listener}`;
    const client = this.#digest("client", door, clientId);
    const shown = password === undefined ? unseen : this.#digest("shown", door, password);
    return { address, name: user === "" ? undefined : name, door, client, shown };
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
  leave(attempt: Attempt): void {
    const { gates = [] } = attempt;
    attempt.gates = undefined;
    for (const gate of gates) gate.underWayCount--;
    for (const gate of gates) {
      this.#serve(gate);
      if (gate.underWayCount === 0) this.#gates.delete(gate.key);
    }
  }

  /** It forgives nothing else: a guesser may be at the same address. */
  succeeded({ name, door, client, shown }: Attempt): void {
    if (name !== undefined) this.#tried.get(name)?.delete(shown);
    this.#knownClients.set(client, { shown });
    if (shown !== unseen) this.#knownDoors.set(door, { shown });
  }

  failed(attempt: Attempt): void {
    const { address, door, client, shown } = attempt;
    this.#addresses.open(address, { count: 0 }).count++;
    if (shown !== unseen) this.#credentials.open(shown, { count: 0 }).count++;
    this.tried(attempt);
    // Credentials that are right no more would pass every lockout.
    if (this.#knownDoors.get(door)?.shown === shown) this.#knownDoors.delete(door);
    if (this.#knownClients.get(client)?.shown === shown) this.#knownClients.delete(client);
  }

  /** Also without a verdict: a method may be late or busy only for wrong ones. */
  tried({ name, shown }: Attempt): void {
    const { failedPerNameMax } = this.#settings;
    if (name === undefined || failedPerNameMax === Infinity) return;
    const tried = this.#tried.open(name, new Set());
    // Who is known passes the bound. Of twice as many enough stay, whichever turn out right.
    if (tried.size < 2 * failedPerNameMax) tried.add(shown === unseen ? Symbol() : shown);
  }

  /** How many more may fail, by the keys of its gates. */
  #roomsOf({ address, name, shown }: Attempt): Array<[string, number]> {
    const { failedPerNameMax: nameMax, failedPerAddressMax } = this.#settings;
    const rooms: Array<[string, number]> = [
      [address, failedPerAddressMax - (this.#addresses.get(address)?.count ?? 0)],
    ];
    if (name !== undefined) rooms.push([name, nameMax - (this.#tried.get(name)?.size ?? 0)]);
    if (shown !== unseen) rooms.push([shown, nameMax - (this.#credentials.get(shown)?.count ?? 0)]);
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
    const gate = this.#gates.getOrInsert(key, { key, underWayCount: 0, line: new Map() });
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
  #isKnown({ name, door, client, shown }: Attempt): boolean {
    const isClient = this.#knownClients.get(client)?.shown === shown;
    // An exchange may be a guess all the same: the next one has to wait for its success.
    if (!isClient || shown === unseen) this.#knownClients.delete(client);
    if (isClient) return true;
    const known = this.#knownDoors.get(door);
    if (known === undefined || shown === unseen) return false;
    const compared = this.#compared.open(name ?? door, new Set());
    if (compared.size >= this.#settings.comparedPerNameMax) return false;
    if (known.shown !== shown) compared.add(shown);
    return known.shown === shown;
  }

  /** Of parts that cannot flow into each other. */
  #digest(kind: string, first: string, second: string | Buffer): string {
    const hmac = createHmac("sha256", this.#key).update(
      `${kind}${Buffer.byteLength(first)}:${first}`,
    );
    return hmac.update(second).digest("base64");
  }
}

function lineUp(attempt: Attempt, gate: Gate, resolve: (isAdmitted: boolean) => void): void {
  attempt.waitsAt = gate;
  gate.line.set(attempt, resolve);
}

const held = { kind: "held", why: "too many wrong logins before it" } as const;

type Answer<T> = T | typeof held | Promise<T | typeof held>;

/** What a listener asks, behind a throttle. One for each connection. */
export class ThrottledAuth implements AuthPort {
  readonly #throttle: LoginThrottle;
  readonly #inner: AuthPort;
  #waiting: Attempt | undefined;
  /** Who is in may show that it still is whom it was, whatever others at its address do. */
  #identity: Identity | undefined;

  constructor(throttle: LoginThrottle, inner: AuthPort) {
    this.#throttle = throttle;
    this.#inner = inner;
  }

  authenticate(request: LoginRequest): Verdict | Promise<Verdict> {
    const { userName, password } = request;
    // Who shows nothing guesses nothing.
    if (userName === undefined && password === undefined) return this.#inner.authenticate(request);
    const attempt = this.#throttle.attemptOf(request, userName, password ?? Buffer.alloc(0));
    const note = (verdict: Verdict): void => {
      if (verdict.kind === "unavailable") this.#throttle.tried(attempt);
      else if (verdict.kind !== "allow") this.#throttle.failed(attempt);
      // Where everybody may enter, any password is right.
      else if (verdict.identity.method !== everybody.name) this.#throttle.succeeded(attempt);
    };
    return this.#inTurn(attempt, () => this.#inner.authenticate(request), note);
  }

  begin(method: string, request: LoginRequest): Exchange | undefined {
    const exchange = this.#inner.begin(method, request);
    if (exchange === undefined) return undefined;
    // Who it is stands in the exchange, not in CONNECT. Until it has said so it guesses nothing.
    let attempt: Attempt | undefined;
    const note = (step: ExchangeStep): ExchangeStep => {
      if (step.kind !== "continue") this.#ended(attempt ?? this.#throttle.attemptOf(request), step);
      else if (step.user !== undefined) attempt = this.#throttle.attemptOf(request, step.user);
      return step;
    };
    return {
      step: (data) => {
        if (attempt !== undefined && this.#identity === undefined) {
          return this.#inTurn(attempt, () => exchange.step(data), note);
        }
        const step = exchange.step(data);
        return step instanceof Promise ? step.then(note) : note(step);
      },
    };
  }

  isCurrent(identity: Identity): boolean {
    return this.#inner.isCurrent(identity);
  }

  close(): void {
    if (this.#waiting !== undefined) this.#throttle.withdraw(this.#waiting);
  }

  /** A later exchange passes every lockout: right guesses at other names must look wrong. */
  #ended(attempt: Attempt, step: ExchangeStep): void {
    if (step.kind === "unavailable") return;
    if (step.kind === "done" && this.#identity === undefined) {
      this.#identity = step.identity;
      this.#throttle.succeeded(attempt);
    } else if (step.kind !== "done" || step.identity.user !== this.#identity?.user) {
      this.#throttle.failed(attempt);
    }
  }

  #inTurn<T>(attempt: Attempt, ask: () => T | Promise<T>, note: (answer: T) => void): Answer<T> {
    const admitted = this.#throttle.enter(attempt);
    if (!(admitted instanceof Promise)) return admitted ? this.#ask(attempt, ask, note) : held;
    this.#waiting = attempt;
    return admitted.then((isAdmitted): Answer<T> => {
      this.#waiting = undefined;
      return isAdmitted ? this.#ask(attempt, ask, note) : held;
    });
  }

  #ask<T>(attempt: Attempt, ask: () => T | Promise<T>, note: (answer: T) => void): T | Promise<T> {
    const threw = (error: unknown): never => {
      this.#throttle.tried(attempt);
      this.#throttle.leave(attempt);
      throw error;
    };
    const answered = (answer: T): T => {
      note(answer);
      this.#throttle.leave(attempt);
      return answer;
    };
    let answer: T | Promise<T>;
    try {
      answer = ask();
    } catch (error) {
      return threw(error);
    }
    return answer instanceof Promise ? answer.then(answered, threw) : answered(answer);
  }
}
