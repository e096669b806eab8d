// Wildcard look-up in a map slab without an index of its own: keys sort level by level, so a
// mismatch at a level says where to jump to. Keys read stay near keys returned; but where branches
// are so small that a jump costs more than reading on, whole pages are read.

import type { KvCursor, KvEntry } from "../../kv/index.ts";
import { afterSubtree, childrenOf, decodeMapKey, encodeMapKey, isKeyText } from "./keys.ts";

/** What to do after a key: go on to the next one, or jump. */
type Verdict = { readonly matched: boolean; readonly seek: Buffer | undefined };

/** `judged`: keys that no jump would have passed. `seek`: a jump that ends behind the page. */
type Scanned = {
  readonly judged: number;
  readonly matched: number;
  readonly seek: Buffer | undefined;
};

/** Keys asked for at once: one after a jump and one more, then twice as many each time. */
const pageCountMax = 256;
/** Behind the 4th jump, the 16th and so on, a page of so many shows whether jumping pays. */
const trialCount = 16;
const trialFactor = 4;
/** A trip to the store costs as much as so many small rows, or so many bytes. */
const tripRows = 8;
const tripBytes = 32 * 1024;
/**
 * What a match may cost without counting as vain: the trips into its branch, to it and out again.
 */
const matchRows = 4 * tripRows;

/** Where a dollar topic's branch ends: "$" is followed by "%". */
const afterDollar = "%";

export type MatchVisit = (key: string, value: Buffer) => boolean;

/** The words that a "+" may stand for, in key order, and its place in the filter. */
type Choice = { readonly at: number; readonly words: readonly Buffer[] };

export type MatchScan = {
  readonly prefix: string;
  readonly filterWords: readonly string[];
  readonly choice: Choice | undefined;
  readonly visit: MatchVisit;
  /** As in `MatchPage`. */
  readonly vainRowsMax: number;
};

/** Keys outside of it do not match: each that is met would cost a trip to the store. */
function branchOf(prefix: string, filterWords: readonly string[]): { gte: Buffer; lt: Buffer } {
  const open = filterWords.findIndex((word) => word === "+" || word === "#");
  const branch = path(prefix, open < 0 ? filterWords : filterWords.slice(0, open));
  return { gte: open === 0 ? childrenOf(prefix) : encodeMapKey(branch), lt: afterSubtree(branch) };
}

/** From `MatchPage.plusWords`. What is no level is left out: a jump to it could go back. */
export function choiceOf(
  filterWords: readonly string[],
  plusWords: readonly string[] | undefined,
): Choice | undefined {
  const at = filterWords.indexOf("+");
  if (plusWords === undefined || at < 0) return undefined;
  const levels = plusWords.filter((word) => isKeyText(word) && !word.includes("/"));
  return { at, words: levels.map(encodeMapKey).sort(Buffer.compare) };
}

/** As `branchOf`, from the first word of the choice to its last. */
export function rangeOf(
  prefix: string,
  filterWords: readonly string[],
  choice: Choice | undefined,
): { gte: Buffer; lt: Buffer } {
  const whole = branchOf(prefix, filterWords);
  if (choice === undefined) return whole;
  const [first, last] = [choice.words[0], choice.words.at(-1)];
  // Read all the same: a line of pages that make no trip would keep the event loop to itself.
  if (first === undefined || last === undefined) return { gte: whole.lt, lt: whole.lt };
  const below = (word: Buffer) => branchOf(prefix, filterWords.with(choice.at, String(word)));
  return { gte: below(first).gte, lt: below(last).lt };
}

/**
 * Visits the entries below `prefix` whose remaining levels match `filterWords`, in key order, until
 * `visit` returns false, or it has read too much in vain: `cutAfterKey` is the last key it saw
 * then.
 * REQUIRES: `cursor` covers the `rangeOf` the filter, and only children of `prefix`.
 */
