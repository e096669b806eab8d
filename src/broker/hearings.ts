// A connection is heard out before its session is taken over (docs/decisions/137-comebacks.md): a
// client that is back at once has written messages and DISCONNECT that may not be read yet.
//
// Keeps: the wait ends. Limits and rates hold meanwhile; only the lines are passed.
// Leaves to `Openings` that a client id has one hearing at a time.

import type { Cancel, Clock } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";

/** For a few flushes and megabytes; a client that waits for CONNACK hardly notices. */
const hearingMsMax = 1000;
/** A transport that was paused hands on what it has within two. */
const calmTurns = 3;

export interface Heard {
  /** Something of it is unread, here or behind a pause of its transport. */
  readonly isBehind: boolean;
  /** A turn's portion, whoever stands in line for portions or DISCONNECTs. */
  readAhead(): void;
  /** Called where it may be read, or has ended. */
  onReadable: (() => void) | undefined;
}

type HearingParts = {
  readonly clock: Clock;
  readonly counters: Pick<BrokerCounters, "takeoversUnread">;
};

export class Hearings {
  readonly #parts: HearingParts;
  readonly #connected = new Map<string, Heard>();

  constructor(parts: HearingParts) {
    this.#parts = parts;
  }

  connected(clientId: string, client: Heard): void {
    this.#connected.set(clientId, client);
  }

  ended(clientId: string, client: Heard): void {
    if (this.#connected.get(clientId) === client) this.#connected.delete(clientId);
  }

  /** Undefined: nobody is connected under this id. */
  hearOut(clientId: string): Promise<void> | undefined {
    const client = this.#connected.get(clientId);
    if (client === undefined) return undefined;
    return new Promise((resolve) => new Hearing(this.#parts, client, resolve).plan());
  }
}

class Hearing {
  readonly #parts: HearingParts;
  readonly #client: Heard;
  readonly #done: () => void;
  readonly #cancel: Cancel;
  #turnsLeft = calmTurns;
  #isPlanned = false;
  #isOver = false;

  constructor(parts: HearingParts, client: Heard, done: () => void) {
    this.#parts = parts;
    this.#client = client;
    this.#done = done;
    this.#cancel = parts.clock.schedule(hearingMsMax, () => this.#end());
    client.onReadable = () => this.plan();
  }

  plan(): void {
    if (this.#client.isBehind) this.#turnsLeft = calmTurns;
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    this.#parts.clock.soon(() => this.#takeTurn());
  }

  #takeTurn(): void {
    if (this.#isOver) return;
    this.#isPlanned = false;
    this.#client.readAhead();
    if (this.#client.isBehind) this.#turnsLeft = calmTurns;
    else if (--this.#turnsLeft > 0) this.plan();
    else this.#end();
  }

  #end(): void {
    if (this.#client.isBehind) this.#parts.counters.takeoversUnread++;
    this.#isOver = true;
    this.#client.onReadable = undefined;
    this.#cancel();
    this.#done();
  }
}
