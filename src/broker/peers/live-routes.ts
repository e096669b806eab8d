// Live routes between the brokers of a cluster (docs/decisions/093-sessions-across-nodes.md): each node
// tells the others what its connected clients want directly, and a message goes once to each node that
// wants it. To the publish path another node is one more target in the live trie.
//
// Keeps: messages of a publisher reach another node in the order of their fan-out here; what came from
// another node goes to clients of this one only; a shared group that has members on several nodes
// gets one copy, at one of them, which passes it on when its last member has left. A node that is lost
// stays in the trie as `isAway` until it has told all anew: nothing is sent to it, and what it would
// have got is counted.

import { type Cancel, PlannedTask, settlesWithin } from "../../base/index.ts";
import {
  decodeContextDefault,
  type KnownTopic,
  type MqttVersion,
  mqttErrors,
  RunReader,
} from "../../mqtt/index.ts";
import type {
  LiveSubscriptions,
  LiveTarget,
  MessageRun,
  Subscription,
} from "../../session/index.ts";
import type { Ttv } from "../../store/index.ts";
import { LiveRun } from "../live-run.ts";
import { interestWord, OwnInterest } from "./interest.ts";
import { defaultOutboxSettings, Outbox, type OutboxSettings } from "./outbox.ts";
import { type Addressees, decodeInterest, readMessages, type Want, wants } from "./peer-codec.ts";
import type { LivePeers, LivePeersParts, PeerWords } from "./ports.ts";

export type LiveRoutesParts = LivePeersParts & {
  readonly settings?: Partial<OutboxSettings>;
  /** All nodes read runs. Default: no. */
  readonly maySendRuns?: () => boolean;
};

export const messagesWord = "live.messages";
/** Answered behind the retained messages that were under way when it came. */
const retainedWord = "live.retained";
/** Longer than a stall that clients sit out; those of a dead node have gone elsewhere by then. */
const awayMsMax = 5 * 60_000;
const heard = Buffer.alloc(0);
/** Of a PUBLISH at QoS 0 and 1. */
const plainFirstBytes = [0x30, 0x32];
/** Frames were checked at the door of their node, by its limits. */
const unlimited = { ...decodeContextDefault, userPropertiesMax: 65_535, topicLevelsMax: 65_535 };
const anyFrame = { 4: { ...unlimited, version: 4 }, 5: { ...unlimited, version: 5 } } as const;

/** For `createBroker`. */
export function createLiveRoutes(words: PeerWords): (parts: LiveRoutesParts) => LiveRoutes {
  return (parts) => new LiveRoutes(words, parts);
}

export class LiveRoutes implements LivePeers {
  readonly live: LiveSubscriptions = {
    set: (target, subscription) => this.#set(target, subscription),
    remove: (target, filter) => this.#remove(target, filter),
    removeAll: (target) => this.#removeAll(target),
    passOn: (target, message) =>
      this.#groups.get(target.clientId)?.formerLocals.has(target) === true &&
      this.#passOn(target.clientId, message, false),
    settled: () => this.settled(),
    retainedArrived: (timeoutMs) => this.#retainedArrived(timeoutMs),
  };
  readonly #parts: LiveRoutesParts;
  readonly #words: PeerWords;
  readonly #own: OwnInterest;
  readonly #peers = new Map<number, PeerTarget>();
  readonly #away = new Map<number, { readonly peer: PeerTarget; readonly cancel: Cancel }>();
  readonly #groups = new Map<string, RoutedGroup>();
  readonly #runs = new RunReader();
  readonly #ways = { wayOf: ({ text }: KnownTopic) => this.#parts.trie.match(text) };
  readonly #run = new LiveRun();
  /** At the latest: who acknowledges something flushes before. */
  readonly #nextFlush: PlannedTask;
  readonly #forget: () => void;
  #isCrowded = false;

