// Rules with `%c` and `%u`, which stand for client id and user (docs/decisions/187-shared-patterns.md).
//
// They stand for them literally: a value that holds `+`, `#`, `/` or NUL is none of ours to put into
// a filter. Allowing rules then do not count for that client, denying ones deny for every value. Nor
// does a value open the topics that begin with `$`, which `#` keeps shut too. `+` is one level and a
// name with `/` several: what is denied to such a name is written out for it too (rule-access.ts).

import {
  covers,
  FilterTrie,
  isDollarTopic,
  type Levels,
  levelEnd,
  splitTopic,
} from "../../topic/index.ts";
import { sayings } from "./rule-index.ts";

export type Names = { readonly clientId: string; readonly user: string | undefined };

/** What `%c` and `%u` stand for; undefined: nothing that can stand in a filter. */
export type Values = { readonly c: string | undefined; readonly u: string | undefined };

type Pattern = Levels & {
  readonly effect: keyof typeof sayings;
  readonly access: keyof typeof sayings.allow;
};

export const placeholder = /%[cu]/g;
const literal = /^[^+#/\0]+$/;
/** Of a topic in which each pattern looks for its levels by itself. */
const unsplitLengthMax = 256;

type Outlined = Pattern & {
  /** The levels that names fill in, in rising order. */
  readonly blanks: readonly number[];
  readonly says: number;
};

/** Those of one set of rules, for all clients: nothing is kept of any. */
export class Patterns {
  /** With `+` for each blank. An outline has one value, which so is its mark: all its patterns. */
  readonly #byOutline = new FilterTrie<Outlined[]>();

  get isEmpty(): boolean {
    return this.#byOutline.filterCount === 0;
  }

  /** REQUIRES: legal once its placeholders are filled in; nobody has asked yet. */
  add({ effect, access, words }: Pattern): void {
    const blanks = words.flatMap((word, level) => (hasPlaceholder(word) ? level : []));
    const pattern = { effect, access, words, blanks, says: sayings[effect][access] };
    const outline = { words: words.map((word) => (hasPlaceholder(word) ? "+" : word)) };
    const [alike] = this.#byOutline.valuesOf(outline);
    if (alike === undefined) this.#byOutline.add(outline, [pattern]);
    else alike.push(pattern);
  }

  saidOfTopic(values: Values, topic: string): number {
    if (isDollarTopic(topic) || topic.length > unsplitLengthMax) {
      return this.saidOfFilter(values, { words: splitTopic(topic) });
    }
    return this.#byOutline.foldMarks(topic, 0, (before, alike) => {
      let said = before;
      for (const pattern of alike as Outlined[]) {
        if (fitsBlanks(pattern, values, topic)) said |= pattern.says;
      }
      return said;
    });
  }

  saidOfFilter(values: Values, inner: Levels): number {
    let said = 0;
    const ask = (patterns: readonly Outlined[]): void => {
      for (const pattern of patterns) {
        const filter = fillIn(pattern, values, inner.words[0]);
        if (filter && covers(filter, inner)) said |= pattern.says;
      }
    };
    const { words } = inner;
    // What covers a filter matches its text.
    this.#byOutline.matchWords(words, ask);
    // `+` does not take `$`, and what fills a blank may.
    if (isDollarTopic(words[0] ?? "")) this.#byOutline.matchWords(["+", ...words.slice(1)], ask);
    return said;
  }
}

export function usableValues({ clientId, user = "" }: Names): Values {
  return {
    c: literal.test(clientId) ? clientId : undefined,
    u: literal.test(user) ? user : undefined,
  };
}

/** With the names that span levels too, for denials alone. Undefined: the client has none such. */
export function spanningValues({ clientId, user = "" }: Names): Values | undefined {
  if (!clientId.includes("/") && !user.includes("/")) return undefined;
  const usable = (name: string) => (literal.test(name.replaceAll("/", "x")) ? name : undefined);
  return { c: usable(clientId), u: usable(user) };
}

export function hasPlaceholder(text: string): boolean {
  return text.includes("%c") || text.includes("%u");
}

/**
 * Its filter for this client; undefined: it does not concern this one.
 * A denial's level without a value becomes `+`, which matches no first level of `$`. So a first
 * level like `$x-%u` becomes `askedLevel`, if that begins with `$x-`.
 */
export function fillIn(
  { effect, words }: Pattern,
  values: Values,
  askedLevel = "",
): Levels | undefined {
  const filled = words.slice();
  for (let level = 0; level < words.length; level++) {
    const word = fillWord(words[level] as string, values);
    if (word === undefined && effect === "allow") return undefined;
    // `dev-+` is no filter: the whole level varies.
    filled[level] = word ?? "+";
  }
  const first = words[0] as string;
  if (filled[0] === "+" && isDollarTopic(first)) {
    if (!askedLevel.startsWith(first.slice(0, first.search(placeholder)))) return undefined;
    filled[0] = askedLevel;
  }
  const gainsDollar = isDollarTopic(filled[0] as string) && !isDollarTopic(first);
  return gainsDollar && effect === "allow" ? undefined : { words: filled };
}

/** As `fillIn` has it, in the text itself. REQUIRES: its outline matches; no topic of `$`. */
function fitsBlanks({ effect, words, blanks }: Outlined, values: Values, topic: string): boolean {
  if (isDollarTopic(words[0] as string)) return false;
  let level = 0;
  let from = 0;
  for (const blank of blanks) {
    for (; level < blank; level++) from = levelEnd(topic, from) + 1;
    const word = fillWord(words[blank] as string, values);
    if (word === undefined ? effect === "allow" : !isLevelAt(topic, from, word)) return false;
  }
  return true;
}

function isLevelAt(topic: string, from: number, word: string): boolean {
  const end = from + word.length;
  return topic.startsWith(word, from) && (end === topic.length || topic[end] === "/");
}

/** Undefined: a value is missing. */
function fillWord(word: string, { c, u }: Values): string | undefined {
  if (word === "%c") return c;
  if (word === "%u") return u;
  let filled = "";
  let from = 0;
  for (let at = word.indexOf("%"); at >= 0; at = word.indexOf("%", at + 1)) {
    const letter = word[at + 1];
    if (letter !== "c" && letter !== "u") continue;
    const value = letter === "c" ? c : u;
    if (value === undefined) return undefined;
    filled += word.slice(from, at) + value;
    from = at + 2;
  }
  return filled + word.slice(from);
}
