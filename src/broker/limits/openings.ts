// CONNECTs that have logged in and wait for their session. They wait for the broker, so they do not
// count against their address as strangers do; those of one client id are served one after the other.
//
// Keeps: one counts until the session room has answered, also where its connection has gone before.

/** Of one client id. Each takes a few syncs: the last of so many waits for seconds. */
export const openingsPerClientMax = 64;

export class Openings {
  readonly #totalMax: number;
  readonly #counts = new Map<string, number>();
  #total = 0;

  constructor(totalMax: number) {
    this.#totalMax = totalMax;
  }

  /** False: too many wait, and this one is to be refused. Else `leave` follows, once. */
  enter(clientId: string): boolean {
    const count = this.#counts.get(clientId) ?? 0;
    if (count >= openingsPerClientMax || this.#total >= this.#totalMax) return false;
    this.#counts.set(clientId, count + 1);
    this.#total++;
    return true;
  }

  leave(clientId: string): void {
    const count = this.#counts.get(clientId) ?? 1;
    if (count === 1) this.#counts.delete(clientId);
    else this.#counts.set(clientId, count - 1);
    this.#total--;
  }
}
