// Rules about topics, and what they come to for one client.
//
// A deny that matches beats every allow; what no rule allows is denied. A subscription needs one rule
// that covers all of its filter; denials of a part of it are kept at delivery.

import {
  covers,
  parseTopicFilter,
  splitTopic,
  type TopicFilter,
  topicFilterFault,
  topicLimitsWidest,
} from "../../topic/index.ts";
import { brokerErrors } from "../errors.ts";
import { fillIn, hasPlaceholder, type Patterns, placeholder, type Values } from "./patterns.ts";
import { RuleIndex, sayings } from "./rule-index.ts";

/** `topic` is a filter for `subscribe`. */
export type AccessAction = "publish" | "subscribe" | "receive";

export type Grant = {
  readonly effect: "allow" | "deny";
  /** `read` is subscribing and receiving, `write` publishing, wills included. */
  readonly access: "read" | "write" | "both";
  /** A topic filter, with placeholders where they are allowed. */
  readonly filter: string;
};

/** A grant that is ready to be asked. */
export type Rule = Omit<Grant, "filter"> & { readonly filter: TopicFilter };

export const grantsMax = 10_000;
/** Each becomes up to a kilobyte that the client chooses: 1 MiB of them would be half a gigabyte. */
const placeholdersMax = 2 * grantsMax;

/** Why `filter` cannot stand in a rule. */
export function ruleFilterFault(filter: string): string | undefined {
  if (filter.startsWith("$share/")) return "rules hold for the filter inside $share";
  return topicFilterFault(filter.replace(placeholder, "x"))?.replaceAll("_", " ");
}

/**
 * Rights as other systems tell them: `{"publish": [filters], "subscribe": [...], "deny": [...]}`.
 * @throws BROKER_RULES_INVALID for anything else.
 */
export function parseGrants(value: unknown): readonly Grant[] {
  if (value === undefined || value === null) return [];
  if (typeof value !== "object" || Array.isArray(value)) throw invalidRights("no object");
  const grants: Grant[] = [];
  for (const [key, filters] of Object.entries(value)) {
    // Of its own: every object has a "constructor", and a grant without an effect would allow.
    const shape = Object.hasOwn(shapes, key) ? shapes[key] : undefined;
    if (shape === undefined) throw invalidRights(`unknown key ${JSON.stringify(key.slice(0, 40))}`);
    if (!Array.isArray(filters)) throw invalidRights(`${key} is no list of filters`);
    for (const filter of filters) {
      if (typeof filter !== "string" || ruleFilterFault(filter) !== undefined) {
        throw invalidRights(`${key} holds what is no topic filter`);
      }
      grants.push({ ...shape, filter });
    }
  }
  if (grants.length > grantsMax) throw invalidRights(`more than ${grantsMax} filters`);
  const placeholders = grants.flatMap(({ filter }) => filter.match(placeholder) ?? []);
  if (placeholders.length > placeholdersMax) {
    throw invalidRights(`more than ${placeholdersMax} placeholders`);
  }
  return grants;
}

const shapes: Readonly<Record<string, Omit<Grant, "filter">>> = {
  publish: { effect: "allow", access: "write" },
  subscribe: { effect: "allow", access: "read" },
  deny: { effect: "deny", access: "both" },
};

function invalidRights(reason: string): Error {
  return brokerErrors.rulesInvalid({ what: "rights", line: 0, reason });
}

/** The rule as it holds for a client; undefined: it does not concern this one. */
export function resolveGrant({ effect, access, filter }: Grant, values: Values): Rule | undefined {
  const text = hasPlaceholder(filter)
    ? fillIn({ effect, access, words: splitTopic(filter) }, values)?.words.join("/")
    : filter;
  // A name that spans levels makes a denial as deep as its client likes.
  if (text === undefined || topicFilterFault(text, topicLimitsWidest)) return undefined;
  return { effect, access, filter: parseTopicFilter(text, topicLimitsWidest) };
}

/** Longer topics are asked about each time: clients choose them, and would choose our memory. */
const rememberedLengthMax = 256;

/** Of each list that a message was judged by; it goes with the list. */
const indexes = new WeakMap<readonly Rule[], RuleIndex>();

/** All rules that concern one client. */
export class ClientRules {
  readonly #lists: ReadonlyArray<readonly Rule[]>;
  readonly #patterns: readonly Patterns[];
  readonly #values: Values;
  /** From its first message on. */
  #indexes: readonly RuleIndex[] | undefined;
  #lastTopic: string | undefined;
  #lastSaid = 0;

  /** Lists and patterns may be shared by many clients. REQUIRES: nobody changes them. */
  constructor(
    values: Values,
    lists: ReadonlyArray<readonly Rule[]>,
    patterns: readonly Patterns[],
  ) {
    this.#values = values;
    this.#patterns = patterns;
    this.#lists = lists.filter((list) => list.length > 0);
  }

  may(action: AccessAction, topic: string): boolean {
    const { allow, deny } = wayOf(action);
    const said = this.#said(action, topic);
    return (said & deny) === 0 && (said & allow) !== 0;
  }

  /** Whether a rule says no, which is more than that none says yes. */
  isDenied(action: AccessAction, topic: string): boolean {
    return (this.#said(action, topic) & wayOf(action).deny) !== 0;
  }

  #said(action: AccessAction, topic: string): number {
    return action === "subscribe" ? this.#saidOfFilter(topic) : this.#saidOfTopic(topic);
  }

  #saidOfTopic(topic: string): number {
    if (topic === this.#lastTopic) return this.#lastSaid;
    this.#indexes ??= this.#lists.map(indexOf);
    let said = 0;
    for (const index of this.#indexes) said |= index.saidOf(topic);
    for (const patterns of this.#patterns) said |= patterns.saidOfTopic(this.#values, topic);
    this.#lastTopic = topic.length <= rememberedLengthMax ? topic : undefined;
    this.#lastSaid = said;
    return said;
  }

  #saidOfFilter(text: string): number {
    const inner = parseTopicFilter(text, topicLimitsWidest);
    let said = 0;
    for (const list of this.#lists) {
      for (const { effect, access, filter } of list) {
        if (covers(filter, inner)) said |= sayings[effect][access];
      }
    }
    for (const patterns of this.#patterns) said |= patterns.saidOfFilter(this.#values, inner);
    return said;
  }
}

const reading = { allow: sayings.allow.read, deny: sayings.deny.read };
const writing = { allow: sayings.allow.write, deny: sayings.deny.write };

function wayOf(action: AccessAction): { readonly allow: number; readonly deny: number } {
  return action === "publish" ? writing : reading;
}

function indexOf(list: readonly Rule[]): RuleIndex {
  const index = indexes.get(list) ?? new RuleIndex(list);
  indexes.set(list, index);
  return index;
}
