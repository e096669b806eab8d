// Learned topic structure: which stream of a slab a topic belongs to, and which streams a filter
// has to read.
//
// Placing: an exact edge wins over "+"; else an existing "+" takes the word; else the leader learns
// (lts-learn.ts). Two limits are hard, streams and bytes: the first topic that would pass one goes to
// the catch-all stream of its root, and under that root nothing is learned in this generation after.
// Invariants: a topic never changes its stream within a generation; what was learned is data
// (`LtsRecord`), travels in the entry of the TTV that needed it, and is undone with an entry that
// was never committed. Only the leader learns; replicas and replay apply. A blank trie learns the
// declared patterns with its first topic: who applies the entry may have been told of others.

import { assert, assertPresent } from "../../base/index.ts";
import {
  HitRate,
  isDollarTopic,
  ownWord,
  rememberedTopicMax,
  splitTopic,
  type TopicFilter,
} from "../../topic/index.ts";
import { edgeBytesMax } from "./lts-codec.ts";
import { learnPath, pathBytes, type Thresholds } from "./lts-learn.ts";
import {
  dollarCatchAll,
  dollarRoot,
  firstNode,
  type LtsNode,
  type LtsRecord,
  LtsTrie,
  mainCatchAll,
  mainRoot,
} from "./lts-trie.ts";
import { type Place, WordTable } from "./place.ts";
import { PlaceCache } from "./place-cache.ts";
import { compressResidual, type Residual, type Structure } from "./structure.ts";

export type LtsSettings = {
  /** Exact children of a node before its level varies; by level, the last for all below it. */
  readonly thresholds: Thresholds;
  /** The same by first level, for the levels below it. */
  readonly rootThresholds?: ReadonlyMap<string, Thresholds>;
  /** The same for topics that start with `$`. */
  readonly dollarThresholds: Thresholds;
  /** Filters whose "+" levels vary from the start; a last "#" says nothing. */
  readonly patterns: readonly TopicFilter[];
  /** Most memory of one trie, estimated. */
  readonly bytesMax: number;
  /** Most streams of one slab, the two catch-alls among them: each may hold an open block. */
  readonly streamsMax: number;
  /** Most topics whose place is remembered. */
  readonly cacheTopicsMax: number;
};

export const ltsSettingsDefault: LtsSettings = {
  thresholds: [100, 10],
  dollarThresholds: [100, 10],
  patterns: [],
  bytesMax: 16 * 1024 * 1024,
  streamsMax: 256,
  cacheTopicsMax: 100_000,
};

/**
 * Of the most streams, those that there are and those that words not seen yet will take: from here on
 * every new level varies. Where all topics of a branch have one depth, no order of arrival brings more
 * than a path beyond this share.
 */
const promisedShare = 0.75;

/** A stream that may hold TTVs a filter wants, and what to compare in it. */
export type PlannedStream = {
  readonly stream: number;
  readonly structure: Structure;
  readonly residual: Residual;
};

export class Lts {
  readonly settings: LtsSettings;
  readonly #trie = new LtsTrie();
  readonly #cache: PlaceCache<Place>;
  readonly #hits = new HitRate();
  readonly #words: WordTable;
  readonly #structures = new Map<number, Structure>();
  /** Learned here and not yet applied by a committed entry, oldest first. */
  #pending: LtsRecord[] = [];
  #revision = 0;

  /** An empty trie: see `createLts`, `inheritLts` and `loadLts` for the ways to begin. */
  constructor(settings: LtsSettings) {
    assert(settings.streamsMax > 2, "two streams are kept for the catch-alls");
    this.settings = settings;
    this.#cache = new PlaceCache(settings.cacheTopicsMax);
    this.#words = new WordTable(settings.cacheTopicsMax);
  }

  get streamCount(): number {
    return this.#trie.streamCount;
  }

  get edgeCount(): number {
    return this.#trie.edgeCount;
  }

  /** Estimate of the trie's memory; the cache of places is apart. */
  get sizeBytes(): number {
    return this.#trie.sizeBytes;
  }

  get streams(): Iterable<number> {
    return this.#trie.streams();
  }

  /** Topics whose place is remembered. */
  get cachedCount(): number {
    return this.#cache.size;
  }

  /** Records learned and not applied yet. */
  get pendingCount(): number {
    return this.#pending.length;
  }

