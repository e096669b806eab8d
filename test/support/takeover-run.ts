// One history of clients that wander between the nodes of a simulated cluster while nodes die, lose
// power, are cut off or deaf in one group: durable readers, publishers at QoS 2, clients with wills.
//
// Checked: a message whose PUBREC came reaches every reader, at QoS 2 once; what a reader may have seen
// carries DUP when it comes again; an id is not given to another message before its exchange is over;
// a session that was acked is there at the next connection; a will goes out once; replicas at equal
// positions have equal hashes.

import { createCounters, type SeededRandom } from "../../src/base/index.ts";
import type { ConnectPacket, Packet } from "../../src/mqtt/index.ts";
import { MqttCluster, type MqttMachine } from "./mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "./sim-client.ts";

export const takeoverCoverageHelp = {
  acked: "messages whose PUBREC came",
  takeovers: "connections that were ended with 0x8E",
  unanswered: "former owners that were asked, and did not answer",
  fenced: "former owners whose write was refused",
  kills: "processes killed",
  powerCuts: "machines that lost their power",
  partitions: "nodes cut off from the others",
  deafGroups: "times that one group at a node heard nothing",
  crawls: "times that a node was slowed down",
  delivered: "messages that readers got",
  repeated: "of these, such as they had got before",
  refused: "CONNECTs that were refused",
  wills: "wills that readers got",
  compared: "replicas whose hash was that of another one at the same position",
};

export type TakeoverCoverage = Record<keyof typeof takeoverCoverageHelp, number>;

export const createTakeoverCoverage = (): TakeoverCoverage => createCounters(takeoverCoverageHelp);

/**
 * In a rich history everybody writes and wanders all the time. A light one has fewer clients and
 * shards, and goes in waves: a burst of messages, in the middle of which somebody moves, or loses its
 * node.
 * A spread one is rich, on five nodes of which three hold each shard. A slow one is rich, on nodes that
 * crawl and links that stand still: clients give CONNECTs up that go on behind them.
 */
export type TakeoverWeight = "rich" | "light" | "spread" | "slow";

const stepMs = 25;
/** A history goes on until so many messages are acked, and somebody was taken over. */
const messagesMin = 200;
const strikesMax = 3;
const stepsMax = 4_000;
/** Of writers: few, so that they come again soon. */
const packetIdsMin = 8;
/** A client that hears nothing tries another node. */
const patienceMs = 4_000;
const settleMs = 240_000;
const takenOver = 0x8e;

/** What clients write down for a history. */
export type Notes = Pick<TakeoverRun, "coverage" | "acked">;

/** A client with a session of its own, at one node at a time. */
export abstract class Wanderer {
  readonly clientId: string;
  readonly run: Notes;
  machine: MqttMachine | undefined;
  isIn = false;
  isDurable = true;
  #line: SimClient | undefined;
  /** Still open when the next one was begun: the broker is to end it. */
  #former: SimClient | undefined;
  /** Of all its connections, in the order of arrival: either may be the later owner. */
  readonly #inbox: Array<{ readonly packet: Packet; readonly line: SimClient }> = [];
  #sinceMs = 0;
  /** It has been told of its session. */
  #hasSession = false;

  constructor(run: Notes, clientId: string) {
    this.run = run;
    this.clientId = clientId;
  }

  get isAway(): boolean {
    return this.#line === undefined;
  }

  /** `drops`: it leaves its old connection itself, and does not wait for the broker to do so. */
  async connect(machine: MqttMachine, drops: boolean): Promise<void> {
    this.poll();
    this.#dropFormer();
    this.#former = this.#line;
    if (drops) this.#dropFormer();
    this.#line = undefined;
    this.isIn = false;
    if (machine.node === undefined) return;
    this.#sinceMs = machine.clock.elapsedMs();
    this.machine = machine;
    try {
      const line = await SimClient.begin(machine, this.clientId, this.packet());
      line.onPacket = (packet) => void this.#inbox.push({ packet, line });
      this.#line = line;
    } catch {
      // Nobody listens there any more.
    }
  }

