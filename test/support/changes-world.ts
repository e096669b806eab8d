// What the clients of a history of changes (`changes-run.ts`) share: the cluster, its time, and
// their connections. Each is a function that waits in virtual time; only the history moves that.

import { createCounters, type SeededRandom, sleep, toError } from "../../src/base/index.ts";
import type { ConnectPacket, Packet, PublishPacket } from "../../src/mqtt/index.ts";
import type { MqttCluster, MqttMachine } from "./mqtt-cluster.ts";
import { publishPacket, SimClient } from "./sim-client.ts";

export const changesCoverageHelp = {
  acked: "messages that were acked",
  repeats: "publishes that were sent again",
  cleared: "retained messages whose removal was acked",
  retained: "retained messages that came for a SUBSCRIBE",
  owed: "messages that a subscription was owed, and got",
  owedElsewhere: "of these, such as were routed to a new database",
  groupsEnded: "shared groups that were seen to have ended before they were made anew",
  groupsRaced: "members that came without waiting for that",
  databases: "databases made",
  reroutes: "changes of the topics of a database",
  lateVisits: "connections at a node that lags",
  deafGroups: "times that one group at a node heard nothing",
  crawls: "times that a node was slowed down",
  copies: "shards that a node was given as a copy",
  breaks: "kills, power cuts and partitions",
};

/** A client that hears nothing tries another node: longer than a barrier, shorter than two. */
const patienceMs = 7_000;
/** For what is owed: longer than any fault, a fail-over and the retries behind them. */
const owedMs = 90_000;

export class ChangesWorld {
  readonly coverage = createCounters(changesCoverageHelp);
  readonly cluster: MqttCluster;
  readonly trace: string[] = [];
  /** Once for each of its faults that lasts. */
  readonly lagging: MqttMachine[] = [];
  /** Until when a node was down or not reached: sessions in memory may have missed anything. */
  brokenMs = 0;
  /** Nothing new is begun. */
  isOver = false;
  failure: Error | undefined;
  /** Clients that are not through. */
  running = 0;
  readonly #deaf = new Set<number>();

  constructor(cluster: MqttCluster) {
    this.cluster = cluster;
  }

  get nowMs(): number {
    return this.cluster.clock.elapsedMs();
  }

  note(text: string): void {
    this.trace.push(`${this.nowMs.toFixed(1)} ${text}`);
  }

  fail(text: string): void {
    this.failure ??= new Error(text);
  }

  begin(work: Promise<void>): void {
    this.running++;
    work
      .catch((error: unknown) => {
        this.failure ??= toError(error);
      })
      .finally(() => this.running--);
  }

  sleep(ms: number): Promise<void> {
    return sleep(this.cluster.clock, ms);
  }

  /** Of any order of magnitude up to that: races are short, and faults are long. */
  pause(random: SeededRandom, msMax: number): Promise<void> {
    return this.sleep(random.below(msMax) / random.pick([1, 1, 10, 100]));
  }

  /** Does `meanwhile` until nothing is lacking. @throws what still is, after a long time. */
  async expect(lacking: () => string | undefined, meanwhile?: () => Promise<unknown>) {
    for (const endMs = this.nowMs + owedMs; lacking() !== undefined; await this.sleep(50)) {
      if (this.nowMs > endMs) throw new Error(lacking());
      await meanwhile?.();
    }
  }

  /** That group lags at some node from now on, for what is about to happen in it. */
  aim(group: number, random: SeededRandom): void {
    this.begin(this.deafen(random.pick(this.cluster.machines), group, random));
  }

