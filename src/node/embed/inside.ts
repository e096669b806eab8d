// What the program that a node runs in can do with it, without a network: publish, subscribe, read
// the past, keep values of its own in transactions.
//
// It is trusted: rules of access do not hold for it, but topics of the broker itself stay closed.

import type { Clock } from "../../base/index.ts";
import type { Broker, ProgramPublisher } from "../../broker/index.ts";
import { escapeLevel, type MapEntry, type MapTransaction, type Store } from "../../store/index.ts";
import {
  parseSubscriptionFilter,
  parseTopicFilter,
  parseTopicName,
  topicLimitsHighest,
} from "../../topic/index.ts";
import { nodeErrors } from "../errors.ts";
import { amountRule, checkArgument, checkOptions, rules } from "./arguments.ts";
import { Calls, rejecting } from "./calls.ts";
import { type HistoryOptions, historyRules, type InsideHistory, readHistory } from "./history.ts";
import {
  checkPublishOptions,
  frameOf,
  type InsideMessage,
  messageOf,
  type PublishOptions,
  payloadRule,
} from "./message.ts";
import {
  type InsideSubscription,
  insidePrefix,
  openSubscription,
  type SubscribeOptions,
  subscribeRules,
} from "./subscription.ts";

/**
 * Each call throws NODE_ARGUMENT_INVALID for a slip of the hand, NODE_CLOSED and NODE_CRASHED;
 * `subscribe`, `retained` and `transact` also NODE_CALLS_TOO_MANY, where 50,000 of them have not ended.
 */
export interface Inside {
  /**
   * Resolves when the message is durable, as far as anybody durable wants it, and was handed to who
   * is connected. Calls keep their order as the messages of a client do, and wait for room as those.
   * @throws TOPIC_NAME_INVALID, STORE_* where it was not stored within `mqtt.publishWait`,
   * BROKER_PUBLISHES_TOO_MANY where earlier calls hold `mqtt.inboundTotalBytesMax`.
   */
  publish(topic: string, payload: string | Uint8Array, options?: PublishOptions): Promise<void>;
  /**
   * Messages of these filters, as a loop: `for await (const message of await node.subscribe("a/#"))`.
   * @throws TOPIC_FILTER_INVALID, NODE_SUBSCRIBE_REFUSED.
   */
  subscribe(
    filters: string | readonly string[],
    options?: SubscribeOptions,
  ): Promise<InsideSubscription>;
  /**
   * Stored messages that match, oldest first. Only what somebody durable wanted was stored.
   * @throws TOPIC_FILTER_INVALID; on a cluster an error of kind `retry` where it cannot catch up.
   */
  history(filter: string, options?: HistoryOptions): InsideHistory;
  /**
   * The retained message of a topic.
   * @throws on a cluster an error of kind `retry` where it cannot catch up.
   */
  retained(topic: string): Promise<InsideMessage | undefined>;
  /**
   * Reads and writes of values of the program, all or nothing, durable when it resolves. Keys of one
   * `owner` are together in a shard and apart from those of others; `body` runs again on a conflict.
   * After NODE_CRASHED it may have happened or not.
   * @throws STORE_TX_CONFLICT, STORE_PRECONDITION_FAILED.
   */
  transact<T>(owner: string, body: (tx: MapTransaction) => Promise<T>): Promise<T>;
}

export type InsideParts = {
  readonly store: Store;
  readonly clock: Clock;
  readonly broker: Pick<Broker, "sessions" | "createPublisher">;
  /** Of a member of a cluster, where a client id is one at all nodes. */
  readonly node?: number | undefined;
  /** Calls of `subscribe`, `retained` and `transact` that have not ended; further ones are refused. */
  readonly callsMax?: number;
};

/** Each holds 5 to 9 KB: together about as much as the publishes that may wait. */
const callsMaxDefault = 50_000;

