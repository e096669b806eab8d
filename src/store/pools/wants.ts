// What one reader wants of one stream, and which of its filters match the topics of a batch.
//
// A few filters are each held against the batch, which makes no string of a block. Where they are
// many, each topic is looked up in a trie of them: a TTV costs the same however many there are
// (docs/decisions/125-what-a-reader-passes.md).

import { FilterTrie } from "../../topic/index.ts";
import type { Residual } from "../core/structure.ts";
import type { BlockRow } from "../layout/index-row.ts";
import { mayHave, type SummaryKeys, summaryKeysOf } from "../layout/summary.ts";
import { matchTopics, type TtvBatch } from "../layout/ttv-view.ts";
import type { Wanted } from "./source.ts";

/** A filter, as far as the stream leaves it open. It matches above `startUs`, up to `lastMatchUs`. */
export type Want = {
  readonly context: unknown;
  readonly residual: Residual;
  readonly startUs: number;
  readonly lastMatchUs: () => number;
};

/** Above so many filters a trie is faster. */
const scannedWantsMax = 8;
/** In a batch that is searched: so many topics in a trie cost more than a filter by itself. */
const topicsForWant = 8;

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

  get isNone(): boolean {
    return this.#last === undefined;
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

/** The filters that match each topic of a batch. It makes a table only where two have their own. */
export class BatchMatches {
  /** Of all topics but `#topicId`, while there is no table. */
  #alike = new Matched();
  #topicId = -1;
  #ofTopic = this.#alike;
  #byTopic: Matched[] | undefined;
  readonly topicCount: number;

  constructor(topicCount: number) {
    this.topicCount = topicCount;
  }

  get isAlike(): boolean {
    return this.#topicId < 0;
  }

  of(topicId: number): Matched {
    if (this.#byTopic !== undefined) return this.#byTopic[topicId] as Matched;
    return topicId === this.#topicId ? this.#ofTopic : this.#alike;
  }

  /** The first TTV from `from` on whose topic a filter matches; the batch's count where none is. */
  next(batch: TtvBatch, from: number): number {
    const { count } = batch;
    if (this.#byTopic === undefined) {
      if (!this.#alike.isNone) return from;
      const found = this.isAlike ? -1 : batch.indexOfTopic?.(this.#topicId, from);
      if (found !== undefined) return found < 0 ? count : found;
    }
    let index = from;
    while (index < count && this.of(batch.topicId(index)).isNone) index++;
    return index;
  }

  addToAll(want: Want): void {
    this.#alike = this.#alike.and(want);
    this.#ofTopic = this.#ofTopic.and(want);
    this.#byTopic = this.#byTopic?.map((matched) => matched.and(want));
  }

  add(topicId: number, want: Want): void {
    if (this.#byTopic === undefined && (this.isAlike || topicId === this.#topicId)) {
      this.#topicId = topicId;
      this.#ofTopic = this.#ofTopic.and(want);
      return;
    }
    if (this.#byTopic === undefined) {
      this.#byTopic = new Array<Matched>(this.topicCount).fill(this.#alike);
      this.#byTopic[this.#topicId] = this.#ofTopic;
    }
    this.#byTopic[topicId] = (this.#byTopic[topicId] as Matched).and(want);
  }
}

export class StreamWants {
  readonly #wants: Want[] = [];
  #trie: FilterTrie<Want> | undefined;
  #keys: SummaryKeys[] | undefined;
  #startUs = Number.POSITIVE_INFINITY;
  #lastMatchUs = 0;
  #topics: Wanted = "some";

  /** "all": there is nothing that a summary could leave out. */
  get topics(): Wanted {
    return this.#topics;
  }

  /** Nothing up to here is wanted. */
  get startUs(): number {
    return this.#startUs;
  }

  /** REQUIRES: nothing was matched yet. */
  add(want: Want): void {
    this.#wants.push(want);
    this.#startUs = Math.min(this.#startUs, want.startUs);
    if (want.residual === "all") this.#topics = "all";
  }

  /** Asked anew before each yes: a loss that a read has just found counts as a later match. */
  endsBy(timeUs: number): boolean {
    if (timeUs < this.#lastMatchUs) return false;
    for (const { lastMatchUs } of this.#wants) {
      this.#lastMatchUs = Math.max(this.#lastMatchUs, lastMatchUs());
    }
    return timeUs >= this.#lastMatchUs;
  }

  /** A filter that begins behind a block has no say in whether it is read. */
  mayMatch({ summary, lastTimeUs }: BlockRow): boolean {
    this.#keys ??= this.#wants.map(({ residual }) => summaryKeysOf(residual));
    for (let at = 0; at < this.#keys.length; at++) {
      const hasBegun = (this.#wants[at] as Want).startUs < lastTimeUs;
      if (hasBegun && mayHave(summary, this.#keys[at] as SummaryKeys)) return true;
    }
    return false;
  }

  /** Of the topics that it has now. */
  match(batch: TtvBatch): BatchMatches {
    const matches = new BatchMatches(batch.topicCount);
    const searchedMax = batch.indexOfTopic === undefined ? 0 : batch.topicCount / topicsForWant;
    if (this.#wants.length > Math.max(scannedWantsMax, searchedMax)) this.#lookUp(batch, matches);
    else this.#scan(batch, matches);
    return matches;
  }

  #scan(batch: TtvBatch, matches: BatchMatches): void {
    for (const want of this.#wants) {
      const match = matchTopics(batch, want.residual);
      if (match === "all") matches.addToAll(want);
      else for (const id of match) matches.add(id, want);
    }
  }

  #lookUp(batch: TtvBatch, matches: BatchMatches): void {
    this.#trie ??= trieOf(this.#wants);
    for (let id = 0; id < batch.topicCount; id++) {
      this.#trie.matchWords(rooted(batch.varying(id)), (want) => matches.add(id, want));
    }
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
