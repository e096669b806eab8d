// Where long passes over backlogs run (docs/decisions/020-backlog-max.md): as many at a time as may
// each remember `backlogMax` times. Keeps: places are given in the order of asking.

/** Of all passes that have a place: 16 MB. */
const timesMax = 2_000_000;

type Pass = { wake(): void };
type Counters = { backlogPassesWaited: number };

export class TrimPlaces {
  readonly #max: number;
  readonly #counters: Counters;
  readonly #running = new Set<Pass>();
  readonly #line = new Set<Pass>();

  constructor(backlogMax: number, counters: Counters) {
    this.#counters = counters;
    this.#max = Math.max(1, Math.floor(timesMax / backlogMax));
  }

  /** False: it is woken when it has one. */
  take(pass: Pass): boolean {
    if (this.#running.has(pass)) return true;
    const isFree = this.#running.size < this.#max;
    if (!isFree && !this.#line.has(pass)) this.#counters.backlogPassesWaited++;
    (isFree ? this.#running : this.#line).add(pass);
    return isFree;
  }

  leave(pass: Pass): void {
    this.#line.delete(pass);
    if (!this.#running.delete(pass)) return;
    const [next] = this.#line;
    if (next === undefined) return;
    this.#line.delete(next);
    this.#running.add(next);
    next.wake();
  }
}