  poll(): void {
    for (const { packet, line } of this.#inbox.splice(0)) {
      if (line === this.#line || line === this.#former) this.#take(packet, line);
      // It has answered all that it received before it left: that has come.
      else if (packet.type === "publish") this.got(packet, line);
    }
    const { machine } = this;
    if (this.#line === undefined || machine === undefined) return;
    const isLate = !this.isIn && machine.clock.elapsedMs() - this.#sinceMs > patienceMs;
    if (isLate || machine.node === undefined) this.leave();
  }

  leave(): void {
    this.#dropFormer();
    this.#line?.drop();
    this.#line = undefined;
    this.isIn = false;
  }

  say(packet: Packet): void {
    this.#line?.say(packet);
  }

  #dropFormer(): void {
    this.#former?.drop();
    this.#former = undefined;
  }

  #take(packet: Packet, line: SimClient): void {
    if (packet.type === "connack") {
      if (packet.reasonCode !== 0) {
        this.run.coverage.refused++;
        return line === this.#former ? this.#dropFormer() : this.leave();
      }
      if (this.#hasSession && !packet.sessionPresent) {
        throw new Error(`${this.clientId} at ${this.machine?.name}: no session`);
      }
      // It came late, and the client has gone on: the next connection has yet to be answered.
      if (line === this.#former) return;
      this.#hasSession = this.isDurable;
      this.isIn = true;
      this.#dropFormer();
      this.welcomed();
      return;
    }
    if (packet.type === "disconnect") {
      if (packet.reasonCode === takenOver) this.run.coverage.takeovers++;
      if (line === this.#former) this.#dropFormer();
      else this.leave();
      return;
    }
    this.got(packet, line);
  }

  protected packet(): Partial<ConnectPacket> {
    return {};
  }

  protected abstract welcomed(): void;
  /** `client`: on the connection that it came by. */
  protected abstract got(packet: Packet, client: SimClient): void;
}

class Reader extends Wanderer {
  readonly qos: 1 | 2;
  isSubscribed = false;
  readonly seen = new Map<string, number>();
  /** The highest number of each topic. */
  readonly #last = new Map<string, number>();
  /** Exchanges at QoS 2 that are not over, by packet id. */
  readonly #open = new Map<number, string>();

  constructor(run: TakeoverRun, clientId: string, qos: 1 | 2) {
    super(run, clientId);
    this.qos = qos;
  }

  protected override welcomed(): void {
    if (!this.isSubscribed) this.say(subscribePacket("t/#", this.qos));
  }

  protected override got(packet: Packet, client: SimClient): void {
    if (packet.type === "suback") this.isSubscribed = true;
    if (packet.type === "pubrel") {
      const { packetId } = packet;
      this.#open.delete(packetId);
      client.say({ type: "pubcomp", packetId, reasonCode: 0, properties: {} });
    }
    if (packet.type !== "publish") return;
    const text = packet.payload.toString();
    const known = this.#open.get(packet.packetId);
    const where = `${this.clientId} at ${this.machine?.name}: ${text} under ${packet.packetId}`;
    if (this.qos === 2 && known !== undefined && known !== text) {
      throw new Error(`${where}, which ${known} still has`);
    }
    const times = this.seen.get(text) ?? 0;
    if (times > 0 && !packet.dup) throw new Error(`${where} comes again without DUP`);
    if (packet.qos === 2) {
      if (times > 0 && known === undefined) throw new Error(`${where} comes twice`);
      this.#open.set(packet.packetId, text);
    }
    if (times > 0) this.run.coverage.repeated++;
    else if (!text.includes("dies")) this.#inOrder(packet.topic, text);
    this.run.coverage.delivered++;
    this.seen.set(text, times + 1);
  }

  /** What a publisher sent first comes first; wills wait for their time. */
  #inOrder(topic: string, text: string): void {
    const number = Number(text.split(" ").at(-1));
    const before = this.#last.get(topic) ?? 0;
    if (number < before) throw new Error(`${this.clientId}: ${text} comes behind ${before}`);
    this.#last.set(topic, number);
  }
}

/** Several of its messages are under way at once. */
export class Writer extends Wanderer {
  readonly windowMax: number;
  isDone = false;
  #sent = 0;
  /** By packet id, in the order of sending. */
  readonly #open = new Map<number, { readonly text: string; isReleased: boolean }>();

  constructor(run: Notes, clientId: string, windowMax: number) {
    super(run, clientId);
    this.windowMax = windowMax;
  }

  protected override welcomed(): void {
    for (const [packetId, { isReleased }] of this.#open) {
      if (isReleased) this.#release(packetId);
      else this.#publish(packetId, true);
    }
  }

