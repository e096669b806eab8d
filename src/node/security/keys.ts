// Keys that tokens are signed with: a shared secret, a file, or a URL that is asked again and again,
// and at once when a token names a key that is not known yet. What was good stays until something
// better comes. Loaded only where a chain asks for tokens.

import { type Cancel, type Clock, type Logger, toError } from "../../base/index.ts";
import {
  type JwtKeys,
  keysOfJwks,
  keysOfSecret,
  loadJwt,
  RotatingKeys,
} from "../../broker/index.ts";
import type { Alarm } from "../../store/index.ts";
import type { Settings } from "../config/keys.ts";
import { algorithmsOf } from "../config/security-rules.ts";
import { nodeErrors } from "../errors.ts";
import { readSecurityFile } from "./files.ts";
import { reasonOf, request } from "./http.ts";

export interface TokenKeys {
  readonly current: JwtKeys | undefined;
  /**
   * Reads a file's again; what comes of it holds once the result is called.
   * @throws what reading and parsing throw; the old ones stay.
   */
  prepare?(): Promise<() => void>;
  /** Asks a URL anew. Its answer holds when it comes, and is waited for some seconds. */
  fetch?(): Promise<void>;
  alarms?(): Alarm[];
  close(): void;
}

/** After a failure, and between two fetches for the sake of unknown keys. */
const retryMs = 10_000;
/** While former keys hold, a shorter outage of the issuer is no alarm. */
const failingMsMin = 60_000;
const fetchTimeoutMs = 10_000;
/** The next reload waits for this one, and may withdraw something. */
const reloadWaitMs = 2000;

type Jwt = Settings["authentication"]["jwt"];

export type TokenKeysComponents = {
  readonly clock: Clock;
  readonly logger: Logger;
  /** A URL has told another set, which holds from now on. */
  readonly onChange: () => void;
};

/** @throws when a secret or file cannot be used; a URL may fail for now. */
export async function openTokenKeys(jwt: Jwt, components: TokenKeysComponents): Promise<TokenKeys> {
  await loadJwt();
  if (jwt.secret !== "") {
    const current = keysOfSecret(jwt.secret);
    return { current, close: nothing };
  }
  if (jwt.jwksFile !== "") {
    const keys = new RotatingKeys();
    const prepare = async () => keys.prepare(await readSecurityFile(jwt.jwksFile));
    (await prepare())();
    return {
      get current() {
        return keys.current;
      },
      prepare,
      close: nothing,
    };
  }
  const fetched = new FetchedKeys(jwt, components);
  await fetched.start();
  return fetched;
}

const nothing = (): void => undefined;

class FetchedKeys implements TokenKeys {
  readonly #jwt: Jwt;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #onChange: () => void;
  readonly #keys = new RotatingKeys();
  #fetchedMs = Number.NEGATIVE_INFINITY;
  #fetching: Promise<boolean> | undefined;
  #cancel: Cancel | undefined;
  /** Of the fetches since the last good one. `sinceMs` is of the wall clock. */
  #failure: { sinceMs: number; firstMs: number; reason: string } | undefined;
  #isClosed = false;

  constructor(jwt: Jwt, { clock, logger, onChange }: TokenKeysComponents) {
    this.#jwt = jwt;
    this.#clock = clock;
    this.#logger = logger;
    this.#onChange = onChange;
  }

