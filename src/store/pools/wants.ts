// What one reader wants of one stream, and which of its filters match the topics of a batch.
//
// A few filters are each held against the batch, which makes no string of a block. Where they are
// many, each topic is looked up in a trie of them: a TTV costs the same however many there are
// (docs/decisions/125-what-a-reader-passes.md).

import { FilterTrie } from "../../topic/index.ts";
import type { Residual } from "../core/structure.ts";
import { mayMatch } from "../layout/summary.ts";
import { matchTopics, type TtvBatch } from "../layout/ttv-view.ts";

/** A filter, as far as the stream leaves it open. It matches above `startUs`, up to `lastMatchUs`. */
export type Want = {
  readonly context: unknown;
  readonly residual: Residual;
  readonly startUs: number;
  readonly lastMatchUs: () => number;
};

/** One for all topics of a batch, or by topic id. */
export type BatchMatches = Matched | readonly Matched[];

/** Above so many filters a trie is faster. */
const scannedWantsMax = 8;

/** Filters that match a topic. Within a batch the same filters are the same object. */
export class Matched {
  /** Behind it all of them have started. */
  readonly startUs: number;
  readonly #last: { readonly want: Want; readonly before: Matched } | undefined;
  #contexts: readonly unknown[] | undefined;
  #longer: Map<Want, Matched> | undefined;

  constructor(last?: { readonly want: Want; readonly before: Matched }) {
    this.#last = last;
    this.startUs = last === undefined ? 0 : Math.max(last.want.startUs, last.before.startUs);
  }

  and(want: Want): Matched {
    this.#longer ??= new Map();
    let longer = this.#longer.get(want);
    if (longer === undefined) {
      longer = new Matched({ want, before: this });
      this.#longer.set(want, longer);
    }
    return longer;
  }

  /** Of those that have started before this time; undefined where there is none. */
  contextsAt(timeUs: number): readonly unknown[] | undefined {
    if (this.#last === undefined) return undefined;
    if (timeUs <= this.startUs) return this.#listContexts(timeUs);
    this.#contexts ??= this.#listContexts(timeUs);
    return this.#contexts;
  }

  #listContexts(timeUs: number): readonly unknown[] | undefined {
    const contexts: unknown[] = [];
    for (let link = this.#last; link !== undefined; link = link.before.#last) {
      if (timeUs > link.want.startUs) contexts.push(link.want.context);
    }
    return contexts.length === 0 ? undefined : contexts.reverse();
  }
}

export class StreamWants {
  readonly #wants: Want[] = [];
  #trie: FilterTrie<Want> | undefined;
  #lastMatchUs = 0;

  /** There is nothing that a summary could leave out. */
  get isWhole(): boolean {
    return this.#wants.some(({ residual }) => residual === "all");
  }

  /** REQUIRES: nothing was matched yet. */
  add(want: Want): void {
    this.#wants.push(want);
  }

  /** Asked anew before each yes: a loss that a read has just found counts as a later match. */
  endsBy(timeUs: number): boolean {
    if (timeUs < this.#lastMatchUs) return false;
    for (const { lastMatchUs } of this.#wants) {
      this.#lastMatchUs = Math.max(this.#lastMatchUs, lastMatchUs());
    }
    return timeUs >= this.#lastMatchUs;
  }

  mayMatch(summary: Uint8Array): boolean {
    return this.#wants.some(({ residual }) => mayMatch(summary, residual));
  }

  /** Of the topics that it has now. */
  match(batch: TtvBatch): BatchMatches {
    return this.#wants.length > scannedWantsMax ? this.#lookUp(batch) : this.#scan(batch);
  }

  #scan(batch: TtvBatch): BatchMatches {
    let alike = new Matched();
    let byTopic: Matched[] | undefined;
    for (const want of this.#wants) {
      const match = matchTopics(batch, want.residual);
      if (match === "none") continue;
      if (match === "all" && byTopic === undefined) {
        alike = alike.and(want);
        continue;
      }
      byTopic ??= new Array<Matched>(batch.topicCount).fill(alike);
      for (let id = 0; id < byTopic.length; id++) {
        if (match === "all" || match[id] === 1) byTopic[id] = (byTopic[id] as Matched).and(want);
      }
    }
    return byTopic ?? alike;
  }

  #lookUp(batch: TtvBatch): BatchMatches {
    this.#trie ??= trieOf(this.#wants);
    const none = new Matched();
    const byTopic: Matched[] = [];
    for (let id = 0; id < batch.topicCount; id++) {
      let matched = none;
      this.#trie.matchWords(rooted(batch.varying(id)), (want) => {
        matched = matched.and(want);
      });
      byTopic.push(matched);
    }
    return byTopic;
  }
}

function trieOf(wants: readonly Want[]): FilterTrie<Want> {
  const trie = new FilterTrie<Want>();
  for (const want of wants) {
    trie.add({ words: rooted(want.residual === "all" ? ["#"] : want.residual) }, want);
  }
  return trie;
}

/** The first word that varies need not be the first of its topic: the `$` rule is not for it. */
function rooted(words: readonly string[]): string[] {
  return ["", ...words];
}
