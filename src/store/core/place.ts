// Where the TTVs of a topic are, and what a block that takes one of them needs to know of the topic:
// looked up once a topic, not once a TTV.
//
// What blocks note here (`block`, `topicId`, `key`, and those of words) is theirs alone, and true
// only while the number beside it is their own. Nothing here keeps a block in memory.

/** A varying word that many topics have in common: one object, as long as its table lasts. */
export type Word = {
  readonly text: string;
  /** The dictionary it was put into last, and its id there. */
  dictionary: number;
  id: number;
  /** The level at which a summary had it last, and its key there. */
  level: number;
  key: number;
};

/** A stream, and the words that its structure leaves open. */
export type Place = {
  readonly stream: number;
  readonly varying: readonly string[];
  /** `varying` as words of a table; undefined where one of them is not kept there. */
  readonly words: readonly Word[] | undefined;
  /** Number of that table: words of two tables may have the same text. */
  readonly table: number;
  /** The block that took a TTV of the topic last, and the topic's id in it. */
  block: number;
  topicId: number;
  /** Memory that the next block counts for keeping it. */
  countedBytes: number;
  /** What summaries hold of the whole topic, made with the first. */
  key: number | undefined;
  /** The filters that match the topic, as of this version of them. */
  matches: readonly number[];
  matchesVersion: number;
};

/** What the store has left with a topic of its caller (`NotedTopic`); of whichever shard and slab. */
export function notedPlace({ note }: { readonly note: unknown }): Place | undefined {
  return note as Place | undefined;
}

/** Longer words are seldom the same. */
const wordMax = 64;
/** As many as the cache of places counts as one short topic. */
const usualWordsMax = 7;
const noWords: readonly never[] = [];

let numbersGiven = 0;

/** A number that no table, block or dictionary of this process has; never 0. */
export function nextNumber(): number {
  numbersGiven++;
  return numbersGiven;
}

/** Makes places whose words are one object for each text, up to a number of them. */
export class WordTable {
  readonly #words = new Map<string, Word>();
  readonly #wordsMax: number;
  #number = nextNumber();
  #madeCount = 0;

  constructor(wordsMax: number) {
    this.#wordsMax = wordsMax;
  }

  /** `isKept`: the place is remembered, so that the topic seldom has another meanwhile. */
  place(stream: number, varying: readonly string[], isKept: boolean): Place {
    const madeBefore = this.#madeCount;
    const words = isKept ? this.#wordsOf(varying) : undefined;
    const newCount = this.#madeCount - madeBefore;
    return {
      // What each TTV asks for stands first: the processor fetches it together.
      matchesVersion: -1,
      matches: noWords,
      table: this.#number,
      stream,
      block: 0,
      topicId: 0,
      countedBytes: words === undefined ? textsBytes(varying) : firstBytes(words, newCount),
      varying: words === undefined ? varying : textsOf(words),
      words,
      key: undefined,
    };
  }

  /** It was made here, and nothing was cleared since. */
  hasMade(place: Place): boolean {
    return place.table === this.#number;
  }

  clear(): void {
    this.#words.clear();
    this.#number = nextNumber();
  }

  #wordsOf(varying: readonly string[]): readonly Word[] | undefined {
    if (varying.length === 0) return noWords;
    if (varying.some((text) => text.length > wordMax)) return undefined;
    if (this.#words.size + varying.length > this.#wordsMax) this.clear();
    return varying.map((text) => this.#word(text));
  }

  #word(text: string): Word {
    const known = this.#words.get(text);
    if (known !== undefined) return known;
    const word = { text, dictionary: 0, id: 0, level: -1, key: 0 };
    this.#words.set(text, word);
    this.#madeCount++;
    return word;
  }
}

/** Estimate for a place without words, which as a rule one block keeps: object, list, texts. */
export function textsBytes(varying: readonly string[]): number {
  return 192 + 32 * varying.length;
}

/** A block has counted it for the first time. Where the topic comes again, others share it. */
export function countAsShared(place: Place): void {
  if (place.words !== undefined) place.countedBytes = wordsBytes(place.words);
}

/** The topic may never come again, and its block outlast the cache: object, lists, new words. */
function firstBytes(words: readonly Word[], newCount: number): number {
  return Math.max(128 + 16 * words.length + 88 * newCount, wordsBytes(words));
}

/** Blocks share a remembered place, but may outlast the cache: they count its unusual words. */
function wordsBytes(words: readonly Word[]): number {
  return 104 * Math.max(0, words.length - usualWordsMax);
}

/** The texts of the words themselves: blocks compare them by the million. */
function textsOf(words: readonly Word[]): readonly string[] {
  return words.length === 0 ? noWords : words.map(({ text }) => text);
}
