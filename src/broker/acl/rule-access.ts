// Rules as the broker asks them: the sets in force (a file, the store), what came with a login and
// what a service has told.
// A set is swapped as a whole; the next question, of whomever, is answered by the new one.

import { isDollarTopic, splitTopic } from "../../topic/index.ts";
import type { AccessAction, AccessPort, Client } from "../access.ts";
import { hasPlaceholder, Patterns, spanningValues, usableValues, type Values } from "./patterns.ts";
import type { RuleSet } from "./rule-file.ts";
import { ClientRules, type Grant, type Rule, resolveGrant } from "./rules.ts";

export type RuleAccessSettings = {
  /**
   * Rights that come with a login count. Those of a client that is gone are not known when its will is
   * published: it was checked when it was given, and only a rule that denies it stops it then.
   */
  readonly hasLoginRights: boolean;
  /** Where other nodes change rules too: while it is valid, all their changes are known here. */
  readonly lease?: { readonly isValid: boolean } | undefined;
};

/** `rules` are of one version of the sets. */
type Known = {
  readonly own: readonly Rule[];
  readonly rules: ClientRules;
  readonly version: number;
};

export class RuleAccess implements AccessPort {
  readonly #settings: RuleAccessSettings;
  readonly #sets = new Map<string, RuleSet>();
  readonly #clients = new WeakMap<Client, Known>();
  #patterns: readonly Patterns[] = [];
  #version = 0;

  constructor(settings: RuleAccessSettings) {
    this.#settings = settings;
  }

  get mayBeStale(): boolean {
    return this.#settings.lease?.isValid === false;
  }

  /** `source` names what is replaced, such as `rule_file`. */
  setRules(source: string, rules: RuleSet): void {
    this.#sets.set(source, rules);
    this.#patterns = [...this.#sets.values()]
      .map((set) => set.patterns)
      .filter(({ isEmpty }) => !isEmpty);
    this.#version++;
  }

  authorize(action: AccessAction, client: Client, topic: string): boolean {
    return this.#rulesOf(client).may(action, topic);
  }

  authorizeWill(client: Client, topic: string): boolean {
    const rules = this.#rulesOf(client);
    if (this.#settings.hasLoginRights) return !rules.isDenied("publish", topic);
    return rules.may("publish", topic);
  }

  #rulesOf(client: Client): ClientRules {
    const known = this.#clients.get(client);
    if (known?.version === this.#version) return known.rules;
    const { clientId, user } = client;
    const values = usableValues(client);
    const own = known?.own ?? resolve(this.#grantsOf(client), values);
    const lists = [own, this.#spanningDenials(client)];
    for (const set of this.#sets.values()) {
      lists.push(set.everyone);
      lists.push((user === undefined ? set.anonymous : set.users.get(user)) ?? []);
      lists.push(set.clients.get(clientId) ?? []);
    }
    const rules = new ClientRules(values, lists, this.#patternsOf(client, values));
    this.#clients.set(client, { own, rules, version: this.#version });
    return rules;
  }

  #grantsOf({ grants = [], served = [] }: Client): readonly Grant[] {
    return this.#settings.hasLoginRights ? [...grants, ...served] : served;
  }

  /** With those of its own denials that cannot be written out: see `fillIn`. */
  #patternsOf(client: Client, values: Values): readonly Patterns[] {
    if (values.c !== undefined && values.u !== undefined) return this.#patterns;
    let own: Patterns | undefined;
    for (const { effect, access, filter } of this.#grantsOf(client)) {
      if (effect === "allow" || !isDollarTopic(filter)) continue;
      const words = splitTopic(filter);
      if (!hasPlaceholder(words[0] as string)) continue;
      own ??= new Patterns();
      own.add({ effect, access, words });
    }
    return own === undefined ? this.#patterns : [...this.#patterns, own];
  }

  #spanningDenials(client: Client): readonly Rule[] {
    const values = spanningValues(client);
    if (values === undefined) return [];
    const own = this.#grantsOf(client).filter(({ effect }) => effect === "deny");
    return resolve([...own, ...[...this.#sets.values()].flatMap((set) => set.denials)], values);
  }
}

function resolve(grants: readonly Grant[], values: Values): readonly Rule[] {
  return grants.map((grant) => resolveGrant(grant, values)).filter((rule) => rule !== undefined);
}
