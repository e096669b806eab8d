// Rules as the broker asks them: the sets in force (a file, the store), what came with a login and
// what a service has told.
// A set is swapped as a whole; the next question, of whomever, is answered by the new one.
// What patterns come to for a client is kept while they stay the same: one broadcast would else make
// that anew for all its subscribers.

import type { AccessAction, AccessPort, Client } from "../access.ts";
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
  #clients = new WeakMap<Client, Known>();
  #version = 0;

  constructor(settings: RuleAccessSettings) {
    this.#settings = settings;
  }

  get mayBeStale(): boolean {
    return this.#settings.lease?.isValid === false;
  }

  /** `source` names what is replaced, such as `rule_file`. */
  setRules(source: string, rules: RuleSet): void {
    const before = this.#sets.get(source)?.patterns ?? [];
    this.#sets.set(source, rules);
    this.#version++;
    if (!areAlike(before, rules.patterns)) this.#clients = new WeakMap();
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
    const own = known?.own ?? this.#resolve(client);
    const lists = [own];
    for (const set of this.#sets.values()) {
      lists.push(set.everyone);
      lists.push((user === undefined ? set.anonymous : set.users.get(user)) ?? []);
      lists.push(set.clients.get(clientId) ?? []);
    }
    const rules = new ClientRules(lists);
    this.#clients.set(client, { own, rules, version: this.#version });
    return rules;
  }

  #resolve(client: Client): readonly Rule[] {
    const { grants = [], served = [] } = client;
    const patterns = [...this.#sets.values()].map((set) => set.patterns);
    const all = [this.#settings.hasLoginRights ? grants : [], served, ...patterns].flat();
    return all.map((grant) => resolveGrant(grant, client)).filter((rule) => rule !== undefined);
  }
}

function areAlike(some: readonly Grant[], others: readonly Grant[]): boolean {
  const isAlike = ({ effect, access, filter }: Grant, at: number): boolean =>
    others[at]?.effect === effect && others[at].access === access && others[at].filter === filter;
  return some.length === others.length && some.every(isAlike);
}