export async function scanMatching(
  cursor: KvCursor,
  scan: MatchScan,
): Promise<{ keysRead: number; cutAfterKey?: string }> {
  let [keysRead, vainRows, jumps, trialJump] = [0, 0, 0, trialFactor];
  for (let count = 1, hasJumped = true; ;) {
    const page = await cursor.next(count);
    const last = page.at(-1);
    if (last === undefined) return { keysRead };
    keysRead += page.length;
    const scanned = scanPage(page, scan);
    if (scanned === "stop") return { keysRead };
    const trips = tripsFor(page);
    vainRows += trips * tripRows - scanned.matched * matchRows;
    if (vainRows >= scan.vainRowsMax) return { keysRead, cutAfterKey: decodeMapKey(last[0]) };
    if (scanned.seek !== undefined) cursor.seek(scanned.seek);
    // It was cheaper than a trip for each key that had to be judged.
    const hasPaid = page.length >= trialCount && scanned.judged > trips;
    if (scanned.seek === undefined || hasPaid) {
      if (!hasJumped) count = Math.min(2 * count, pageCountMax);
      hasJumped = false;
    } else if (++jumps === trialJump) {
      [count, trialJump] = [trialCount, trialFactor * trialJump];
    } else {
      [count, hasJumped] = [1, true];
    }
  }
}

/** What a page has cost, its own trip included. */
function tripsFor(page: readonly KvEntry[]): number {
  const sizeBytes = page.reduce((sum, [, value]) => sum + value.length, 0);
  return 1 + page.length / tripRows + sizeBytes / tripBytes;
}

/** "stop" when the visitor had enough. */
function scanPage(page: readonly KvEntry[], scan: MatchScan): Scanned | "stop" {
  const { prefix, visit } = scan;
  let seek: Buffer | undefined;
  let [judged, matched] = [0, 0];
  for (const [keyBytes, value] of page) {
    if (seek !== undefined && keyBytes.compare(seek) < 0) continue;
    const key = decodeMapKey(keyBytes);
    const levels = key.slice(prefix.length + 1).split("/");
    const verdict = judge(levels, scan);
    if (verdict.matched && !visit(key, value)) return "stop";
    seek = verdict.seek;
    judged++;
    if (verdict.matched) matched++;
  }
  return { judged, matched, seek };
}

function judge(levels: readonly string[], { prefix, filterWords, choice }: MatchScan): Verdict {
  const wide = filterWords[filterWords.length - 1] === "#";
  const fixed = wide ? filterWords.length - 1 : filterWords.length;
  const first = filterWords[0];
  if ((first === "+" || first === "#") && levels[0]?.startsWith("$")) {
    return { matched: false, seek: childAt(prefix, [], afterDollar) };
  }
  const shared = Math.min(fixed, levels.length);
  for (let at = 0; at < shared; at++) {
    const word = filterWords[at] as string;
    const level = levels[at] as string;
    const isChoice = at === choice?.at;
    if (!isChoice && (word === "+" || word === level)) continue;
    const next = firstFrom(level, isChoice ? choice.words : [encodeMapKey(word)]);
    if (next === level) continue;
    const above = levels.slice(0, at);
    const seek =
      next === undefined ? afterSubtree(path(prefix, above)) : childAt(prefix, above, next);
    return { matched: false, seek };
  }
  if (levels.length < fixed) {
    const next = filterWords[levels.length] as string;
    const seek = next === "+" ? childrenOf(path(prefix, levels)) : childAt(prefix, levels, next);
    return { matched: false, seek };
  }
  if (wide) return { matched: true, seek: undefined };
  if (levels.length > fixed) {
    return { matched: false, seek: afterSubtree(path(prefix, levels.slice(0, fixed))) };
  }
  // Behind the last "+" all is said: no other key of this branch matches.
  const open = filterWords.lastIndexOf("+") + 1;
  if (open === fixed) return { matched: true, seek: undefined };
  return { matched: true, seek: afterSubtree(path(prefix, levels.slice(0, open))) };
}

/** The first of these words that is not before `level`. */
function firstFrom(level: string, words: readonly Buffer[]): string | undefined {
  const bytes = encodeMapKey(level);
  return words.find((word) => word.compare(bytes) >= 0)?.toString();
}

function path(prefix: string, levels: readonly string[]): string {
  return levels.length === 0 ? prefix : `${prefix}/${levels.join("/")}`;
}

function childAt(prefix: string, above: readonly string[], word: string): Buffer {
  return encodeMapKey(`${path(prefix, above)}/${word}`);
}