  /** Resolves when it hears again. A group keeps its majority, unless a node is down too. */
  async deafen(machine: MqttMachine, group: number, random: SeededRandom): Promise<void> {
    if (this.#deaf.has(group) || !machine.groups.includes(group)) return;
    const hear = machine.deafen(group);
    this.#deaf.add(group);
    this.coverage.deafGroups++;
    this.lagging.push(machine);
    this.note(`${machine.name} is deaf in group ${group}`);
    await this.sleep(random.between(100, random.pick([500, 2_000, 4_000, 8_000])));
    hear();
    this.#deaf.delete(group);
    this.lagging.splice(this.lagging.indexOf(machine), 1);
    this.note(`${machine.name} hears group ${group}`);
  }

  /** Every second time one that lags. */
  anyMachine(random: SeededRandom): MqttMachine {
    const isAimed = this.lagging.length > 0 && random.chance(0.5);
    return random.pick(isAimed ? this.lagging : this.cluster.machines);
  }
}

/** One client id, with one connection at a time. It answers all that it gets. */
export class Visitor {
  readonly clientId: string;
  readonly world: ChangesWorld;
  readonly random: SeededRandom;
  /** 0: its session is in memory. */
  expiryS = 3_600;
  /** Until a CONNACK has come; always, where the session is in memory. */
  startsClean = false;
  /** Counts those that were accepted. */
  connections = 0;
  /** Not called for a repeat within an exchange at QoS 2. */
  onMessage: ((packet: PublishPacket) => void) | undefined;
  #line: SimClient | undefined;
  #machine: MqttMachine | undefined;
  #node: MqttMachine["node"];
  #answer: ((packet: Packet | undefined) => void) | undefined;
  /** Payloads of exchanges at QoS 2 that are not over, by packet id. */
  readonly #open = new Map<number, string>();
  #packetId = 0;

  constructor(world: ChangesWorld, clientId: string) {
    this.world = world;
    this.clientId = clientId;
    this.random = world.cluster.random.split(`client ${clientId}`);
  }

  get isIn(): boolean {
    return this.#line !== undefined && this.#machine?.node === this.#node;
  }

  get name(): string {
    return `${this.clientId} at ${this.#machine?.name}`;
  }

  /** By the routes of its node. */
  isRouted(topic: string): boolean {
    const store = this.#machine?.parts?.store;
    return store?.shardOf(topic, this.clientId) !== store?.shardOf("$none", this.clientId);
  }

  /** Before a SUBSCRIBE. Now and then a shard of that kind falls behind at its node meanwhile. */
  async linger(kind: "state" | "log"): Promise<void> {
    const { world, random } = this;
    const machine = this.#machine;
    const store = machine?.parts?.store;
    if (!machine || !store || !random.chance(0.15)) return world.pause(random, 500);
    const shards = kind === "log" ? store.logShards : store.stateShards.map((one) => one.number);
    world.begin(world.deafen(machine, random.pick(shards), random));
    await world.sleep(random.between(200, 1_000));
  }