  /** At least what the declared patterns add to the entry of the next topic. */
  get patternBytesMax(): number {
    if (!this.#isBlank()) return 0;
    let sizeBytes = 0;
    for (const { words } of this.settings.patterns) {
      for (const word of words) sizeBytes += edgeBytesMax(word);
    }
    return sizeBytes;
  }

  /** Changes whenever a plan made before may lack a stream. */
  get revision(): number {
    return this.#revision;
  }

  /** True once topics had to go to a catch-all: a limit was reached. */
  get isFull(): boolean {
    return this.#trie.node(mainCatchAll).stream + this.#trie.node(dollarCatchAll).stream > 0;
  }

  /**
   * The place of a topic; learns it where it is new and adds what was learned to `learned`, which
   * has to go into the entry that carries the TTV. REQUIRES: the caller leads the shard.
   */
  place(topic: string, learned: LtsRecord[]): Place {
    const known = this.lookup(topic);
    if (known !== undefined) return known;
    if (this.#isBlank()) {
      for (const record of this.addPatterns()) {
        this.#pending.push(record);
        learned.push(record);
      }
    }
    const words = splitTopic(topic);
    const node = this.#learn(words, isDollarTopic(topic), learned);
    return this.#placeAt(node, words, topic);
  }

  /**
   * The place of a topic that was placed before, or would be without learning. Where few topics
   * come again, most get a new one each time, of which nothing is kept.
   */
  lookup(topic: string): Place | undefined {
    const asks = this.#hits.asks();
    const cached = asks ? this.#cache.get(topic) : undefined;
    if (cached !== undefined) {
      this.#hits.hit();
      return cached;
    }
    if (asks) this.#hits.missed();
    const words = splitTopic(topic);
    const dollar = isDollarTopic(topic);
    const node = this.#find(words, dollar) ?? this.#catchAll(dollar);
    if (node.stream === 0) return undefined;
    return this.#placeAt(node, words, asks ? topic : undefined);
  }

  /** Whether a place that somebody has kept is of this trie, and still what `lookup` would say. */
  isCurrent(place: Place): boolean {
    if (!this.#words.hasMade(place)) return false;
    // The cache never sees the topics that come most often.
    this.#hits.hit();
    return true;
  }

  /** Records of a committed entry: adds them, or confirms them where they were learned. */
  apply(records: readonly LtsRecord[]): void {
    for (const record of records) {
      const pending = this.#pending[0];
      if (pending !== undefined) {
        assert(
          sameRecord(pending, record),
          "entries are applied in the order they were learned in",
        );
        this.#pending.shift();
      } else {
        this.#add(record);
      }
    }
  }

  /** Takes back what `place` learned for an entry that was refused. REQUIRES: nothing later. */
  undo(learned: readonly LtsRecord[]): void {
    if (learned.length === 0) return;
    for (const record of learned.toReversed()) {
      const last = this.#pending.pop();
      assert(last !== undefined && sameRecord(last, record), "undo goes last first");
      this.#take(record);
    }
    this.forgetPlaces();
  }

  /** On step-down: forgets all that no committed entry has confirmed. */
  dropPending(): void {
    this.undo([...this.#pending]);
  }

  structureOf(stream: number): Structure {
    let structure = this.#structures.get(stream);
    if (structure === undefined) {
      const node = this.#trie.streamNode(stream);
      assert(node !== undefined, `stream ${stream} is not in the topic trie`);
      structure = this.#trie.structureOf(node);
      this.#structures.set(stream, structure);
    }
    return structure;
  }

  /** The structure of a stream and its root: with `dollar` its topics start with `$`. */
  originOf(stream: number): { readonly structure: Structure; readonly dollar: boolean } {
    const node = assertPresent(this.#trie.streamNode(stream), `no stream ${stream} in the trie`);
    let root = node;
    while (root.parent !== undefined) root = root.parent;
    const dollar = root.id === dollarRoot || root.id === dollarCatchAll;
    return { structure: this.structureOf(stream), dollar };
  }

  /** Streams that may hold topics of `filter`; none is left out. Sorted by stream. */
  plan(filter: TopicFilter): PlannedStream[] {
    const words = filter.words;
    const dollar = words[0]?.startsWith("$") === true;
    const found: PlannedStream[] = [];
    const pattern: string[] = [];
    const emit = (node: LtsNode): void => {
      if (node.stream === 0) return;
      const structure = this.structureOf(node.stream);
      found.push({ stream: node.stream, structure, residual: compressResidual([...pattern]) });
    };
    descend(this.#root(dollar), 0, { words, pattern, emit });
    // An exact topic that has a stream of its own was never put into the catch-all.
    const rest = this.#catchAll(dollar);
    if (rest.stream > 0 && !(filter.exact && found.length > 0)) {
      const residual = words[0] === "#" ? "all" : words;
      found.push({ stream: rest.stream, structure: this.structureOf(rest.stream), residual });
    }
    return found.sort((a, b) => a.stream - b.stream);
  }

  /** All that this trie knows, pending included, in an order in which it can be applied. */
  records(): LtsRecord[] {
    return [...this.#trie.records()];
  }

  /** Adds the declared patterns, and returns their records. REQUIRES: it is blank. */
  addPatterns(): LtsRecord[] {
    for (const { words } of this.settings.patterns) {
      this.addPath(words.at(-1) === "#" ? words.slice(0, -1) : words);
    }
    return this.records().filter(({ kind }) => kind === "edge");
  }

  /**
   * A former release began a trie with the patterns, and no entry said so. Adds and returns them
   * where a record for a blank trie builds on nodes that none has brought.
   */
  addImplied({ kind, node }: LtsRecord): LtsRecord[] {
    const isBuiltOn = kind === "edge" ? node > firstNode : node >= firstNode;
    return isBuiltOn && this.#isBlank() ? this.addPatterns() : [];
  }

  /** Adds the edges of a path without a stream. For patterns and inheritance, before any topic. */
  addPath(words: readonly string[]): void {
    let node = this.#root(words[0]?.startsWith("$") === true);
    assert(node.streamsWithin === 0, "paths are declared before the first topic");
    for (const word of words) {
      const next = word === "+" ? node.plus : node.children?.get(word);
      node = next ?? this.#add(this.#trie.nextEdge(node, word));
    }
  }

  /** What is remembered of topics is let go, and no place from before is current. */
  forgetPlaces(): void {
    this.#cache.clear();
    this.#words.clear();
  }

  /** Root nodes, for those who walk the trie without changing it. */
  get roots(): readonly LtsNode[] {
    return [this.#root(false), this.#root(true)];
  }

  /** A catch-all does not count: its record does not show whether patterns were implied. */
  #isBlank(): boolean {
    return this.edgeCount === 0;
  }

  #learn(words: readonly string[], dollar: boolean, learned: LtsRecord[]): LtsNode {
    const full = this.streamCount + 2 >= this.settings.streamsMax;
    const path = full ? undefined : this.#pathFor(words, dollar);
    let node = path?.from ?? this.#catchAll(dollar);
    for (const word of path?.words ?? []) {
      node = this.#learnRecord(this.#trie.nextEdge(node, ownWord(word)), learned);
    }
    return this.#learnRecord(this.#trie.nextStream(node), learned);
  }

  #pathFor(words: readonly string[], dollar: boolean): ReturnType<typeof learnPath> | undefined {
    const { thresholds, dollarThresholds, bytesMax, streamsMax } = this.settings;
    const promised = (this.streamCount + this.#trie.openCount) / streamsMax;
    const used = Math.max(this.streamCount / streamsMax, this.sizeBytes / bytesMax);
    const pressure = promised >= promisedShare ? 1 : used;
    const own = this.settings.rootThresholds?.get(words[0] as string);
    const common = dollar ? dollarThresholds : thresholds;
    // A first level of its own has a say in what lies below it, not in whether it varies itself.
    const limits: Thresholds = own === undefined ? common : [common[0], ...own];
    const path = learnPath(this.#root(dollar), words, { thresholds: limits, pressure });
    return this.sizeBytes + pathBytes(path) > bytesMax ? undefined : path;
  }

  #learnRecord(record: LtsRecord, learned: LtsRecord[]): LtsNode {
    const node = this.#add(record);
    this.#pending.push(record);
    learned.push(record);
    return node;
  }

  #add(record: LtsRecord): LtsNode {
    this.#revision++;
    return this.#trie.apply(record);
  }

  #take(record: LtsRecord): void {
    this.#revision++;
    this.#trie.undo(record);
    if (record.kind === "stream") this.#structures.delete(record.stream);
  }

  #find(words: readonly string[], dollar: boolean): LtsNode | undefined {
    let node = this.#root(dollar);
    for (const word of words) {
      const next = node.children?.get(word) ?? node.plus;
      if (next === undefined) return undefined;
      node = next;
    }
    return node.stream === 0 ? undefined : node;
  }

  /** `topic`: under which it may be remembered. */
  #placeAt({ stream }: LtsNode, words: readonly string[], topic: string | undefined): Place {
    const structure = this.structureOf(stream);
    const all = structure[0] === "#";
    const varying = all ? words : words.filter((_, level) => structure[level] === "+");
    const isKept = topic !== undefined && topic.length <= rememberedTopicMax;
    const place = this.#words.place(stream, varying, isKept);
    if (isKept) this.#cache.set(topic, place);
    return place;
  }

  #root(dollar: boolean): LtsNode {
    return this.#trie.node(dollar ? dollarRoot : mainRoot);
  }

  #catchAll(dollar: boolean): LtsNode {
    return this.#trie.node(dollar ? dollarCatchAll : mainCatchAll);
  }
}