  constructor(words: PeerWords, parts: LiveRoutesParts) {
    this.#words = words;
    this.#parts = parts;
    this.#own = new OwnInterest(words, parts.clock);
    this.#nextFlush = new PlannedTask(parts.clock, () => this.flush());
    words.handle(interestWord, (from, bytes) => this.#hear(from, bytes));
    const visitor = { message: this.#deliver.bind(this), run: this.#deliverRuns.bind(this) };
    words.handle(messagesWord, (_from, bytes) => {
      readMessages(bytes, visitor);
      return undefined;
    });
    words.handle(retainedWord, async (from) => {
      await parts.retainedOver();
      await this.#peers.get(from)?.outbox.sent();
      return heard;
    });
    this.#forget = words.onPeersChanged((node, isReached) => {
      // What is missed of that node, or subscribed there from now on, nobody here can count.
      if (this.#peers.has(node)) parts.log.warn("broker.peer_lost", { node });
      this.#drop(node);
      if (isReached) this.#own.reached(node);
      else this.#own.lost(node);
    });
    for (const node of words.peers()) this.#own.reached(node);
  }

  get isCrowded(): boolean {
    return this.#isCrowded;
  }

  /** Whether all that the node's clients want is known here. */
  knows(node: number): boolean {
    return this.#peers.get(node)?.isComplete === true;
  }

  /** Filters and groups of other nodes, each counted for each node. */
  get filterCount(): number {
    return [...this.#peers.values()].reduce((sum, peer) => sum + peer.filterCount, 0);
  }

  settled(): Promise<void> | undefined {
    return this.#own.settled();
  }

  flush(): void {
    for (const { outbox } of this.#peers.values()) if (!outbox.isEmpty) outbox.flush();
  }

  async arrived(timeoutMs: number): Promise<void> {
    const arrivals = [...this.#peers].map(async ([node, { outbox }]) => {
      await outbox.sent();
      // Words keep their order, so any answer will do.
      await this.#words.ask(node, retainedWord, heard, timeoutMs);
    });
    await settlesWithin(this.#parts.clock, timeoutMs, Promise.allSettled(arrivals));
  }

  close(): void {
    this.#forget();
    for (const node of [...this.#peers.keys()]) {
      this.#own.lost(node);
      this.#drop(node);
    }
    for (const node of [...this.#away.keys()]) this.#endAway(node);
  }

  // -------------------------------------------------------------- clients of this node

  #set(target: LiveTarget, subscription: Subscription): void {
    if (target.takes === "dealt") {
      const group = this.#group(target.clientId, subscription);
      this.#countGroup(group, 1);
      group.local = target;
      return;
    }
    const isNew = this.#parts.trie.set(target, subscription);
    if (isNew) this.#count(target.takes, subscription.filter, 1);
  }

  #remove(target: LiveTarget, filter: string): void {
    const { takes } = target;
    if (takes === "dealt") return this.#removeAll(target);
    if (this.#parts.trie.remove(target, filter)) this.#count(takes, filter, -1);
  }

  #removeAll(target: LiveTarget): void {
    const { takes } = target;
    if (takes !== "dealt") {
      for (const filter of this.#parts.trie.removeAll(target)) this.#count(takes, filter, -1);
      return;
    }
    const group = this.#groups.get(target.clientId);
    if (group?.local !== target) return;
    this.#countGroup(group, -1);
    group.local = undefined;
    group.formerLocals.add(target);
    this.#endGroup(group);
  }

  /** What a broker says of itself is not for the clients of others. */
  #count(takes: "all" | "unstored", filter: string, change: 1 | -1): void {
    if (!this.#parts.isClosed(filter)) this.#own.count(filter, takes, change);
  }

  #countGroup({ clientId, subscription }: RoutedGroup, change: 1 | -1): void {
    if (!this.#parts.isClosed(subscription.filter)) this.#own.count(clientId, "dealt", change);
  }

  // -------------------------------------------------------------- other nodes

  /** A node that is lost sends nothing more, and one of an older release refuses the question. */
  #retainedArrived(timeoutMs: number): Promise<unknown> {
    const words = this.#words;
    const answers = words.peers().map((node) => words.ask(node, retainedWord, heard, timeoutMs));
    return Promise.allSettled([this.#parts.retainedOver(), ...answers]);
  }

  #hear(from: number, bytes: Uint8Array): Uint8Array {
    const { isFirst, isComplete, filters } = decodeInterest(bytes);
    if (isFirst) this.#drop(from);
    const peer = this.#peers.get(from) ?? this.#addPeer(from);
    for (const [filter, want] of filters) {
      if (filter.startsWith("$share/")) {
        if (want === wants.nothing) this.#leaveGroup(peer, filter);
        else this.#joinGroup(peer, filter);
        continue;
      }
      if (want === wants.nothing) this.#parts.trie.remove(peer, filter);
      else this.#parts.trie.set(peer, subscriptionOf(filter));
      peer.note(filter, want);
    }
    peer.isComplete ||= isComplete;
    const messages = isComplete ? this.#endAway(from) : 0;
    if (messages > 0) this.#parts.log.warn("broker.peer_missed", { node: from, messages });
    return heard;
  }

  #addPeer(node: number): PeerTarget {
    const { clock, counters, settings, maySendRuns = () => false } = this.#parts;
    const lost = (count: number): void => {
      counters.routedLost += count;
      peer.lostCount += count;
    };
    const outbox = new Outbox({
      clock,
      counters,
      settings: { ...defaultOutboxSettings, ...settings },
      send: (batch, count) => this.#words.tell(node, messagesWord, batch, () => lost(count)),
      lost,
      isReached: () => this.#words.peers().includes(node),
      changed: () => this.#crowdChanged(),
    });
    const peer = new PeerTarget(outbox, { added: () => this.#nextFlush.plan(), lost, maySendRuns });
    this.#peers.set(node, peer);
    return peer;
  }

  #drop(node: number): void {
    const peer = this.#peers.get(node);
    if (peer === undefined) return;
    this.#peers.delete(node);
    peer.isAway = true;
    for (const name of peer.groups) this.#groups.get(name)?.passOver(peer);
    peer.outbox.clear();
    const before = this.#away.get(node);
    if (before !== undefined) {
      // Lost again before it had told all: what it wanted before says more.
      before.peer.lostCount += peer.lostCount;
      this.#unroute(peer);
      return;
    }
    const cancel = this.#parts.clock.schedule(awayMsMax, () => {
      this.#parts.log.warn("broker.peer_forgotten", { node, messages: this.#endAway(node) });
    });
    this.#away.set(node, { peer, cancel });
  }

  /** Nothing more is counted for what the node wanted when it was lost. Returns how much was. */
  #endAway(node: number): number {
    const away = this.#away.get(node);
    if (away === undefined) return 0;
    this.#away.delete(node);
    away.cancel();
    this.#unroute(away.peer);
    return away.peer.lostCount;
  }

  #unroute(peer: PeerTarget): void {
    this.#parts.trie.removeAll(peer);
    for (const name of [...peer.groups]) this.#leaveGroup(peer, name);
  }

  #crowdChanged(): void {
    const isCrowded = [...this.#peers.values()].some(({ outbox }) => outbox.isCrowded);
    if (isCrowded === this.#isCrowded) return;
    this.#isCrowded = isCrowded;
    const { counters, log, onRoom } = this.#parts;
    if (!isCrowded) return onRoom();
    counters.routesCrowded++;
    log.warn("broker.peer_slow", { nodes: this.#words.peers().length });
  }

  #deliver(message: Ttv, { isStored, isForAll, groups }: Addressees): void {
    const { trie, counters } = this.#parts;
    counters.routedReceived++;
    if (isForAll) {
      for (const { target, subscriptions } of trie.match(message.topic)) {
        if (isOfThisNode(target)) target.deliver(message, subscriptions, isStored);
      }
    }
    for (const name of groups) {
      const group = this.#groups.get(name);
      if (group?.local !== undefined) {
        group.local.deliver(message, [group.subscription], isStored);
        continue;
      }
      // Its last member here has left. A group that has ended since may have dealt what is stored.
      const mayGoOn = !isStored || message.qos === 1;
      if (!mayGoOn || !this.#passOn(name, message, isStored)) counters.routedLate++;
    }
  }

  /** What was one run where it came may go several ways here. */
  #deliverRuns(bytes: Buffer, version: MqttVersion, publisher: string): void {
    const { trie, counters } = this.#parts;
    const context = anyFrame[version];
    for (let at = 0; at < bytes.length;) {
      const isPlain = plainFirstBytes.includes(bytes[at] as number);
      const frames = isPlain && this.#runs.read(bytes, at, bytes.length, context, undefined);
      if (!frames) throw mqttErrors.packetMalformed({ what: "no plain PUBLISH in a run" });
      this.#runs.extend(frames, bytes.length, context, this.#ways);
      at = frames.end;
      counters.routedReceived += frames.count;
      const matches = trie.match(frames.topic.text).filter(({ target }) => isOfThisNode(target));
      this.#run.deliver(matches, frames, publisher);
    }
  }

  // -------------------------------------------------------------- shared groups

  /** It does not go round for long: each node that passes it on tells that it has no member. */
  #passOn(name: string, message: Ttv, isStored: boolean): boolean {
    const group = this.#groups.get(name);
    if (group === undefined || group.local !== undefined || group.peers.length === 0) return false;
    group.deliver(message, [group.subscription], isStored);
    this.#parts.counters.routedOn++;
    return true;
  }

  #group(name: string, subscription: Subscription): RoutedGroup {
    const known = this.#groups.get(name);
    if (known !== undefined) return known;
    const group = new RoutedGroup(name, subscription);
    this.#groups.set(name, group);
    this.#parts.trie.set(group, subscription);
    return group;
  }

  #endGroup(group: RoutedGroup): void {
    if (group.local !== undefined || group.peers.length + group.away.length > 0) return;
    this.#groups.delete(group.clientId);
    this.#parts.trie.removeAll(group);
  }

