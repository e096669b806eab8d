// The rule file. Its words are those of Mosquitto's ACL file, which can be used as it is:
//
//   topic read news/#                 before any heading: for clients without a user
//   user alice                        heading: what follows is for this user
//   topic readwrite home/alice/#
//   topic deny home/alice/secret
//   pattern write devices/%c/#        for everybody, whatever the heading
//
// Besides: the headings `client ID`, `anonymous` and `everyone`. read, write, readwrite (when
// nothing is said, and the filter has no space) and deny. A line that cannot be read refuses the
// whole file.

import { splitTopic } from "../../topic/index.ts";
import { brokerErrors } from "../errors.ts";
import { atOnce, eachLine, type Slices } from "../slices.ts";
import { hasPlaceholder, Patterns } from "./patterns.ts";
import { type Grant, grantsMax, type Rule, resolveGrant, ruleFilterFault } from "./rules.ts";

/** Rules by whom they concern. */
export type RuleSet = {
  readonly everyone: readonly Rule[];
  readonly anonymous: readonly Rule[];
  readonly users: ReadonlyMap<string, readonly Rule[]>;
  readonly clients: ReadonlyMap<string, readonly Rule[]>;
  readonly patterns: Patterns;
  /** Those of them that deny. */
  readonly denials: readonly Grant[];
};

export const noRules: RuleSet = {
  everyone: [],
  anonymous: [],
  users: new Map(),
  clients: new Map(),
  patterns: new Patterns(),
  denials: [],
};

const fileBytesMax = 64 * 1024 * 1024;
const rulesMax = 100 * grantsMax;

/** Told of a line that can be read, but hardly says what was meant. By default that refuses all. */
type OnDoubt = (fault: Error) => void;

const refuse: OnDoubt = (fault) => {
  throw fault;
};

/** @throws BROKER_RULES_INVALID with the number of the first line that is wrong. */
export function parseRuleFile(text: string, onDoubt = refuse): RuleSet {
  return atOnce(ruleFileSlices(text, onDoubt));
}

/** `parseRuleFile` a slice at a time. */
export function* ruleFileSlices(text: string, onDoubt = refuse): Slices<RuleSet> {
  if (text.length > fileBytesMax) throw invalid(0, "it is larger than 64 MiB");
  const reader = new RuleReader();
  yield* eachLine(text, (raw, number) => {
    const line = raw.trim();
    if (line === "" || line.startsWith("#")) return;
    const doubt = doubtOf(line);
    if (doubt !== undefined) onDoubt(invalid(number, doubt));
    reader.read(line, number);
  });
  return reader.set();
}

function doubtOf(line: string): string | undefined {
  // What stands for bytes that could not be decoded: such a denial would match nothing.
  if (line.includes("\uFFFD")) return "it is not UTF-8";
  // `topic Deny a/#` would allow the filter "Deny a/#".
  const [, word] = /^(?:topic|pattern)\s+(\S+)\s/.exec(line) ?? [];
  if (word === undefined || Object.hasOwn(accesses, word)) return undefined;
  return `expected read, write, readwrite or deny, not ${JSON.stringify(word)}`;
}

class RuleReader {
  readonly #everyone: Rule[] = [];
  readonly #anonymous: Rule[] = [];
  readonly #users = new Map<string, Rule[]>();
  readonly #clients = new Map<string, Rule[]>();
  readonly #patterns = new Patterns();
  readonly #denials: Grant[] = [];
  #section: Rule[] = this.#anonymous;
  #count = 0;

  read(line: string, number: number): void {
    const [word = ""] = line.split(/\s/, 1);
    const rest = line.slice(word.length).trim();
    switch (word) {
      case "user":
      case "client":
        if (rest === "") throw invalid(number, `expected a name behind "${word}"`);
        this.#section = listOf(word === "user" ? this.#users : this.#clients, rest);
        return;
      case "everyone":
      case "anonymous":
        if (rest !== "") throw invalid(number, `nothing may follow "${word}"`);
        this.#section = word === "everyone" ? this.#everyone : this.#anonymous;
        return;
      case "topic":
      case "pattern":
        this.#readRule(word, rest, number);
        return;
      default:
        throw invalid(number, "expected topic, pattern, user, client, everyone or anonymous");
    }
  }

  #readRule(word: "topic" | "pattern", rest: string, number: number): void {
    const grant = grantOf(rest, number);
    this.#count++;
    if (this.#count > rulesMax) throw invalid(number, `more than ${rulesMax} rules`);
    if (word === "pattern" && hasPlaceholder(grant.filter)) {
      const { effect, access, filter } = grant;
      this.#patterns.add({ effect, access, words: splitTopic(filter) });
      if (effect === "deny") this.#denials.push(grant);
      return;
    }
    // Without placeholders it is the same for all; in `topic` lines "%c" is a text like any other.
    const rule = resolveLiteral(grant);
    (word === "pattern" ? this.#everyone : this.#section).push(rule);
  }

  set(): RuleSet {
    return {
      everyone: this.#everyone,
      anonymous: this.#anonymous,
      users: this.#users,
      clients: this.#clients,
      patterns: this.#patterns,
      denials: this.#denials,
    };
  }
}

const accesses: Readonly<Record<string, Omit<Grant, "filter">>> = {
  read: { effect: "allow", access: "read" },
  write: { effect: "allow", access: "write" },
  readwrite: { effect: "allow", access: "both" },
  deny: { effect: "deny", access: "both" },
};

function grantOf(rest: string, number: number): Grant {
  const [word = ""] = rest.split(/\s/, 1);
  const access = Object.hasOwn(accesses, word) ? accesses[word] : undefined;
  const filter = access === undefined ? rest : rest.slice(word.length).trim();
  const fault = filter === "" ? "a topic filter is missing" : ruleFilterFault(filter);
  if (fault !== undefined) throw invalid(number, `${JSON.stringify(filter)}: ${fault}`);
  return { ...(access ?? { effect: "allow", access: "both" }), filter };
}

function resolveLiteral(grant: Grant): Rule {
  // Substituting "%c" for itself leaves the text as it stands.
  const rule = resolveGrant(grant, { c: "%c", u: "%u" });
  return rule as Rule;
}

function listOf(map: Map<string, Rule[]>, name: string): Rule[] {
  const known = map.get(name);
  if (known !== undefined) return known;
  const list: Rule[] = [];
  map.set(name, list);
  return list;
}

function invalid(line: number, reason: string): Error {
  const at = line === 0 ? "" : `line ${line}: `;
  return brokerErrors.rulesInvalid({ what: "rule file", line, reason: `${at}${reason}` });
}
