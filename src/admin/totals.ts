// The total of a list that has to be walked to be counted: history, a backlog, retained messages,
// subscriptions (docs/decisions/044-lists-of-messages.md).
//
// The first page counts, step by step with a pause before each, and all counts take turns: nobody's
// ack waits for more than a step. It stops at a bound of items or of time and says so, unless the
// exact count was asked for, and always when its request is abandoned. The cursor carries the total:
// later pages count nothing.

import { type Clock, pause } from "../base/index.ts";
import { type CountWish, type PageMissed, type TotalIs, totalMax } from "./contract/values.ts";
import { adminErrors } from "./errors.ts";
import type { Caller } from "./guard.ts";
import { given } from "./handler-types.ts";
import { Places } from "./places.ts";

/** A filter that matches little would walk through everything and never come to `totalMax`. */
export const countMsMax = 2000;
/** A timer, not the next turn: the loop waits for sockets and syncs meanwhile. */
export const pauseMs = 1;
/** Each keeps the place of a request for as long as it likes: most of those stay free for others. */
const exactCountsMax = 8;

type Total = { readonly total: number; readonly totalIs: TotalIs };

type Page<T> = {
  readonly items: T[];
  readonly next?: string | undefined;
  /** Where it is known without a walk. */
  readonly total?: number | undefined;
  readonly missed?: PageMissed | undefined;
};

export type CountedList<T> = {
  page(after: string | undefined): Promise<Page<T>>;
  /** The whole list from its beginning: how many items each step has met. A step is little work. */
  count(): AsyncIterable<number> | Iterable<number>;
};

export type Asking = {
  readonly query: { readonly after?: string | undefined; readonly count?: CountWish | undefined };
  readonly caller: Pick<Caller, "keyId">;
  readonly isAbandoned: () => boolean;
};

/** The counts of one node. */
export class Totals {
  readonly #clock: Clock;
  readonly #exact = new Places("exact counts at once", exactCountsMax);
  /** The end of the pause that was asked for last. */
  #lastTurn = Promise.resolve();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** @throws ADMIN_INPUT_INVALID for a cursor that was not made here, ADMIN_BUSY. */
  async page<T>(list: CountedList<T>, asking: Asking) {
    const { after } = asking.query;
    const before = after === undefined ? undefined : parseCursor(after);
    const page = await list.page(before?.position);
    const total = before === undefined ? await this.#totalOf(page, list, asking) : before.total;
    const next = page.next === undefined ? undefined : formatCursor(total, page.next);
    return given({ items: page.items, next, ...total, missed: page.missed });
  }

  async #totalOf<T>(
    first: Page<T>,
    list: CountedList<T>,
    { query: { count: wish = "bounded" }, caller, isAbandoned }: Asking,
  ): Promise<Total | undefined> {
    const known = first.next === undefined ? first.items.length : first.total;
    if (known !== undefined) return { total: known, totalIs: "exact" };
    if (wish === "none") return undefined;
    const isBounded = wish === "bounded";
    const endMs = this.#clock.elapsedMs() + countMsMax;
    let counted = 0;
    // What was shown may have gone before it was counted.
    const soFar = (totalIs: TotalIs) => ({ total: Math.max(counted, first.items.length), totalIs });
    const giveBack = isBounded ? undefined : this.#exact.take(caller.keyId);
    try {
      await this.#turn();
      for await (const found of list.count()) {
        counted += found;
        if (isBounded && counted > totalMax) return { total: totalMax, totalIs: "moreThan" };
        const isLate = isBounded && this.#clock.elapsedMs() >= endMs;
        if (isLate || isAbandoned()) return soFar("atLeast");
        await this.#turn();
      }
      return soFar("exact");
    } finally {
      giveBack?.();
    }
  }

  #turn(): Promise<void> {
    this.#lastTurn = this.#lastTurn.then(() => pause(this.#clock, pauseMs));
    return this.#lastTurn;
  }
}

/** `5000-exact.POSITION`; nothing before the dot where nothing was counted. */
function formatCursor(total: Total | undefined, position: string): string {
  return `${total === undefined ? "" : `${total.total}-${total.totalIs}`}.${position}`;
}

function parseCursor(text: string): { total: Total | undefined; position: string } {
  const found = /^(?:(\d{1,15})-(exact|moreThan|atLeast))?\./.exec(text);
  if (found === null) throw adminErrors.inputInvalid({ reason: "after: not the `next` of a page" });
  const [head, total, totalIs] = found;
  const position = text.slice(head.length);
  if (total === undefined) return { total, position };
  return { total: { total: Number(total), totalIs: totalIs as TotalIs }, position };
}
