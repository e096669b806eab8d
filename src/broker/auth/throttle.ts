// Guessing, slowed down: who has given too many wrong passwords is refused unseen for the rest of a
// minute, by address and user name together, and with a larger bound by address alone, so that names
// are not tried one after the other either. Nothing is hashed and nobody is asked for those.
//
// Others at other addresses are not concerned. Nor is who was let in from that address with these
// same credentials before, which a keyed digest tells. To compare with it answers a guess, so that
// has a bound of its own (docs/decisions/183-guesses.md).
//
// All tables are bounded; what was not seen longest is forgotten. They hold digests, no names.

import { createHmac } from "node:crypto";
import { type Clock, createLru, type Lru, type Random } from "../../base/index.ts";
import { addressKey } from "../limits/address.ts";
import { everybody } from "./chain.ts";
import type { AuthPort, Exchange, ExchangeStep, Identity, LoginRequest, Verdict } from "./types.ts";

export type ThrottleSettings = {
  /** Wrong logins of one user name from one address in a window; Infinity: any number. */
  readonly failedPerNameMax: number;
  /** Of one address, whatever the names. */
  readonly failedPerAddressMax: number;
  /** Different wrong passwords that a lockout compares with the last login of a name, in a window. */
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

type Watched = { readonly startMs: number; failed: number };

/** A name that was let in from an address. */
type Known = {
  /** Of the credentials that were right last. */
  right: string;
  /** The different ones that were compared with those in vain, since `startMs`. */
  missed: { readonly startMs: number; readonly digests: Set<string> } | undefined;
};

const keyBytes = 32;

export class LoginThrottle {
  readonly #settings: ThrottleSettings;
  readonly #clock: Clock;
  readonly #key: Buffer;
  readonly #names: Lru<Watched>;
  readonly #addresses: Lru<Watched>;
  /** Apart from those that failed: strangers push nobody out. */
  readonly #knownNames: Lru<Known>;
  /** The credentials of a client id under a name at an address, until others come with that id. */
  readonly #knownClients: Lru<{ readonly right: string }>;

  constructor(settings: ThrottleSettings, clock: Clock, random: Random) {
    this.#settings = settings;
    this.#clock = clock;
    this.#key = random.bytes(keyBytes);
    this.#names = createLru(settings.rememberedMax, () => 1);
    this.#addresses = createLru(settings.rememberedMax, () => 1);
    this.#knownNames = createLru(settings.rememberedMax, () => 1);
    this.#knownClients = createLru(settings.rememberedMax, () => 1);
  }

  /**
   * Whether a login is not to be looked at now. Where it is compared with an earlier one in vain, that
   * counts: once, however often it is asked.
   */
  holds(request: LoginRequest): boolean {
    if (!hasShown(request) || this.#addresses.count === 0) return false;
    const { failedPerNameMax, failedPerAddressMax } = this.#settings;
    const name = this.#nameKey(request);
    const isMany =
      this.#failed(this.#names.get(name)) >= failedPerNameMax ||
      this.#failed(this.#addresses.get(addressOf(request))) >= failedPerAddressMax;
    if (!isMany) return false;
    const shown = this.#credentialsOf(request);
    const client = this.#clientKey(name, request);
    if (this.#knownClients.get(client)?.right === shown) return false;
    this.#knownClients.delete(client);
    return !this.#matchesName(name, shown);
  }

  failed(request: LoginRequest): void {
    if (!hasShown(request)) return;
    this.#note(this.#addresses, addressOf(request));
    if (request.userName === undefined) return;
    const name = this.#nameKey(request);
    this.#note(this.#names, name);
    // Credentials that are right no more would pass every lockout, and be hashed each time.
    const shown = this.#credentialsOf(request);
    const client = this.#clientKey(name, request);
    if (this.#knownNames.get(name)?.right === shown) this.#knownNames.delete(name);
    if (this.#knownClients.get(client)?.right === shown) this.#knownClients.delete(client);
  }

  /** Of a login by password. It forgives nothing: a guesser may be at the same address. */
  succeeded(request: LoginRequest): void {
    if (request.userName === undefined || request.password === undefined) return;
    const name = this.#nameKey(request);
    const right = this.#credentialsOf(request);
    const known = this.#knownNames.get(name);
    if (known === undefined) this.#knownNames.set(name, { right, missed: undefined });
    else known.right = right;
    this.#knownClients.set(this.#clientKey(name, request), { right });
  }

  /** Only different misses count: a device that is set up wrong locks out nobody of its name. */
  #matchesName(name: string, shown: string): boolean {
    const known = this.#knownNames.get(name);
    if (known === undefined) return false;
    if (known.missed !== undefined && this.#isOver(known.missed)) known.missed = undefined;
    if ((known.missed?.digests.size ?? 0) >= this.#settings.comparedPerNameMax) return false;
    if (known.right === shown) return true;
    known.missed ??= { startMs: this.#clock.elapsedMs(), digests: new Set() };
    known.missed.digests.add(shown);
    return false;
  }

  #failed(watched: Watched | undefined): number {
    if (watched === undefined || this.#isOver(watched)) return 0;
    return watched.failed;
  }

  #isOver({ startMs }: { readonly startMs: number }): boolean {
    return this.#clock.elapsedMs() - startMs >= this.#settings.windowMs;
  }

  #note(table: Lru<Watched>, key: string): void {
    const watched = table.get(key);
    if (watched !== undefined && !this.#isOver(watched)) watched.failed++;
    else table.set(key, { startMs: this.#clock.elapsedMs(), failed: 1 });
  }

  #nameKey(request: LoginRequest): string {
    return this.#digest(addressOf(request), request.userName ?? "");
  }

  #clientKey(name: string, { clientId }: LoginRequest): string {
    return this.#digest(name, clientId);
  }

  #credentialsOf({ userName = "", password = Buffer.alloc(0) }: LoginRequest): string {
    return this.#digest(userName, password);
  }

  /** Of two parts that cannot flow into each other. */
  #digest(first: string, second: string | Buffer): string {
    const hmac = createHmac("sha256", this.#key).update(`${Buffer.byteLength(first)}:`);
    return hmac.update(first).update(second).digest("base64");
  }
}

/** Who shows nothing guesses nothing. */
function hasShown({ userName, password }: LoginRequest): boolean {
  return userName !== undefined || password !== undefined;
}

/** Everybody on a Unix socket is at one address here. */
function addressOf({ remote }: LoginRequest): string {
  return addressKey(remote) ?? "local";
}

const held = { kind: "held", why: "too many wrong logins before it" } as const;

/** What a listener asks, behind a throttle. One for each connection. */
export class ThrottledAuth implements AuthPort {
  readonly #throttle: LoginThrottle;
  readonly #inner: AuthPort;
  /** Who is in may show that it still is whom it was, whatever others at its address do. */
  #isIn = false;

  constructor(throttle: LoginThrottle, inner: AuthPort) {
    this.#throttle = throttle;
    this.#inner = inner;
  }

  authenticate(request: LoginRequest): Verdict | Promise<Verdict> {
    let isCounted = false;
    // A guess is not held for its own count.
    const isHeld = (): boolean => !isCounted && this.#throttle.holds(request);
    if (isHeld()) return held;
    const onWrong = (): void => {
      if (isCounted || isHeld()) return;
      isCounted = true;
      this.#throttle.failed(request);
    };
    const noted = (verdict: Verdict): Verdict => {
      if (verdict.kind === "deny" || verdict.kind === "ignore") onWrong();
      // Where everybody may enter, any password is right.
      if (verdict.kind === "allow" && verdict.identity.method !== everybody.name) {
        this.#throttle.succeeded(request);
      }
      return verdict;
    };
    // The spread last: docs/decisions/053-shapes.md.
    const verdict = this.#inner.authenticate({ isHeld, onWrong, ...request });
    if (!(verdict instanceof Promise)) return noted(verdict);
    // Guesses that came together have all passed the look above.
    return verdict.then((found) => (isHeld() ? held : noted(found)));
  }

  begin(method: string, request: LoginRequest): Exchange | undefined {
    const exchange = this.#inner.begin(method, request);
    if (exchange === undefined) return undefined;
    // Who it is stands in the exchange, not in CONNECT: only the address counts.
    const guess = { ...request, userName: undefined, password: Buffer.alloc(0) };
    return {
      step: (data) => {
        if (!this.#isIn && this.#throttle.holds(guess)) return held;
        const step = exchange.step(data);
        if (!(step instanceof Promise)) return this.#stepNoted(guess, step);
        return step.then((found) => this.#stepNoted(guess, found));
      },
    };
  }

  isCurrent(identity: Identity): boolean {
    return this.#inner.isCurrent(identity);
  }

  #stepNoted(guess: LoginRequest, step: ExchangeStep): ExchangeStep {
    if (step.kind === "failed") this.#throttle.failed(guess);
    else if (step.kind === "done") this.#isIn = true;
    return step;
  }
}