  #joinGroup(peer: PeerTarget, name: string): void {
    const group = this.#group(name, subscriptionOf(name.slice(name.indexOf("/", 7) + 1)));
    peer.groups.add(name);
    if (!group.peers.includes(peer)) group.peers.push(peer);
  }

  #leaveGroup(peer: PeerTarget, name: string): void {
    peer.groups.delete(name);
    const group = this.#groups.get(name);
    if (group === undefined) return;
    group.remove(peer);
    this.#endGroup(group);
  }
}

type PeerTargetParts = {
  readonly added: () => void;
  readonly lost: (count: number) => void;
  readonly maySendRuns: () => boolean;
};

/** Another node, for all of its clients. */
class PeerTarget implements LiveTarget {
  readonly clientId = "";
  readonly takes = "all";
  readonly outbox: Outbox;
  readonly groups = new Set<string>();
  isComplete = false;
  /** For good: a node that is reached anew is another target. */
  isAway = false;
  lostCount = 0;
  readonly #wanted = new Map<string, Want>();
  readonly #parts: PeerTargetParts;

  constructor(outbox: Outbox, parts: PeerTargetParts) {
    this.outbox = outbox;
    this.#parts = parts;
  }

  get filterCount(): number {
    return this.#wanted.size + this.groups.size;
  }