  /** Resolves when it is connected, where it was or at any node. */
  async enter(): Promise<void> {
    const { world } = this;
    for (const endMs = world.nowMs + owedMs; !this.isIn;) {
      if (world.nowMs > endMs) throw new Error(`${this.name} is not let in`);
      if (!(await this.#connect(world.anyMachine(this.random)))) await world.sleep(100);
    }
  }

  leave(): void {
    const line = this.#line;
    this.#line = undefined;
    line?.drop();
    this.#answer?.(undefined);
  }

  say(packet: Packet): void {
    this.#line?.say(packet);
  }

  /** Undefined: the connection has ended, or was given up. */
  ask<Type extends Packet["type"]>(packet: Packet, type: Type) {
    const { promise, resolve } = Promise.withResolvers<(Packet & { type: Type }) | undefined>();
    if (this.#line === undefined) return Promise.resolve(undefined);
    const cancel = this.world.cluster.clock.schedule(patienceMs, () => this.leave());
    this.#answer = (answer) => {
      if (answer !== undefined && answer.type !== type) return;
      this.#answer = undefined;
      cancel();
      resolve(answer as (Packet & { type: Type }) | undefined);
    };
    this.say(packet);
    return promise;
  }

  /** Asks at one node after the other. */
  async insist<Type extends Packet["type"]>(packet: () => Packet, type: Type) {
    for (const endMs = this.world.nowMs + owedMs; this.world.nowMs < endMs;) {
      await this.enter();
      const answer = await this.ask(packet(), type);
      if (answer !== undefined) return answer;
    }
    throw new Error(`${this.name} gets no ${type}`);
  }

  /** Through to its end. `sent.times` counts its PUBLISHes, `acked` is called at the ack. */
  async publish(
    { topic, text, qos, retain }: { topic: string; text: string; qos: 1 | 2; retain: boolean },
    sent: { times: number; ackedMs: number },
  ): Promise<void> {
    const { world } = this;
    // Few, so that they come again soon.
    const packetId = (this.#packetId++ % 3) + 1;
    const packet = (): Packet => {
      const dup = sent.times++ > 0;
      if (dup) world.coverage.repeats++;
      world.note(`${this.name} publishes "${text}" to ${topic} at QoS ${qos}`);
      return publishPacket(topic, text, qos, { packetId, dup, retain });
    };
    const { reasonCode } = await this.insist(packet, qos === 1 ? "puback" : "pubrec");
    world.note(`${this.name} is answered ${reasonCode} for "${text}"`);
    if (reasonCode >= 0x80) return;
    sent.ackedMs = world.nowMs;
    world.coverage.acked++;
    if (qos === 1) return;
    if (this.random.chance(0.05)) this.leave();
    const release = { type: "pubrel", packetId, reasonCode: 0, properties: {} } as const;
    await this.insist(() => release, "pubcomp");
  }

  async #connect(machine: MqttMachine): Promise<boolean> {
    const { world, clientId } = this;
    this.leave();
    if (machine.node === undefined) return false;
    [this.#machine, this.#node] = [machine, machine.node];
    // It fails where the node has died meanwhile.
    const line = await SimClient.dial(machine, clientId).catch(() => undefined);
    if (line === undefined) return false;
    this.#line = line;
    line.onPacket = (packet) => this.#line === line && this.#got(packet);
    line.onClose = () => this.#line === line && this.leave();
    const cleanStart = this.startsClean || this.expiryS === 0;
    if (cleanStart) this.#open.clear();
    const packet: ConnectPacket = {
      ...{ type: "connect", level: 5, bridge: false, clientId, cleanStart, keepAliveS: 0 },
      properties: { sessionExpiryS: this.expiryS, receiveMaximum: this.random.pick([1, 20]) },
    };
    world.note(`${this.name} connects, clean ${cleanStart}, for ${this.expiryS} s`);
    const connack = await this.ask(packet, "connack");
    world.note(`${this.name} has CONNACK ${connack?.reasonCode}`);
    if (connack?.reasonCode !== 0) {
      this.leave();
      return false;
    }
    if (!cleanStart && this.connections > 0 && !connack.sessionPresent) {
      throw new Error(`${this.name}: no session`);
    }
    this.startsClean = false;
    this.connections++;
    if (world.lagging.includes(machine)) world.coverage.lateVisits++;
    return true;
  }

  #got(packet: Packet): void {
    if (packet.type === "disconnect") {
      this.world.note(`${this.name} is ended with ${packet.reasonCode}`);
      this.leave();
    } else if (packet.type === "pubrel") {
      this.#open.delete(packet.packetId);
      this.say({ type: "pubcomp", packetId: packet.packetId, reasonCode: 0, properties: {} });
    } else if (packet.type === "publish") this.#take(packet);
    else this.#answer?.(packet);
  }

  #take(packet: PublishPacket): void {
    const { packetId, qos, topic, dup, retain } = packet;
    const text = packet.payload.toString();
    const flags = `${dup ? ", DUP" : ""}${retain ? ", retained" : ""}`;
    this.world.note(`${this.name} gets "${text}" of ${topic} at QoS ${qos}${flags}`);
    const known = this.#open.get(packetId);
    if (known !== undefined && known !== text) {
      this.world.fail(`${this.name}: "${text}" has the packet id of "${known}"`);
    }
    if (known !== undefined) return;
    if (qos === 2) this.#open.set(packetId, text);
    this.onMessage?.(packet);
  }
}
