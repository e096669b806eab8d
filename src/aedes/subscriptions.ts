// Subscriptions of clients that may be away: in memory for matching, in the store for good.
//
// Invariants: memory follows the store, in the order of writes; a subscription at QoS 0 is kept for
// its client but matches nothing, since nothing is queued for it. A client has none from the call of
// `removeAll`: Aedes 2 ends a session without waiting, and empties its queue at the same moment.

import { isCodedError, type Logger } from "../base/index.ts";
import { countedBytes, type MapWrite, mapKeyError } from "../store/index.ts";
import {
  FilterTrie,
  parseTopicFilter,
  type TopicFilter,
  topicLimitsWidest,
} from "../topic/index.ts";
import { TasksUnderWay } from "./lock.ts";
import { decodeValue, encodeValue } from "./records.ts";
import type { AedesState } from "./state.ts";
import type { AedesMatch, AedesSubscription } from "./types.ts";

type Held = {
  readonly subscription: AedesSubscription;
  /** In the trie; undefined at QoS 0. */
  readonly match: { readonly filter: TopicFilter; readonly value: AedesMatch } | undefined;
};

/** Of one write, as the store counts: a client chooses how many and how long its keys are. */
const writeBytesMax = 256 * 1024;

export class SubscriptionTable {
  readonly #state: AedesState;
  readonly #logger: Logger;
  readonly #byClient = new Map<string, Map<string, Held>>();
  /** By client: filters of the calls of `add` that are under way. */
  readonly #adding = new Map<string, Set<readonly string[]>>();
  /** Calls of `removeAll`, by client. */
  readonly #ending = new TasksUnderWay();
  readonly #trie = new FilterTrie<AedesMatch>();

  constructor(state: AedesState, logger: Logger) {
    this.#state = state;
    this.#logger = logger;
  }

  /** A record that cannot be read is passed over and told. */
  async load(): Promise<void> {
    for await (const { key, value } of this.#state.entries(this.#state.keys.subscriptions)) {
      try {
        const { clientId, ...subscription } = decodeValue<AedesSubscription & Owner>(key, value);
        this.#set(clientId, subscription);
      } catch (error) {
        if (!isCodedError(error) || error.kind !== "corrupt") throw error;
        this.#logger.error("aedes.record_skipped", { key, error });
      }
    }
  }

  /** @throws TOPIC_FILTER_INVALID, STORE_KEY_INVALID before anything is written. */
  async add(clientId: string, subscriptions: readonly AedesSubscription[]): Promise<void> {
    // Of several for one filter the last one counts.
    const wanted = new Map(subscriptions.map((each) => [each.topic, recordOf(each)]));
    for (const filter of wanted.keys()) parseTopicFilter(filter, topicLimitsWidest);
    const writes = [...wanted].map(([filter, record]) => ({
      key: this.#state.keys.subscription(clientId, filter),
      value: encodeValue({ clientId, ...record }),
    }));
    for (const { key } of writes) {
      const error = mapKeyError(key);
      if (error !== undefined) throw error;
    }
    const filters = [...wanted.keys()];
    const adding = this.#adding.get(clientId) ?? new Set();
    this.#adding.set(clientId, adding.add(filters));
    try {
      await this.#write(writes);
    } finally {
      adding.delete(filters);
      if (adding.size === 0) this.#adding.delete(clientId);
    }
    for (const record of wanted.values()) this.#set(clientId, record);
  }

  async remove(clientId: string, filters: readonly string[]): Promise<void> {
    const known = this.#filtersOf(clientId);
    const gone = [...new Set(filters)].filter((filter) => known.has(filter));
    await this.#write(
      gone.map((filter) => ({
        key: this.#state.keys.subscription(clientId, filter),
        value: undefined,
      })),
    );
    for (const filter of gone) this.#delete(clientId, filter);
  }

  removeAll(clientId: string): Promise<void> {
    const removed = this.remove(clientId, [...this.#filtersOf(clientId)]);
    this.#ending.add(clientId, removed);
    return removed;
  }

  /** With those that are being written: Aedes handles the packets of a client side by side. */
  #filtersOf(clientId: string): Set<string> {
    const adding = [...(this.#adding.get(clientId) ?? [])].flat();
    return new Set([...(this.#byClient.get(clientId)?.keys() ?? []), ...adding]);
  }

  ofClient(clientId: string): AedesSubscription[] {
    if (this.#ending.has(clientId)) return [];
    const held = this.#byClient.get(clientId)?.values() ?? [];
    return [...held].map(({ subscription }) => ({ ...subscription }));
  }

  matching(topic: string): AedesMatch[] {
    const found: AedesMatch[] = [];
    this.#trie.match(topic, (match) => {
      if (!this.#ending.has(match.clientId)) found.push({ ...match });
    });
    return found;
  }

  /** Clients that subscribed exactly this filter. */
  clientsOf(filter: string): string[] {
    const clients: string[] = [];
    for (const [clientId, held] of this.#byClient) if (held.has(filter)) clients.push(clientId);
    return clients;
  }

  /** Subscriptions above QoS 0, and clients with any. */
  counts(): { readonly subsCount: number; readonly clientsCount: number } {
    return { subsCount: this.#trie.valueCount, clientsCount: this.#byClient.size };
  }

  async #write(writes: readonly MapWrite[]): Promise<void> {
    await Promise.all(partsOf(writes).map((part) => this.#state.write(part)));
  }

  #set(clientId: string, subscription: AedesSubscription): void {
    const { topic, qos, rh, rap, nl } = subscription;
    let held = this.#byClient.get(clientId);
    if (held === undefined) {
      held = new Map();
      this.#byClient.set(clientId, held);
    }
    const before = held.get(topic)?.match;
    if (before !== undefined) this.#trie.remove(before.filter, before.value);
    const value = { clientId, topic, qos, rh, rap, nl };
    const match =
      qos > 0 ? { filter: parseTopicFilter(topic, topicLimitsWidest), value } : undefined;
    if (match !== undefined) this.#trie.add(match.filter, match.value);
    held.set(topic, { subscription, match });
  }

  #delete(clientId: string, filter: string): void {
    const held = this.#byClient.get(clientId);
    const match = held?.get(filter)?.match;
    if (match !== undefined) this.#trie.remove(match.filter, match.value);
    held?.delete(filter);
    if (held?.size === 0) this.#byClient.delete(clientId);
  }
}

type Owner = { readonly clientId: string };

function partsOf(writes: readonly MapWrite[]): MapWrite[][] {
  const parts: MapWrite[][] = [];
  let sizeBytes = 0;
  for (const write of writes) {
    const last = parts.at(-1);
    sizeBytes += countedBytes(write);
    if (last !== undefined && sizeBytes <= writeBytesMax) {
      last.push(write);
    } else {
      parts.push([write]);
      sizeBytes = countedBytes(write);
    }
  }
  return parts;
}

function recordOf(subscription: AedesSubscription): AedesSubscription {
  const { topic, qos, rh, rap, nl, subscriptionIdentifier } = subscription;
  const identifier = subscriptionIdentifier === undefined ? {} : { subscriptionIdentifier };
  return { topic, qos, rh, rap, nl, ...identifier };
}