  note(filter: string, want: Want): void {
    if (want === wants.nothing) this.#wanted.delete(filter);
    else this.#wanted.set(filter, want);
  }

  deliver(message: Ttv, subscriptions: readonly Subscription[], stored: boolean): void {
    if (!stored || this.takesStored(subscriptions)) this.send(message, stored, undefined);
  }

  takesStored(subscriptions: readonly Subscription[]): boolean {
    return subscriptions.some(({ filter }) => this.#wanted.get(filter) === wants.all);
  }

  deliverRun(run: MessageRun, subscriptions: readonly Subscription[]): number {
    // Between nodes a run cannot say that it is stored.
    if (run.isStored) return this.takesStored(subscriptions) ? 0 : run.count;
    if (this.isAway) {
      this.#parts.lost(run.count);
      return run.count;
    }
    if (!(run instanceof LiveRun) || !this.#parts.maySendRuns()) return 0;
    // Nor can it say when its messages expire.
    if (run.frames.expiry !== undefined || !this.outbox.addRun(run.frames, run.publisher)) return 0;
    this.#parts.added();
    return run.count;
  }

  send(message: Ttv, stored: boolean, group: string | undefined): void {
    if (this.isAway) return this.#parts.lost(1);
    this.outbox.add(message, stored, group);
    this.#parts.added();
  }
}

/** A shared group with members here, at other nodes, or both: they take turns. */
class RoutedGroup implements LiveTarget {
  readonly clientId: string;
  readonly takes = "dealt";
  readonly subscription: Subscription;
  local: LiveTarget | undefined;
  /** Any other has messages of an earlier group of this name. */
  readonly formerLocals = new WeakSet<LiveTarget>();
  peers: PeerTarget[] = [];
  /** They get no turn; where nobody else is left, a message counts as lost for the first. */
  away: PeerTarget[] = [];
  #turn = 0;

  constructor(name: string, subscription: Subscription) {
    this.clientId = name;
    this.subscription = subscription;
  }

  remove(peer: PeerTarget): void {
    this.peers = this.peers.filter((other) => other !== peer);
    this.away = this.away.filter((other) => other !== peer);
  }

  passOver(peer: PeerTarget): void {
    this.remove(peer);
    this.away.push(peer);
  }

  deliver(message: Ttv, subscriptions: readonly Subscription[], stored: boolean): void {
    const { local, peers } = this;
    const count = peers.length + (local === undefined ? 0 : 1);
    if (count === 0) return this.away[0]?.send(message, stored, this.clientId);
    this.#turn = (this.#turn + 1) % count;
    const peer = peers[this.#turn];
    if (peer !== undefined) peer.send(message, stored, this.clientId);
    else local?.deliver(message, subscriptions, stored);
  }
}

function isOfThisNode(target: LiveTarget): boolean {
  return target.takes !== "dealt" && !(target instanceof PeerTarget);
}

function subscriptionOf(filter: string): Subscription {
  const everything = { noLocal: false, retainAsPublished: true, retainHandling: 2 } as const;
  return { filter, qos: 2, identifier: 0, ...everything };
}
