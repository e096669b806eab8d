// Checks passwords in bounded number: hashing costs memory and a thread each, and the threads are
// those that sync the log. What waits is bounded too; beyond, a login is refused for now.
//
// Who was right a moment ago need not be hashed again: a keyed digest of the password is remembered
// by its hash for some minutes, under a key that only this process has. So a crowd that reconnects is
// not held up, and a changed hash counts at once. Not to be answered at once then tells a guess that
// it is wrong: so it is counted at once too.

import { createHmac, type Hmac } from "node:crypto";
import { type Clock, createLru, type Lru, type Random } from "../../base/index.ts";
import { parsePasswordHash, verifyPassword } from "./password-hash.ts";
import type { LoginRequest } from "./types.ts";

export type VerifierSettings = {
  readonly hashingMax: number;
  readonly waitingMax: number;
  readonly rememberedMax: number;
  readonly rememberMs: number;
};

export const verifierSettingsDefault: VerifierSettings = {
  hashingMax: 2,
  waitingMax: 1000,
  // Some 25 MB. Of a larger fleet that comes back in its order each would be forgotten just before.
  rememberedMax: 100_000,
  rememberMs: 10 * 60_000,
};

export type VerifyAnswer = "right" | "wrong" | "busy";

const keyBytes = 32;
/** Somebody nobody knows costs as much as somebody known: names must not be told by the time. */
const decoy = `$scrypt$ln=15,r=8,p=1$${"A".repeat(22)}$${"A".repeat(43)}`;

export class PasswordVerifier {
  readonly #settings: VerifierSettings;
  readonly #clock: Clock;
  readonly #key: Buffer;
  readonly #remembered: Lru<{ readonly digest: string; readonly untilMs: number }>;
  readonly #waiting: Array<() => void> = [];
  #hashing = 0;
  #isClosed = false;

  constructor(settings: VerifierSettings, clock: Clock, random: Random) {
    this.#settings = settings;
    this.#clock = clock;
    this.#key = random.bytes(keyBytes);
    this.#remembered = createLru(settings.rememberedMax, () => 1);
  }

  /**
   * `text` undefined: the user is not known; as slow as a wrong password, and never right. `isHeld`
   * is asked when its turn has come: guesses that nobody will answer keep nobody else waiting.
   */
  async verify(
    text: string | undefined,
    password: Buffer,
    { isHeld, onWrong }: Pick<LoginRequest, "isHeld" | "onWrong"> = {},
  ): Promise<VerifyAnswer> {
    const stored = parsePasswordHash(text ?? decoy);
    if (stored === undefined) return "wrong";
    // Not the text itself, which may keep a whole file alive.
    const key = this.#hmac()
      .update(text ?? decoy)
      .digest("base64");
    const digest = this.#hmac().update(key).update(password).digest("base64");
    const right = this.#rightOf(key);
    if (right === digest) return "right";
    if (right !== undefined) onWrong?.();
    if (!(await this.#enter())) return "busy";
    try {
      if (this.#isClosed || isHeld?.()) return "busy";
      // A fleet may share its password.
      if (this.#rightOf(key) === digest) return "right";
      if (!(await verifyPassword(stored, password)) || text === undefined) return "wrong";
      const untilMs = this.#clock.elapsedMs() + this.#settings.rememberMs;
      this.#remembered.set(key, { digest, untilMs });
      return "right";
    } finally {
      this.#leave();
    }
  }

  /** What waits is not hashed any more. */
  close(): void {
    this.#isClosed = true;
  }

  #rightOf(key: string): string | undefined {
    const { digest, untilMs = 0 } = this.#remembered.get(key) ?? {};
    return untilMs > this.#clock.elapsedMs() ? digest : undefined;
  }

  #hmac(): Hmac {
    return createHmac("sha256", this.#key);
  }

  /** False: too many wait already. */
  async #enter(): Promise<boolean> {
    if (this.#hashing < this.#settings.hashingMax) {
      this.#hashing++;
      return true;
    }
    if (this.#waiting.length >= this.#settings.waitingMax) return false;
    await new Promise<void>((resolve) => this.#waiting.push(resolve));
    return true;
  }

  /** The place goes to the next who waits. */
  #leave(): void {
    const next = this.#waiting.shift();
    if (next === undefined) this.#hashing--;
    else next();
  }
}