  get current(): JwtKeys | undefined {
    const known = this.#keys.current;
    if (known === undefined) return undefined;
    const find: JwtKeys["find"] = async (header, token) => {
      try {
        return await known.find(header, token);
      } catch (error) {
        if (!isUnknownKey(error)) throw error;
        if (!(await this.#fetchForUnknown())) throw nodeErrors.tokenKeysUnavailable({});
        return (this.#keys.current ?? known).find(header, token);
      }
    };
    return { find, has: known.has };
  }

  async start(): Promise<void> {
    await this.#fetch();
  }

  alarms(): Alarm[] {
    if (this.#failure === undefined) return [];
    const { sinceMs, firstMs, reason } = this.#failure;
    const hasKeys = this.#keys.current !== undefined;
    if (hasKeys && this.#clock.elapsedMs() - firstMs < failingMsMin) return [];
    const effect = hasKeys
      ? "the former ones hold, withdrawn ones too, and tokens of new ones are refused"
      : "nobody logs in with a token";
    return [
      {
        name: "token_keys_unavailable",
        subject: "authentication",
        severity: hasKeys ? "warning" : "critical",
        sinceMs,
        message: `the keys of tokens cannot be fetched (${reason}): ${effect}`,
        help: "Check the issuer, and the way from here to `authentication.jwt.jwksUrl`; it is asked every 10 s.",
      },
    ];
  }

  fetch(): Promise<void> {
    return new Promise((resolve) => {
      const cancel = this.#clock.schedule(reloadWaitMs, resolve);
      void this.#fetchAnew().then(cancel).then(resolve);
    });
  }

  /** One that is under way may bring the keys from before. It never rejects. */
  async #fetchAnew(): Promise<void> {
    await this.#fetching;
    if (!this.#isClosed) await this.#fetch();
  }

  close(): void {
    this.#isClosed = true;
    this.#cancel?.();
  }

  /** Not for every token that somebody makes up. False: the last fetch has failed. */
  async #fetchForUnknown(): Promise<boolean> {
    if (this.#fetching !== undefined) return this.#fetching;
    if (this.#clock.elapsedMs() - this.#fetchedMs < retryMs) return this.#failure === undefined;
    return this.#fetch();
  }

  #fetch(): Promise<boolean> {
    this.#fetching ??= this.#fetchOnce().finally(() => {
      this.#fetching = undefined;
    });
    return this.#fetching;
  }

  async #fetchOnce(): Promise<boolean> {
    this.#fetchedMs = this.#clock.elapsedMs();
    try {
      const { status, text } = await request({
        url: this.#jwt.jwksUrl,
        timeoutMs: fetchTimeoutMs,
      });
      if (status !== 200) throw new Error(`status ${status}`);
      await demandUsable(text, algorithmsOf(this.#jwt));
      if (await this.#keys.set(text)) {
        this.#logger.info("node.token_keys_changed");
        this.#onChange();
      }
      this.#failure = undefined;
    } catch (error) {
      const reason = reasonOf(error);
      this.#logger.error("node.token_keys_unavailable", { reason });
      const sinceMs = Math.floor(this.#clock.wallUs() / 1000);
      this.#failure = { sinceMs, firstMs: this.#clock.elapsedMs(), ...this.#failure, reason };
    }
    const isGood = this.#failure === undefined;
    this.#cancel?.();
    if (!this.#isClosed) {
      const waitMs = isGood ? this.#jwt.refreshMs : retryMs;
      this.#cancel = this.#clock.schedule(waitMs, () => void this.#fetch()); // it never rejects
    }
    return isGood;
  }
}

/** A set that lets nobody in is an issuer's fault, and would end every login at every node. */
async function demandUsable(text: string, algorithms: readonly string[]): Promise<void> {
  const { find } = await keysOfJwks(text);
  for (const alg of algorithms) {
    if (await findsKey(find, alg)) return;
  }
  throw new Error(`the set has no key for ${algorithms.join(", ")}`);
}

async function findsKey(find: JwtKeys["find"], alg: string): Promise<boolean> {
  try {
    await find({ alg }, { payload: "", signature: "" });
    return true;
  } catch (error) {
    // Where several fit, the error lists those that can be used.
    const usable = (error as Partial<AsyncIterable<unknown>>)[Symbol.asyncIterator]?.();
    return (await usable?.next())?.done === false;
  }
}

function isUnknownKey(error: unknown): boolean {
  return (
    "code" in toError(error) && (error as { code: unknown }).code === "ERR_JWKS_NO_MATCHING_KEY"
  );
}
