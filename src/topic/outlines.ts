// The outline of a topic: the topic with "+" for each word that no filter names at that level.
//
// Only wildcards match such a word, whichever it is. So an outline matches the filters that its topic
// does, and topics that never come again have one that does.
// Bounded: a level with more words than are kept, or a very deep one, is left as it is.

import type { TopicFilter } from "./filter.ts";
import { isDollarTopic, levelEnd, ownWord } from "./words.ts";

/** Of one level. Where there are more they are names of devices, and their outlines as many. */
export const levelWordsMax = 1024;
/** More than topics have that were not made to be dear. */
export const outlinedLevelsMax = 32;

type Level = {
  /** How many filters name each. */
  readonly words: Map<string, number>;
  /** Those that found no room there, also for a word that it has. */
  others: number;
};

export class Outlines {
  readonly #levels: Level[] = [];

  add({ words }: TopicFilter): void {
    for (let at = 0; at < words.length && at < outlinedLevelsMax; at++) {
      const word = words[at] as string;
      this.#levels[at] ??= { words: new Map(), others: 0 };
      const level = this.#levels[at] as Level;
      if (isWildcard(word)) continue;
      // Not asked for each of a million devices: a Map keeps a copy of what it is asked for.
      const isOver = level.others > 0 && level.words.size >= levelWordsMax;
      const count = isOver ? undefined : level.words.get(word);
      if (count !== undefined) level.words.set(word, count + 1);
      else if (level.words.size < levelWordsMax) level.words.set(ownWord(word), 1);
      else level.others++;
    }
  }

  /** REQUIRES: it was added. */
  remove({ words }: TopicFilter): void {
    for (let at = 0; at < words.length && at < outlinedLevelsMax; at++) {
      const word = words[at] as string;
      const level = this.#levels[at] as Level;
      if (isWildcard(word)) continue;
      const count = level.words.get(word);
      if (count === undefined) level.others--;
      else if (count > 1) level.words.set(word, count - 1);
      else level.words.delete(word);
    }
  }

  /** As of the filters of now. It may keep the text of the topic in memory. */
  of(topic: string): string {
    let outline = "";
    let keptFrom = 0;
    for (let at = 0, from = 0, to = 0; from <= topic.length; at++, from = to + 1) {
      to = levelEnd(topic, from);
      if (at === outlinedLevelsMax) break;
      // No wildcard matches that.
      if (at === 0 && isDollarTopic(topic)) continue;
      const level = this.#levels[at];
      if (level !== undefined && (level.others > 0 || level.words.has(topic.slice(from, to))))
        continue;
      outline += `${topic.slice(keptFrom, from)}+`;
      keptFrom = to;
    }
    return outline + topic.slice(keptFrom);
  }
}

function isWildcard(word: string): boolean {
  return word === "+" || word === "#";
}
