// A connection is heard out before its session is taken over (docs/decisions/137-comebacks.md): a
// client that is back at once has written messages and DISCONNECT that may not be read yet.
//
// Keeps: the wait ends. Limits and rates hold meanwhile; only the lines are passed. Another user's
// CONNECT gets no hearing: it will be refused, and the owner's would wait behind it.
// A connection has one hearing at a time: who comes meanwhile waits for that.

import type { Cancel, Clock } from "../base/index.ts";
import type { ConnectRequest } from "../session/index.ts";
import type { BrokerCounters } from "./counters.ts";

/** For a few flushes and megabytes; a client that waits for CONNACK hardly notices. */
const hearingMsMax = 1000;
/** A transport that was paused hands on what it has within two. */
const calmTurns = 3;
/** Of its time, once more, for what was held until then: it needs turns, and no flush. */
const heldShare = 1 / 4;

export interface Heard {
  readonly user: string | undefined;
  /** Something of it is unread, here or behind a pause of its transport. */
  readonly isBehind: boolean;
  /** Two portions, whoever stands in line for portions, rounds or DISCONNECTs. */
  readAhead(): void;
  /** What waits only so as not to overtake a change of filters may be read. False: nothing does. */
  holdNoMore(): boolean;
  /** Called where it may be read, or has ended. `isFlowing`: much has come, and more may follow. */
  onReadable: ((isFlowing?: boolean) => void) | undefined;
}

type Comer = Pick<ConnectRequest, "clientId" | "user" | "isGivenUp">;

type HearingParts = {
  readonly clock: Clock;
  readonly counters: Pick<BrokerCounters, "takeoversUnread">;
};

export class Hearings {
  readonly #parts: HearingParts;
  readonly #connected = new Map<string, Heard>();
  readonly #hearings = new Map<Heard, Promise<void>>();

  constructor(parts: HearingParts) {
    this.#parts = parts;
  }

  connected(clientId: string, client: Heard): void {
    this.#connected.set(clientId, client);
  }

  ended(clientId: string, client: Heard): void {
    if (this.#connected.get(clientId) === client) this.#connected.delete(clientId);
  }

  /** For a CONNECT at another node, whose way here has taken the turns of a calm connection. */
  hearRest(comer: Comer, msMax: number): Promise<void> | undefined {
    if (!this.#connected.get(comer.clientId)?.isBehind) return undefined;
    return this.hearOut(comer, Math.min(msMax, hearingMsMax));
  }

  /** Undefined: this CONNECT takes no connection over. */
  hearOut({ clientId, user, isGivenUp }: Comer, msMax = hearingMsMax): Promise<void> | undefined {
    const client = this.#connected.get(clientId);
    if (client === undefined || client.user !== user || isGivenUp?.()) return undefined;
    const { clock, counters } = this.#parts;
    if (this.#hearings.has(client)) return this.#hearings.get(client);
    const hearing = new Promise<void>((resolve) => {
      const done = (isFlowing: boolean): void => {
        if ((isFlowing || client.isBehind) && !isGivenUp?.()) counters.takeoversUnread++;
        this.#hearings.delete(client);
        resolve();
      };
      new Hearing(clock, client, msMax, done).plan();
    });
    this.#hearings.set(client, hearing);
    return hearing;
  }
}

class Hearing {
  readonly #clock: Clock;
  readonly #client: Heard;
  readonly #done: (isFlowing: boolean) => void;
  #cancel: Cancel;
  #turnsLeft = calmTurns;
  #isPlanned = false;
  #hasFlowed = false;
  #isOver = false;

  constructor(clock: Clock, client: Heard, msMax: number, done: (isFlowing: boolean) => void) {
    this.#clock = clock;
    this.#client = client;
    this.#done = done;
    this.#cancel = clock.schedule(msMax, () => {
      if (client.holdNoMore()) this.#cancel = clock.schedule(msMax * heldShare, () => this.#end());
      else this.#end();
    });
    client.onReadable = this.plan.bind(this);
  }

  plan(isFlowing = false): void {
    this.#hasFlowed ||= isFlowing;
    if (isFlowing || this.#client.isBehind) this.#turnsLeft = calmTurns;
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    this.#clock.soon(() => this.#takeTurn());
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
    this.#isOver = true;
    this.#client.onReadable = undefined;
    this.#cancel();
    this.#done(this.#hasFlowed && this.#turnsLeft > 0);
  }
}
