// Work that the keeper of groups asks of others. One that hangs must not end its looks, which alone
// open a full group.

import { type Clock, settlesWithin } from "../base/index.ts";
import type { Shard } from "./shard.ts";

/** A shard, or the name of something else. */
type Worker = Shard | string;

/** Beyond any drop or checkpoint on a volume that works. */
const waitMsMax = 10_000;

export class Errands {
  /** Is told of work that is late, and of its failure after that. */
  readonly report: (error: unknown) => void;
  readonly #clock: Clock;
  readonly #busy = new Set<Worker>();

  constructor(clock: Clock, report: (error: unknown) => void) {
    this.#clock = clock;
    this.report = report;
  }

  isBusy(worker: Worker): boolean {
    return this.#busy.has(worker);
  }

  /** False: not done in time. Until it is, that worker is asked nothing more. */
  async run(worker: Worker, work: () => Promise<unknown>): Promise<boolean> {
    if (this.#busy.has(worker)) return false;
    this.#busy.add(worker);
    const done = work().finally(() => this.#busy.delete(worker));
    if (await settlesWithin(this.#clock, waitMsMax, done)) return true;
    const name = typeof worker === "string" ? worker : `shard ${worker.number}`;
    this.report(`${name} has not answered within ${waitMsMax} ms`);
    done.catch(this.report);
    return false;
  }
}
