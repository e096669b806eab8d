// CONNECTs that have logged in and wait for their session. They wait for the broker, so they do not
// count against their address as strangers do; those of one client id are served one after the other,
// each to its answer: one that is taken over before that loses what its client has sent behind it.
//
// Keeps: one counts until the session room has answered, also where its connection has gone before.

import { SlimMap } from "../../base/index.ts";

/** Of one client id. Each takes a few syncs: the last of so many waits for seconds. */
export const openingsPerClientMax = 64;

export class Openings {
  readonly #totalMax: number;
  /** For each client id that has one under way, those behind it. */
  readonly #waiting = new SlimMap<string, Array<() => void>>();
  #total = 0;
  #whenIdle: (() => void) | undefined;

  constructor(totalMax: number) {
    this.#totalMax = totalMax;
  }

  /** Calls `open` in its turn; `leave` follows its end, once. Undefined: too many wait. */
  enter<T>(clientId: string, open: () => Promise<T>): Promise<T> | undefined {
    const waiting = this.#waiting.get(clientId);
    const count = waiting === undefined ? 0 : waiting.length + 1;
    if (count >= openingsPerClientMax || this.#total >= this.#totalMax) return undefined;
    this.#total++;
    if (waiting !== undefined) return new Promise<void>((go) => waiting.push(go)).then(open);
    this.#waiting.set(clientId, []);
    return open();
  }

  leave(clientId: string): void {
    const next = this.#waiting.get(clientId)?.shift();
    if (next === undefined) this.#waiting.delete(clientId);
    else next();
    if (--this.#total === 0) this.#whenIdle?.();
  }

  /** For a stop: resolves when none is under way. */
  async idle(): Promise<void> {
    if (this.#total === 0) return;
    await new Promise<void>((resolve) => {
      this.#whenIdle = resolve;
    });
  }
}
