// A reader's cursor over one page of a shard that is elsewhere. While the page is on its way the reader
// goes on with its other shards.

import { matches, splitTopic } from "../../topic/index.ts";
import type { MissedReport, ShardNumber } from "../api.ts";
import type { FilterUse } from "../pools/filter-use.ts";
import type { CursorItem, ReaderCursor } from "../pools/source.ts";
import type { Page } from "./questions.ts";
import { keptTtv } from "./recent.ts";

/** Pages of a shard that wait for readers without room, 64 MiB; further ones are read again. */
const heldPagesMax = 256;

export class PageCursor implements ReaderCursor {
  isClosed = false;
  /** Its page is of wider filters than the reader's: what that has missed is an upper bound. */
  isWidened = false;
  readonly #shard: ShardNumber;
  readonly #uses: readonly FilterUse[];
  readonly #held: Set<PageCursor>;
  #page: Page | undefined;
  #at = 0;
  #item: CursorItem | undefined;
  #missed: MissedReport[] = [];

  /** `held`: those of this shard that keep a page for later. */
  constructor(shard: ShardNumber, uses: readonly FilterUse[], held: Set<PageCursor>) {
    this.#held = held;
    this.#shard = shard;
    this.#uses = uses;
  }

  get untilUs(): number {
    return this.#page?.throughUs ?? 0;
  }

  /** Once. */
  fill(page: Page): this {
    this.#page = page;
    this.#missed = page.missed.map((each) =>
      this.isWidened ? { ...each, estimated: true } : each,
    );
    return this;
  }

  peek(): CursorItem | "end" | "later" {
    const page = this.#page;
    if (page === undefined) return "later";
    while (this.#item === undefined) {
      const ttv = page.ttvs[this.#at];
      if (ttv === undefined) return "end";
      const words = splitTopic(ttv.topic);
      const wanting = this.#uses.filter(
        (use) => ttv.timeUs > use.startUs(this.#shard) && matches(use.entry.filter, words),
      );
      if (wanting.length === 0) this.#at++;
      else this.#item = { ttv, matches: wanting.map(({ context }) => context) };
    }
    return this.#item;
  }

  peekRun(): undefined {
    return undefined;
  }

  consume(): void {
    this.#item = undefined;
    this.#at++;
  }

  /** A page has one report at most. */
  takeMissed(): MissedReport | undefined {
    return this.#missed.shift();
  }

  relax(): void {
    const next = this.#page?.ttvs[this.#at];
    if (next === undefined || this.#held.has(this)) return;
    if (this.#held.size < heldPagesMax) return void this.#held.add(this);
    this.#page = { ttvs: [keptTtv(next)], throughUs: next.timeUs, missed: [], isWhole: true };
    this.#at = 0;
    this.#item = undefined;
  }

  close(): void {
    this.isClosed = true;
    this.#held.delete(this);
  }
}