export class InsideFace implements Inside {
  readonly #parts: InsideParts;
  readonly #subscriptions = new Set<InsideSubscription>();
  readonly #calls = new Calls();
  /** Readers of the past: a store that closes leaves them alone. */
  readonly #histories = new Calls();
  #publisher: ProgramPublisher | undefined;
  #subscriptionCount = 0;
  /** Why nothing is taken any more. */
  #gone: Error | undefined;
  /** One for all: who is refused makes many calls, and may keep each answer. */
  #tooMany: Error | undefined;

  constructor(parts: InsideParts) {
    this.#parts = parts;
  }

  publish(topic: string, payload: string | Uint8Array, options: PublishOptions = {}) {
    return rejecting(() => {
      this.#checkOpen();
      checkArgument("the topic of publish", topic, rules.text);
      checkArgument("the payload of publish", payload, payloadRule);
      checkPublishOptions(options);
      parseTopicName(topic, topicLimitsHighest);
      this.#publisher ??= this.#parts.broker.createPublisher();
      return this.#publisher.publish(frameOf(topic, payload, options));
    });
  }

  async subscribe(
    filters: string | readonly string[],
    options: SubscribeOptions = {},
  ): Promise<InsideSubscription> {
    this.#checkRoom();
    const wanted = typeof filters === "string" ? [filters] : filters;
    checkArgument("the filters of subscribe", wanted, filtersRule);
    checkOptions<SubscribeOptions>("subscribe", options, subscribeRules);
    for (const filter of wanted) parseSubscriptionFilter(filter, topicLimitsHighest);
    const { name } = options;
    const { broker, clock, node } = this.#parts;
    const place = node === undefined ? "" : `at ${node}/`;
    const id = name === undefined ? `${place}${++this.#subscriptionCount}` : `by name/${name}`;
    const onOpen = (opened: InsideSubscription): void => {
      this.#checkOpen();
      this.#subscriptions.add(opened);
    };
    const onClose = (closed: InsideSubscription): boolean => this.#subscriptions.delete(closed);
    // A copy: it is read when the session is there, and the caller has gone on.
    const request = {
      clientId: insidePrefix + id,
      filters: [...wanted],
      options,
      onOpen,
      onClose,
    };
    return await this.#calls.track(openSubscription(broker.sessions, clock, request));
  }

