// Topics and filters over few words, so that they often match.

import * as fc from "fast-check";
import { parseTopicFilter, type TopicFilter } from "../../src/topic/index.ts";

const word = fc.constantFrom("", "a", "b", "c", "$S");
export const topic = fc
  .array(word, { minLength: 1, maxLength: 4 })
  .map((words) => words.join("/"))
  .filter((text) => text.length > 0);
export const filter: fc.Arbitrary<TopicFilter> = fc
  .tuple(
    fc.array(fc.oneof({ weight: 2, arbitrary: word }, fc.constant("+")), { maxLength: 4 }),
    fc.boolean(),
  )
  .map(([words, wide]) => (wide ? [...words, "#"] : words).join("/"))
  .filter((text) => text.length > 0)
  .map((text) => parseTopicFilter(text));