/**
 * `pattern`: the filter's words at the varying levels above a node. One list for the whole walk.
 */
type Walk = {
  readonly words: readonly string[];
  readonly pattern: string[];
  readonly emit: (node: LtsNode) => void;
};

/** Behind a "#" it stays at that level. */
function descend(node: LtsNode, level: number, walk: Walk): void {
  const word = walk.words[level];
  const isRest = word === "#";
  if (word === undefined || isRest) walk.emit(node);
  if (word === undefined) return;
  const next = isRest ? level : level + 1;
  const { children, plus } = node;
  if (children !== undefined && (isRest || word === "+")) {
    for (const child of children.values()) descend(child, next, walk);
  } else {
    // A word with an exact edge never went under "+" (lts-trie.ts), so one of the two is enough.
    const exact = children?.get(word);
    if (exact !== undefined) return descend(exact, next, walk);
  }
  if (plus === undefined) return;
  walk.pattern.push(isRest ? "+" : word);
  descend(plus, next, walk);
  walk.pattern.pop();
}

function sameRecord(a: LtsRecord, b: LtsRecord): boolean {
  if (a.kind === "edge") {
    return b.kind === "edge" && a.node === b.node && a.parent === b.parent && a.word === b.word;
  }
  return b.kind === "stream" && a.stream === b.stream && a.node === b.node;
}