  history(filter: string, options: HistoryOptions = {}): InsideHistory {
    const lost = (count: number): void => {
      history.lostCount += count;
    };
    const history = Object.assign(this.#history(filter, options, lost), { lostCount: 0 });
    return history;
  }

  async *#history(
    filter: string,
    options: HistoryOptions,
    lost: (count: number) => void,
  ): AsyncGenerator<InsideMessage, void, void> {
    this.#checkOpen();
    checkArgument("the filter of history", filter, rules.text);
    checkOptions<HistoryOptions>("history", options, historyRules);
    parseTopicFilter(filter, topicLimitsHighest);
    yield* readHistory({ ...this.#parts, calls: this.#histories, lost }, filter, options);
  }

  async retained(topic: string): Promise<InsideMessage | undefined> {
    this.#checkRoom();
    checkArgument("the topic of retained", topic, rules.text);
    const { store, broker } = this.#parts;
    const read = () => broker.sessions.retained.get(topic);
    // What another node has acked was retained before too.
    const found = await this.#calls.track(store.state(topic).barrier()?.then(read) ?? read());
    return found === undefined ? undefined : messageOf(found);
  }

  async transact<T>(owner: string, body: (tx: MapTransaction) => Promise<T>): Promise<T> {
    this.#checkRoom();
    checkArgument("the owner of transact", owner, rules.name);
    checkArgument("the body of transact", body, rules.call);
    const prefix = `app/${escapeLevel(owner)}/`;
    const shard = this.#parts.store.state(prefix);
    const { value } = await this.#calls.track(shard.transact((tx) => runBody(body, prefix, tx)));
    return value;
  }

  /** Ends the subscriptions; names keep their places. What is under way may end. */
  async close(): Promise<void> {
    this.#gone ??= nodeErrors.closed();
    this.#histories.abandon(nodeErrors.closed());
    await Promise.allSettled([...this.#subscriptions].map((each) => each.close()));
    await this.#publisher?.close(nodeErrors.closed());
  }

  /** The node has died: calls and loops end with its error, and nothing is written. */
  abandon(error: Error): void {
    this.#gone ??= error;
    this.#calls.abandon(error);
    this.#publisher?.abandon(error);
    this.#histories.abandon(error);
    for (const subscription of this.#subscriptions) subscription.abandon(error);
  }

  #checkOpen(): void {
    if (this.#gone !== undefined) throw this.#gone;
  }

  #checkRoom(): void {
    this.#checkOpen();
    const countMax = this.#parts.callsMax ?? callsMaxDefault;
    if (this.#calls.size < countMax) return;
    this.#tooMany ??= nodeErrors.callsTooMany({ countMax });
    throw this.#tooMany;
  }
}

const filtersRule = {
  expected: "a filter, or a list of at least one",
  holds: (value: unknown) =>
    Array.isArray(value) && value.length > 0 && value.every((filter) => rules.text.holds(filter)),
};

const keyBytesMax = 1024;

const keyRule = {
  expected: `a text of 1 to ${keyBytesMax} bytes of UTF-8 without U+0000`,
  holds: (key: unknown) =>
    typeof key === "string" && key !== "" && isKey(key) && Buffer.byteLength(key) <= keyBytesMax,
};

/** Beginnings of keys: that of all is empty. */
const prefixRule = {
  expected: keyRule.expected.replace("1 to", "up to"),
  holds: (start: unknown) => start === "" || keyRule.holds(start),
};

const valueRule = {
  expected: "bytes",
  holds: (value: unknown) => value instanceof Uint8Array,
};

function isKey(text: string): boolean {
  return !text.includes("\0") && !/\p{Surrogate}/u.test(text);
}

/** What a body has begun and not waited for would write into nothing: it is told. */
async function runBody<T>(
  body: (tx: MapTransaction) => Promise<T>,
  prefix: string,
  tx: MapTransaction,
): Promise<T> {
  let hasEnded = false;
  const open = (): MapTransaction => {
    if (!hasEnded) return tx;
    const reason = "the body of its transaction has ended; wait there for all that uses it";
    throw nodeErrors.argumentInvalid({ what: "tx", reason });
  };
  try {
    return await body(under(prefix, open));
  } finally {
    hasEnded = true;
  }
}

/** The program's keys, as it calls them, and copies of values: the store's are those of its cache. */
function under(prefix: string, open: () => MapTransaction): MapTransaction {
  const own = (entry: MapEntry): MapEntry => ({
    ...entry,
    key: entry.key.slice(prefix.length),
    value: Buffer.from(entry.value),
  });
  const full = (call: string, key: string): string => {
    checkArgument(`the key of tx.${call}`, key, keyRule);
    return prefix + key;
  };
  return {
    get: async (key) => {
      const entry = await open().get(full("get", key));
      return entry === undefined ? undefined : own(entry);
    },
    list: async (start, countMax) => {
      checkArgument("the prefix of tx.list", start, prefixRule);
      checkArgument("the count of tx.list", countMax, amountRule);
      return (await open().list(prefix + start, countMax)).map(own);
    },
    put: (key, value) => {
      checkArgument("the value of tx.put", value, valueRule);
      open().put(full("put", key), value);
    },
    delete: (key) => open().delete(full("delete", key)),
    deletePrefix: async (start) => {
      checkArgument("the prefix of tx.deletePrefix", start, prefixRule);
      return open().deletePrefix(prefix + start);
    },
    assertPresent: (key) => open().assertPresent(full("assertPresent", key)),
    assertAbsent: (key) => open().assertAbsent(full("assertAbsent", key)),
  };
}
