// Checks passwords in bounded number: hashing costs memory and a thread each, and the threads are
// those that sync the log. What waits is bounded too; beyond, a login is refused for now.
// Addresses take turns, so that the guesses of one keep no other waiting.
//
// Who was right a moment ago need not be hashed again: a keyed digest of name, hash and password is
// remembered for some minutes, under a key that only this process has. So a crowd that reconnects is
// not held up, and a changed hash counts at once.

import { createHmac } from "node:crypto";
import { type Clock, createLru, type Lru, type Random } from "../../base/index.ts";
import { addressKey } from "../limits/address.ts";
import { parsePasswordHash, verifyPassword } from "./password-hash.ts";

export type VerifierSettings = {
  readonly hashingMax: number;
  readonly waitingMax: number;
  readonly rememberedMax: number;
  readonly rememberMs: number;
};

export const verifierSettingsDefault: VerifierSettings = {
  hashingMax: 2,
  waitingMax: 1000,
  // Some 20 MB. Of a larger fleet that comes back in its order each would be forgotten just before.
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
  readonly #remembered: Lru<{ readonly untilMs: number }>;
  /** By address, in the order of their turns; none is empty. */
  readonly #lines = new Map<string | undefined, Array<(hasTurn: boolean) => void>>();
  #waitingCount = 0;
  #hashing = 0;
  #isClosed = false;

  constructor(settings: VerifierSettings, clock: Clock, random: Random) {
    this.#settings = settings;
    this.#clock = clock;
    this.#key = random.bytes(keyBytes);
    this.#remembered = createLru(settings.rememberedMax, () => 1);
  }

  /** `text` undefined: the user is not known; as slow as a wrong password, and never right. */
  async verify(
    user: string,
    text: string | undefined,
    password: Buffer,
    remote: string,
  ): Promise<VerifyAnswer> {
    const stored = parsePasswordHash(text ?? decoy);
    if (stored === undefined) return "wrong";
    const digest = this.#digest(user, text ?? "", password);
    if (this.#isRemembered(digest)) return "right";
    if (!(await this.#enter(addressKey(remote)))) return "busy";
    try {
      if (this.#isClosed) return "busy";
      // A fleet may share its password.
      if (this.#isRemembered(digest)) return "right";
      const isRight = (await verifyPassword(stored, password)) && text !== undefined;
      if (!isRight) return "wrong";
      this.#remembered.set(digest, {
        untilMs: this.#clock.elapsedMs() + this.#settings.rememberMs,
      });
      return "right";
    } finally {
      this.#leave();
    }
  }

  /** What waits is not hashed any more. */
  close(): void {
    this.#isClosed = true;
  }

  #isRemembered(digest: string): boolean {
    return (this.#remembered.get(digest)?.untilMs ?? 0) > this.#clock.elapsedMs();
  }

  #digest(user: string, text: string, password: Buffer): string {
    const hmac = createHmac("sha256", this.#key);
    // Lengths first: no two different triples are the same bytes.
    hmac.update(`${Buffer.byteLength(user)}:${Buffer.byteLength(text)}:`);
    return hmac.update(user).update(text).update(password).digest("base64");
  }

  /** False: too many wait. The last of the longest line gives way. */
  async #enter(address: string | undefined): Promise<boolean> {
    if (this.#hashing < this.#settings.hashingMax) {
      this.#hashing++;
      return true;
    }
    const line = this.#lines.get(address) ?? [];
    if (this.#waitingCount >= this.#settings.waitingMax) {
      const longest = [...this.#lines.values()].reduce(
        (a, b) => (b.length > a.length ? b : a),
        line,
      );
      if (longest.length <= line.length + 1) return false;
      longest.pop()?.(false);
    } else this.#waitingCount++;
    this.#lines.set(address, line);
    return new Promise((resolve) => line.push(resolve));
  }

  /** The place goes to the first of the next address. */
  #leave(): void {
    const [next] = this.#lines;
    if (next === undefined) {
      this.#hashing--;
      return;
    }
    const [address, line] = next;
    this.#lines.delete(address);
    if (line.length > 1) this.#lines.set(address, line);
    this.#waitingCount--;
    line.shift()?.(true);
  }
}
