// The broker's own topics: `$SYS/broker/...` in Mosquitto's names, and every counter under
// `$flagstone/counters/...`. They are worked out for those who subscribed, every `sysIntervalMs` and at
// SUBSCRIBE, and given to them directly: nothing is stored, no durable session has a backlog of them.
//
// At SUBSCRIBE the values come like retained messages, with RETAIN set and as Retain Handling says.
// That looks at no other client: a fleet may ask, each of them for itself.

import type { Cancel, Clock } from "../base/index.ts";
import type { LiveTarget, SubscribeResult, Subscription } from "../session/index.ts";
import type { Ttv } from "../store/index.ts";
import { filterTextMatches, splitTopic } from "../topic/index.ts";
import type { LiveTrie } from "./live-subscriptions.ts";
import { LoadAverages } from "./load-averages.ts";
import type { SysFacts } from "./sys-values.ts";
import { loadTopics, sysValues } from "./sys-values.ts";

export type SysValue = readonly [topic: string, value: string];

/** Given the values of this node, makes the look at those of all nodes, which never rejects. */
export type SysOfNodes = (
  own: () => Iterable<SysValue>,
) => (isWanted: (topic: string) => boolean) => Promise<readonly SysValue[]>;

export type SysParts = {
  readonly live: LiveTrie;
  readonly clock: Clock;
  readonly intervalMs: number;
  readonly facts: (durableConnected: number) => SysFacts;
  readonly ofNodes?: SysOfNodes | undefined;
  /** Counts each message that is sent. */
  readonly sent: () => void;
};

const minuteMs = 60_000;

export class SysTopics {
  readonly #parts: SysParts;
  readonly #loads = new LoadAverages();
  readonly #lookAtNodes: ReturnType<SysOfNodes> | undefined;
  #cancel: Cancel | undefined;
  #durableConnected = 0;

  constructor(parts: SysParts) {
    this.#parts = parts;
    this.#lookAtNodes = parts.ofNodes?.(() => this.#values());
  }

  start(): void {
    const { clock, intervalMs } = this.#parts;
    if (intervalMs === 0) return;
    this.#cancel = clock.schedule(intervalMs, () => {
      this.#publish();
      this.start();
    });
  }

  stop(): void {
    this.#cancel?.();
  }

  /** A connection of a durable session was accepted, or has ended. */
  countDurable(change: 1 | -1): void {
    this.#durableConnected += change;
  }

  /** The SUBACK of these is out: they get what holds now. */
  greet(target: LiveTarget | undefined, results: readonly SubscribeResult[]): void {
    if (this.#parts.intervalMs === 0 || target === undefined) return;
    const filters = new Set(
      results.filter(wantsValues).map(({ subscription }) => subscription.filter),
    );
    if (filters.size === 0) return;
    // Asked when the values are there: those of other nodes may come behind an UNSUBSCRIBE.
    const matching = (topic: string): Subscription[] => {
      const words = splitTopic(topic);
      return [...filters]
        .filter((filter) => filterTextMatches(filter, words))
        .flatMap((filter) => this.#parts.live.subscriptionOf(target, filter) ?? []);
    };
    this.#withValues(
      (topic) => matching(topic).length > 0,
      (topic, value) => {
        const fresh = matching(topic).map((one) => ({ ...one, retainAsPublished: true }));
        if (fresh.length > 0) this.#send(target, messageOf(topic, value, true), fresh);
      },
    );
  }

  #publish(): void {
    const { facts, intervalMs, live } = this.#parts;
    this.#loads.note(loadTopics(facts(this.#durableConnected)), intervalMs / minuteMs);
    this.#withValues(
      (topic) => live.match(topic).length > 0,
      (topic, value) => this.#tellAll(topic, value),
    );
  }

  /** Those of this node at once; on a cluster those of all nodes follow. */
  #withValues(isWanted: (topic: string) => boolean, use: (...value: SysValue) => void): void {
    const useAll = (values: Iterable<SysValue>): void => {
      for (const [topic, value] of values) use(topic, value);
    };
    useAll(this.#values());
    void this.#lookAtNodes?.(isWanted).then(useAll);
  }

  #tellAll(topic: string, value: string): void {
    const matches = this.#parts.live.match(topic);
    if (matches.length === 0) return;
    const message = messageOf(topic, value, false);
    for (const { target, subscriptions } of matches) this.#send(target, message, subscriptions);
  }

  *#values(): Iterable<SysValue> {
    yield* sysValues(this.#parts.facts(this.#durableConnected));
    yield* this.#loads.values();
  }

  #send(target: LiveTarget, message: Ttv, to: Parameters<LiveTarget["deliver"]>[1]): void {
    this.#parts.sent();
    target.deliver(message, to, false);
  }
}

function wantsValues({ subscription, isNew }: SubscribeResult): boolean {
  const { filter, retainHandling } = subscription;
  if (!filter.startsWith("$SYS") && !filter.startsWith("$flagstone")) return false;
  return retainHandling === 0 || (retainHandling === 1 && isNew);
}

function messageOf(topic: string, value: string, retain: boolean): Ttv {
  return {
    topic,
    timeUs: 0,
    publisher: "",
    form: "raw",
    qos: 0,
    retain,
    expiryUs: 0,
    expiryOffset: 0,
    frame: Buffer.from(value),
  };
}