  next(): void {
    while (this.isIn && !this.isDone && this.#open.size < this.windowMax) {
      const text = `${this.clientId} ${++this.#sent}`;
      const packetIds = Math.max(packetIdsMin, this.windowMax + 1);
      let packetId = (this.#sent % packetIds) + 1;
      while (this.#open.has(packetId)) packetId = (packetId % packetIds) + 1;
      this.#open.set(packetId, { text, isReleased: false });
      this.#publish(packetId, false);
    }
  }

  get isIdle(): boolean {
    return this.#open.size === 0;
  }

  protected override got(packet: Packet): void {
    if (packet.type !== "pubrec" && packet.type !== "pubcomp") return;
    const { packetId, reasonCode } = packet;
    const open = this.#open.get(packetId);
    if (open === undefined) return;
    if (packet.type === "pubcomp") {
      if (!open.isReleased) throw new Error(`${open.text} is completed before its PUBREL`);
      this.#open.delete(packetId);
      return;
    }
    if (reasonCode >= 0x80) throw new Error(`${open.text} is refused: ${reasonCode}`);
    this.run.acked.add(open.text);
    open.isReleased = true;
    // By its former connection: the PUBREL goes behind CONNACK, and once.
    if (this.isIn) this.#release(packetId);
  }

  #publish(packetId: number, dup: boolean): void {
    const { text } = this.#open.get(packetId) as { text: string };
    this.say(publishPacket(`t/${this.clientId}`, text, 2, { packetId, dup }));
  }

  #release(packetId: number): void {
    this.say({ type: "pubrel", packetId, reasonCode: 0, properties: {} });
  }
}

/** Each of its connections has a will of its own. */
class Mortal extends Wanderer {
  connections = 0;
  /** The last one that was accepted. */
  lastIn = 0;

  protected override packet(): Partial<ConnectPacket> {
    const payload = Buffer.from(`${this.clientId} dies ${++this.connections}`);
    const topic = `t/${this.clientId}`;
    return { will: { topic, payload, qos: 2, retain: false, properties: {} } };
  }

  protected override welcomed(): void {
    this.lastIn = this.connections;
  }

  protected override got(): void {
    // It only lives and dies.
  }
}

export class TakeoverRun {
  readonly coverage: TakeoverCoverage;
  readonly acked = new Set<string>();
  readonly #cluster: MqttCluster;
  readonly #random: SeededRandom;
  readonly #isRich: boolean;
  readonly #isSlow: boolean;
  /** Nodes that crawl, and links that stand still: until when. */
  #lags: Array<{ atMs: number; repair: () => void }> = [];
  readonly #readers: Reader[];
  readonly #writers: Writer[];
  readonly #mortals: Mortal[];
  /** What is still to befall nodes. */
  #strikes: number;
  #repairs: Array<{ atMs: number; repair: () => void }> = [];

  constructor(seed: number | string, coverage: TakeoverCoverage, weight: TakeoverWeight) {
    const isRich = weight !== "light";
    this.coverage = coverage;
    this.#isRich = isRich;
    this.#isSlow = weight === "slow";
    const shards = isRich ? 2 : 1;
    const names = weight === "spread" ? ["a", "b", "c", "d", "e"] : undefined;
    const config = {
      mqtt: { restartGrace: "1s" },
      databases: { messages: { shards }, state: { shards } },
      ...(!isRich && { log: { segmentBytes: "64KiB", spareSegmentsMax: 1 } }),
    };
    this.#cluster = new MqttCluster(`takeovers ${seed}`, config, names);
    const random = this.#cluster.random.split("history");
    this.#random = random;
    this.#readers = [new Reader(this, "one", 1), new Reader(this, "two", 2)];
    this.#mortals = [new Mortal(this, "m1")];
    if (isRich) this.#readers.push(new Reader(this, "too", 2));
    if (isRich) this.#mortals.push(new Mortal(this, "m2"));
    this.#strikes = isRich ? random.between(1, strikesMax) : 1;
    const window = (): number => (isRich ? random.between(1, 7) : random.between(16, 32));
    this.#writers = [new Writer(this, "w1", window()), new Writer(this, "w2", window())];
  }

  get #all(): Wanderer[] {
    return [...this.#readers, ...this.#writers, ...this.#mortals];
  }

