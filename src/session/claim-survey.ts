// Whether the store may have a session that the table lacks: damage can take the row that a start knows
// it by (docs/decisions/118-new-sessions.md).
//
// Until that is known, each new session is guarded by a look-up of its claim. Where many come, all
// claims are held against the table once, in the background. Keeps: a claim without an entry is never
// overwritten. REQUIRES: a node by itself, whose table hears of each claim that is made.

import { isCodedError, toError } from "../base/index.ts";
import type { SessionContext } from "./context.ts";
import { clientOfClaim, keyLevel, sessionPrefix } from "./keys.ts";
import { pagesOf } from "./listing.ts";

/** It begins when the look-ups have cost about as much as it will: so many, and this share of all. */
const lookUpsMin = 100;
const lookUpsShare = 1 / 4;
/** Beyond so many the look-ups go on for all. */
const straysMax = 10_000;

export class ClaimSurvey {
  readonly #context: SessionContext;
  #lookUps = 0;
  #hasBegun = false;
  /** Once it is over. Levels of clients; also of some that just came or went. */
  #strays: ReadonlySet<string> | undefined;

  constructor(context: SessionContext) {
    this.#context = context;
  }

  /** Of a client that the table does not know. True: the caller has its claim looked up. */
  mayHaveClaim(clientId: string): boolean {
    if (this.#strays !== undefined) return this.#strays.has(keyLevel(clientId));
    const { table, logger } = this.#context;
    if (this.#hasBegun || ++this.#lookUps < lookUpsMin + table.size * lookUpsShare) return true;
    this.#hasBegun = true;
    this.#survey().catch((error: unknown) => {
      if (isCodedError(error) && error.kind === "closed") return;
      logger.info("session.claims_unlisted", { reason: toError(error).message });
    });
    return true;
  }

  async #survey(): Promise<void> {
    const { store, table, logger } = this.#context;
    const strays = new Set<string>();
    for (const shard of store.stateShards) {
      for await (const { entries } of pagesOf(shard, sessionPrefix)) {
        for (const { key } of entries) {
          const level = clientOfClaim(key);
          // An entry without a name stands for filters alone, and goes with them.
          if (level !== undefined && !table.clientAt(level)) strays.add(level);
        }
        if (strays.size <= straysMax) continue;
        const reason = `more than ${straysMax} sessions have no row under live/ or due/`;
        return logger.info("session.claims_unlisted", { reason });
      }
    }
    this.#strays = strays;
  }
}
