// Clients that send without end share the time of a turn (docs/decisions/164-floods.md). With a
// break for each, a turn was still as long as they were many, and all others waited for it.
//
// Keeps: the line is in order, and moves in every turn. Nobody stands in it who was timed at less
// than the least share.

import { type Clock, PlannedTask } from "../base/index.ts";
import type { BrokerCounters } from "./counters.ts";
import type { RoundClient } from "./rounds.ts";

/** For the packets of all clients; one that is alone may have all of it. A third of a long pause. */
export const turnMsMax = 16;
/** For each, once that is used up or others wait: a window of plain messages takes less. */
export const shareMsMin = 2;

type Flooder = Pick<RoundClient, "isUrgent" | "takeShare">;

export class Floods {
  readonly #clock: Clock;
  readonly #nextTurn: PlannedTask;
  readonly #counters: Pick<BrokerCounters, "floodWaits">;
  /** With what each took in its last turn. */
  readonly #line = new Map<Flooder, number>();
  #turn = 0;
  #spentMs = 0;
  /** Whose bytes have come last, and whether it is known that they came in this turn. */
  #last: object | undefined;
  #isLastOfTurn = false;
  #lastPolls: number | undefined;

  constructor(clock: Clock, counters: Pick<BrokerCounters, "floodWaits">) {
    this.#clock = clock;
    this.#nextTurn = new PlannedTask(clock, () => this.#beginTurn());
    this.#counters = counters;
  }

  /** The end of this turn will be seen. That of a quiet one is not. */
  get isWatched(): boolean {
    return this.#nextTurn.isPlanned;
  }

  /** Changes behind each turn that was watched. */
  get turn(): number {
    return this.#turn;
  }

  /** What the packets of one client may take in this turn. */
  get shareMs(): number {
    return this.#spentMs >= turnMsMax || this.#line.size > 0 ? shareMsMin : turnMsMax;
  }

  /** Bytes of a client have come. True: in this turn, and right behind its last ones. */
  arrive(client: object): boolean {
    const isSame = client === this.#last;
    // Between two polls of a turn lie timers, and the handshakes of others.
    const polls = this.#clock.extraPolls?.();
    const follows = isSame && this.#isLastOfTurn && polls === this.#lastPolls;
    this.#lastPolls = polls;
    if (isSame) this.#nextTurn.plan();
    this.#last = client;
    this.#isLastOfTurn = this.#nextTurn.isPlanned;
    return follows;
  }

  /** A client is read, maybe out of a line: the time from here on is no other's. */
  begin(client: object): void {
    if (client !== this.#last) this.#last = undefined;
  }

  spend(ms: number): void {
    this.#spentMs += ms;
    if (ms > 0) this.#nextTurn.plan();
  }

  wait(client: Flooder, spentMs: number): void {
    this.#counters.floodWaits++;
    this.#line.set(client, spentMs);
    this.#nextTurn.plan();
  }

  leave(client: Flooder): void {
    this.#line.delete(client);
  }

  #beginTurn(): void {
    this.#turn++;
    this.#spentMs = 0;
    this.#last = undefined;
    if (this.#line.size === 0) return;
    this.#nextTurn.plan();
    // By what they took before: most of a share may be taken later, out of the transport.
    let aheadMs = 0;
    for (const [client, spentMs] of [...this.#line]) {
      if ((aheadMs < turnMsMax || client.isUrgent) && this.#line.delete(client)) client.takeShare();
      aheadMs += spentMs;
    }
  }
}