  /** Returns what tells histories apart. */
  async run(): Promise<string> {
    const { clock } = this.#cluster;
    try {
      await this.#cluster.start();
      await this.#until(() => this.#readers.every(({ isSubscribed }) => isSubscribed));
      // Shards leave their nodes while the history goes on.
      const [first, , , fourth] = this.#cluster.machines;
      if (fourth) await clock.complete(first!.parts!.member!.port.setReplicas(3, "spread"));
      const { takeovers } = this.coverage;
      const isEnough = (): boolean =>
        this.#strikes === 0 &&
        this.acked.size >= messagesMin &&
        this.coverage.takeovers > takeovers;
      for (let step = 0; !isEnough(); step++) {
        if (step > stepsMax) throw new Error(`it takes too long: ${this.#state()}`);
        await (this.#isRich ? this.#step() : this.#wave());
      }
      await this.#settle();
      this.#check();
      const compared = await this.#cluster.compareReplicas();
      if (compared === 0) throw new Error("no two replicas rest at one position");
      this.coverage.compared += compared;
      this.coverage.acked += this.acked.size;
      return `${clock.elapsedMs()} ${JSON.stringify(this.coverage)}`;
    } finally {
      this.#cluster.end();
    }
  }

  async #advance(ms = stepMs): Promise<void> {
    await this.#cluster.clock.advance(ms);
    for (const one of this.#all) one.poll();
    const nowMs = this.#cluster.clock.elapsedMs();
    const due = this.#repairs.filter(({ atMs }) => atMs <= nowMs);
    this.#repairs = this.#repairs.filter(({ atMs }) => atMs > nowMs);
    for (const { repair } of due) repair();
    for (const { failure, name } of this.#cluster.machines) {
      if (failure !== undefined) throw new Error(`${name} failed: ${failure.message}`);
    }
  }

  async #step(): Promise<void> {
    const random = this.#random;
    for (const one of this.#all) {
      if (one.isAway && random.chance(0.3)) await one.connect(this.#anyMachine(), true);
      else if (random.chance(0.01)) await one.connect(this.#anyMachine(), random.chance(0.7));
    }
    for (const mortal of this.#mortals) if (random.chance(0.01)) mortal.leave();
    for (const writer of this.#writers) if (random.chance(0.4)) writer.next();
    if (this.#isSlow) await this.#lag();
    if (this.#strikes > 0 && random.chance(0.03)) {
      await this.#intoTheMiddle();
      this.#strike();
    }
    await this.#advance();
  }

  async #lag(): Promise<void> {
    const random = this.#random;
    const cluster = this.#cluster;
    const nowMs = cluster.clock.elapsedMs();
    for (const { atMs, repair } of this.#lags) if (atMs <= nowMs) repair();
    this.#lags = this.#lags.filter(({ atMs }) => atMs > nowMs);
    if (this.#lags.length < 2 && random.chance(0.1)) {
      const machine = this.#anyMachine();
      const crawls = random.chance(0.6);
      if (crawls) this.coverage.crawls++;
      const repair = crawls
        ? machine.crawl(random.between(20, 2_500), random.pick([0, 0, 50, 500]))
        : cluster.cut(machine, [this.#anyMachine()]);
      this.#lags.push({ atMs: nowMs + random.between(1_000, crawls ? 12_000 : 3_000), repair });
      if (crawls) await this.#tryAndGiveUp(machine);
    }
    await this.#advance(random.below(4 * stepMs));
  }

  /** Some come to this node, and go on to another before it has answered. */
  async #tryAndGiveUp(machine: MqttMachine): Promise<void> {
    const random = this.#random;
    const some = this.#all.filter(() => random.chance(0.5));
    for (const one of some) await one.connect(machine, random.chance(0.5));
    await this.#advance(random.below(1_000));
    const others = this.#cluster.machines.filter((other) => other !== machine);
    for (const one of some) await one.connect(random.pick(others), true);
  }

  async #wave(): Promise<void> {
    const random = this.#random;
    const { clock } = this.#cluster;
    for (const writer of this.#writers) writer.next();
    await this.#intoTheMiddle();
    // The more is acked, the likelier: never behind the last messages.
    const strikes = this.#strikes > 0 && random.below(messagesMin / 2) < this.acked.size + 20;
    const one = random.pick(this.#all);
    if (strikes) this.#strike(one.machine);
    if (!strikes || random.chance(0.5)) await this.#move(one);
    const endMs = clock.elapsedMs() + random.between(200, patienceMs);
    do {
      await this.#advance();
      for (const one of this.#all) {
        if (one.isAway && random.chance(0.3)) await one.connect(this.#anyMachine(), true);
      }
    } while (clock.elapsedMs() < endMs && !this.#writers.every(({ isIdle }) => isIdle));
  }

  /** Up to any moment of what has just begun: an exchange takes some syncs of a few milliseconds. */
  async #intoTheMiddle(): Promise<void> {
    if (this.#random.chance(0.4)) await this.#advance();
    await this.#cluster.clock.advance(this.#random.below(12_000) / 1_000);
  }

  /** To another node; until somebody was taken over, without leaving the old one. */
  #move(one: Wanderer): Promise<void> {
    const others = this.#cluster.machines.filter((machine) => machine !== one.machine);
    const drops = this.coverage.takeovers > 0 && this.#random.chance(0.5);
    return one.connect(this.#random.pick(others), drops);
  }

  #anyMachine(): MqttMachine {
    return this.#random.pick(this.#cluster.machines);
  }

  /** One node at a time: the others are a majority. */
  #strike(machine = this.#anyMachine()): void {
    const random = this.#random;
    if (this.#repairs.length > 0 || machine.node === undefined) return;
    this.#strikes--;
    const atMs = this.#cluster.clock.elapsedMs() + random.between(300, 4_000);
    const kind = random.pick(["kill", "power", "cut", "deaf"] as const);
    if (kind === "deaf") {
      this.coverage.deafGroups++;
      this.#repairs.push({ atMs, repair: machine.deafen(random.pick(machine.groups)) });
      return;
    }
    if (kind === "cut") {
      this.coverage.partitions++;
      this.#repairs.push({ atMs, repair: this.#cluster.cut(machine) });
      return;
    }
    if (kind === "kill") this.coverage.kills++;
    else this.coverage.powerCuts++;
    this.#count(machine);
    machine.die(kind);
    this.#repairs.push({ atMs, repair: () => machine.begin() });
  }

  #count(machine: MqttMachine): void {
    for (const { event } of machine.events.splice(0)) {
      if (event === "session.takeover_unanswered") this.coverage.unanswered++;
      if (event === "session.fenced") this.coverage.fenced++;
    }
  }

  async #until(done: () => boolean): Promise<void> {
    const endMs = this.#cluster.clock.elapsedMs() + settleMs;
    while (!done()) {
      if (this.#cluster.clock.elapsedMs() > endMs)
        throw new Error(`it does not settle: ${this.#state()}`);
      for (const one of this.#all) {
        if (one.isAway) await one.connect(this.#anyMachine(), true);
      }
      await this.#advance();
    }
  }

  /** All nodes run and reach each other, everybody is in, and what was acked has come. */
  async #settle(): Promise<void> {
    for (const { repair } of [...this.#repairs.splice(0), ...this.#lags]) repair();
    for (const writer of this.#writers) writer.isDone = true;
    await this.#cluster.settled();
    await this.#until(
      () => this.#all.every(({ isIn }) => isIn) && this.#writers.every(({ isIdle }) => isIdle),
    );
    const missing = () =>
      this.#readers.some(({ seen }) => [...this.acked].some((text) => !seen.has(text)));
    await this.#until(() => !missing());
    for (const mortal of this.#mortals) mortal.leave();
    const isDead = (mortal: Mortal): boolean =>
      this.#readers.every(({ seen }) => seen.has(`${mortal.clientId} dies ${mortal.lastIn}`));
    const endMs = this.#cluster.clock.elapsedMs() + settleMs;
    while (!this.#mortals.every(isDead)) {
      if (this.#cluster.clock.elapsedMs() > endMs)
        throw new Error(`it does not settle: ${this.#state()}`);
      await this.#advance();
      for (const reader of this.#readers) {
        if (reader.isAway) await reader.connect(this.#anyMachine(), true);
      }
    }
    // Nothing more comes.
    for (let step = 0; step < 25; step++) await this.#advance(4 * stepMs);
    for (const machine of this.#cluster.machines) this.#count(machine);
  }

  #check(): void {
    for (const { seen, clientId, qos } of this.#readers) {
      for (const [text, times] of seen) {
        if (!text.includes("dies")) continue;
        this.coverage.wills++;
        if (qos === 2 && times > 1) this.coverage.repeated++;
        const connection = Number(text.split(" ")[2]);
        if (connection < 1) throw new Error(`${clientId}: a will of nobody: ${text}`);
      }
    }
  }

  #state(): string {
    const readers = this.#readers.map(({ clientId, seen, isIn, machine }) => {
      const missing = [...this.acked].filter((text) => !seen.has(text)).slice(0, 5);
      return `${clientId} in ${isIn} at ${machine?.name} lacks ${missing.join(", ")}`;
    });
    const others = [...this.#writers, ...this.#mortals].map(
      ({ clientId, isIn, machine }) => `${clientId} in ${isIn} at ${machine?.name}`,
    );
    const wills = this.#mortals.map((mortal) =>
      this.#readers.map(({ seen }) => {
        const last = `${mortal.clientId} dies ${mortal.lastIn}`;
        return `${last} ${seen.has(last) ? "came" : "is missing"}`;
      }),
    );
    others.push(wills.flat().join(", "));
    return `${this.acked.size} acked; ${[...readers, ...others].join("; ")}`;
  }
}
