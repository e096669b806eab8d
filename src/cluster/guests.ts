// Sites that joined while this member was away. It hears of them in the roster, and may get the
// roster from them alone: so it takes them at their word (docs/decisions/112-guests.md).
//
// Keeps: only while the roster has no leader here; only numbers that the roster has not given;
// never at an only voter, without whom nobody has joined. Whoever is not in the roster once that
// is current is sent away.

import { type Clock, isCodedError, type Logger, sleep } from "../base/index.ts";
import type { Member, RaftHost } from "../raft/index.ts";
import type { RosterClient } from "./roster-client.ts";

type Parts = {
  readonly host: RaftHost;
  readonly roster: RosterClient;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly onFailure: (error: Error) => void;
};

/** Behind a read of the roster that has failed, which takes 15 s where there is no leader. */
const againMs = 500;

export class Guests {
  readonly #parts: Parts;
  #isWaiting = false;
  #isClosed = false;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  receive(guest: Member): void {
    const { host, roster, logger, onFailure } = this.#parts;
    const { id, leader, configuration } = roster.group.status();
    const { node, name } = guest;
    const isAlone = configuration.voters.join() === String(id);
    if (leader !== 0 || isAlone || roster.roster.sites.has(node) || !host.receive(guest)) return;
    logger.info("cluster.guest_received", { node, name });
    if (!this.#isWaiting) this.#dismissLater().catch(onFailure);
  }

  close(): void {
    this.#isClosed = true;
  }

  async #dismissLater(): Promise<void> {
    const { host, roster, clock } = this.#parts;
    this.#isWaiting = true;
    while (this.#isWaiting && !this.#isClosed) {
      try {
        await roster.catchUp();
        this.#isWaiting = false;
        if (!this.#isClosed) host.dismissGuests();
      } catch (error) {
        // No leader yet, which the start and the alarms tell.
        if (!isCodedError(error)) throw error;
        await sleep(clock, againMs);
      }
    }
  }
}
