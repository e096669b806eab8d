// Who lives on a cluster that is being struck: publishers, readers, one who subscribes and unsubscribes
// all the time, and clients with wills. What they see goes to the oracle and into the world's faults.

import type { IConnectPacket, IPublishPacket } from "mqtt-packet";
import type { SeededRandom } from "../../src/base/index.ts";
import { type DeliveryOracle, formatPayload, type MessageName, parsePayload } from "./oracle.ts";
import type { Pace } from "./pace.ts";
import { sleep } from "./raft-processes.ts";
import type { Packet } from "./raw-client.ts";
import { grantedOf, WanderingClient, type World } from "./wandering-client.ts";

export type Life = World & {
  readonly oracle: DeliveryOracle;
  readonly pace: Pace;
  /** When each ack came, and for which publisher. */
  readonly acks: Array<{ readonly atMs: number; readonly publisher: string }>;
  /** Nobody begins anything new. */
  isCalm: boolean;
};

/** What a topic of a writer says: `retained` ones are kept by the broker. */
export const topicsOf = (name: string) => ({
  plain: [`f/${name}/a`, `f/${name}/b`],
  retained: [`f/${name}/r/1`, `f/${name}/r/2`],
});

type UnderWay = {
  readonly id: number;
  readonly message: MessageName;
  readonly isRetained: boolean;
  readonly begunMs: number;
  isReceived: boolean;
  sinceMs: number;
};

const windowMax = 4;

/** Publishes numbered messages, or what it is asked to. */
export class Writer extends WanderingClient {
  readonly life: Life;
  readonly qos: 1 | 2;
  readonly isIdle: boolean;
  acked = 0;
  refused = 0;
  /** When the last message that was acked had begun. */
  servedMs = 0;
  readonly ackedMessages: MessageName[] = [];
  /** By topic: the highest number. */
  readonly lastAcked = new Map<string, number>();
  readonly #underWay: UnderWay[] = [];
  #asked: Array<{ readonly topic: string; readonly told: (isAcked: boolean) => void }> = [];
  readonly #told = new Map<MessageName, (isAcked: boolean) => void>();
  #nextId = 1;

  /** `isIdle`: it sends only what it is asked to. */
  constructor(life: Life, name: string, random: SeededRandom, qos: 1 | 2, isIdle = false) {
    super(life, name, random);
    this.life = life;
    this.qos = qos;
    this.isIdle = isIdle;
  }

  /** Whether it was acked; the message is the next of the topic. */
  publish(topic: string): Promise<boolean> {
    return new Promise((told) => this.#asked.push({ topic, told }));
  }

  override isBusy(): boolean {
    return this.#underWay.length > 0 || this.#asked.length > 0;
  }

  protected override isKeptWaiting(forMs: number): boolean {
    const [oldest] = this.#underWay;
    return oldest !== undefined && performance.now() - oldest.sinceMs > forMs;
  }

  protected override async turn(): Promise<void> {
    const { random } = this;
    if (this.#underWay.length < windowMax) this.#begin();
    if (random.chance(0.01)) await this.moveTo(this.anyNode());
    await sleep(random.between(10, 60));
    await this.life.pace.rest();
  }

  protected override welcomed(): void {
    for (const each of this.#underWay) this.#send(each, true);
  }

  protected override got(packet: Packet): void {
    if (packet.cmd !== "puback" && packet.cmd !== "pubrec" && packet.cmd !== "pubcomp") return;
    const at = this.#underWay.findIndex(({ id }) => id === packet.messageId);
    const found = this.#underWay[at];
    if (found === undefined) return;
    if (packet.cmd !== "pubcomp") {
      const isRefused = (packet.reasonCode ?? 0) >= 0x80;
      if (isRefused) {
        this.refused++;
        this.life.oracle.refused(found.message);
        this.#over(at, false);
        // Others may have a majority.
        this.leave();
        return;
      }
      const { message } = found;
      this.acked++;
      this.servedMs = found.begunMs;
      this.ackedMessages.push(message);
      const last = this.lastAcked.get(message.topic) ?? 0;
      this.lastAcked.set(message.topic, Math.max(last, message.sequence));
      this.life.oracle.acked(message);
      this.life.acks.push({ atMs: performance.now(), publisher: this.clientId });
    }
    if (packet.cmd !== "pubrec") return this.#over(at, true);
    found.isReceived = true;
    this.#send(found, false);
  }

  #over(at: number, isAcked: boolean): void {
    const [found] = this.#underWay.splice(at, 1);
    if (found === undefined) return;
    this.#told.get(found.message)?.(isAcked);
    this.#told.delete(found.message);
  }

  #begin(): void {
    const { random, life, clientId } = this;
    const asked = this.#asked.shift();
    const topics = topicsOf(clientId);
    const isRetained = asked === undefined && random.chance(0.3);
    if (asked === undefined && (life.isCalm || this.isIdle)) return;
    const topic = asked?.topic ?? random.pick(isRetained ? topics.retained : topics.plain);
    const message = life.oracle.nextMessage(clientId, topic);
    if (asked !== undefined) this.#told.set(message, asked.told);
    while (this.#underWay.some(({ id }) => id === this.#nextId)) this.#stepId();
    const times = { begunMs: performance.now(), sinceMs: 0 };
    const each = { id: this.#nextId, message, isRetained, isReceived: false, ...times };
    this.#stepId();
    this.#underWay.push(each);
    this.#send(each, false);
  }

  /** Few ids: each is soon another message's. */
  #stepId(): void {
    this.#nextId = (this.#nextId % (2 * windowMax)) + 1;
  }

  #send(each: UnderWay, dup: boolean): void {
    const { id: messageId, message, isRetained: retain } = each;
    each.sinceMs = performance.now();
    if (each.isReceived) {
      this.say({ cmd: "pubrel", messageId });
      return;
    }
    this.life.oracle.sent(message, this.qos);
    const { topic } = message;
    const payload = formatPayload(message);
    this.say({ cmd: "publish", topic, payload, qos: this.qos, dup, retain, messageId });
  }
}

/** Reads all there is, and keeps what came under `audit/` and `will/`. */
export class Reader extends WanderingClient {
  readonly life: Life;
  readonly qos: 1 | 2;
  readonly filters: readonly string[];
  isSubscribed = false;
  /** By payload, of topics that the oracle knows nothing of: how often, repeats left out. */
  readonly seen = new Map<string, number>();
  received = 0;
  repeats = 0;
  /** Exchanges at QoS 2 that are not over: what came under each id. */
  readonly #open = new Map<number, string>();
  #subscribedMs = 0;

  constructor(life: Life, name: string, random: SeededRandom, qos: 1 | 2, filters: string[]) {
    super(life, name, random);
    this.life = life;
    this.qos = qos;
    this.filters = filters;
  }

  override isBusy(): boolean {
    return false;
  }

  protected override isKeptWaiting(forMs: number): boolean {
    return !this.isSubscribed && performance.now() - this.#subscribedMs > forMs;
  }

  protected override async turn(): Promise<void> {
    const { random } = this;
    await sleep(50);
    await this.life.pace.rest();
    if (this.life.isCalm || !random.chance(0.03)) return;
    if (random.chance(0.4)) this.leave();
    await this.moveTo(this.anyNode());
  }

  protected override welcomed(): void {
    if (this.isSubscribed) return;
    this.#subscribedMs = performance.now();
    const subscriptions = this.filters.map((topic) => ({ topic, qos: this.qos }));
    this.say({ cmd: "subscribe", messageId: 1, subscriptions });
  }

  protected override got(packet: Packet): void {
    if (packet.cmd === "suback") {
      if (grantedOf(packet).every((code) => code < 0x80)) this.isSubscribed = true;
      else this.leave();
    }
    if (packet.cmd === "pubrel") {
      const messageId = packet.messageId as number;
      this.#open.delete(messageId);
      this.say({ cmd: "pubcomp", messageId });
    }
    if (packet.cmd === "publish") this.#take(packet);
  }

  #take(packet: IPublishPacket): void {
    const { qos } = packet;
    const packetId = packet.messageId as number;
    const text = packet.payload.toString();
    const where = `${this.clientId} at node ${this.at?.node}: ${text} under ${packetId}`;
    if (qos === 2) {
      const open = this.#open.get(packetId);
      if (open !== undefined && open !== text) {
        this.life.faults.push(`${where}, which ${open} still has`);
      }
      this.#open.set(packetId, text);
      this.say({ cmd: "pubrec", messageId: packetId });
      if (open === text) {
        this.repeats++;
        return;
      }
    } else if (qos === 1) this.say({ cmd: "puback", messageId: packetId });
    this.received++;
    this.took(packet, text);
  }

  /** Not what is sent again within an exchange at QoS 2. */
  protected took(packet: IPublishPacket, text: string): void {
    const { topic, qos, dup } = packet;
    const packetId = packet.messageId as number;
    const message = parsePayload(text);
    if (message === undefined || !topic.startsWith("f/")) {
      const times = this.seen.get(text) ?? 0;
      if (times === 0 || !dup) this.seen.set(text, times + 1);
      return;
    }
    const { clientId: session, connection } = this;
    const atNs = process.hrtime.bigint();
    this.life.oracle.received({ ...message, session, qos, dup, packetId, connection, atNs });
  }
}

/** Subscribes and unsubscribes; what is published meanwhile shall come, or not come. */
export class Churner extends WanderingClient {
  readonly life: Life;
  readonly #prober: Writer;
  readonly #topic: string;
  /** Payloads that may come. */
  readonly #wanted = new Set<string>();
  readonly #got = new Set<string>();
  #isWanted = false;
  #phase: "idle" | "subscribe" | "unsubscribe" | "probe" | "wait" = "idle";
  #sinceMs = 0;
  #sequence = 0;
  cycles = 0;

  constructor(life: Life, name: string, random: SeededRandom, prober: Writer) {
    super(life, name, random);
    this.life = life;
    this.#prober = prober;
    this.#topic = `churn/${name}`;
  }

  get phase(): string {
    return `${this.#phase} ${this.#sequence} for ${Math.round(performance.now() - this.#sinceMs)} ms`;
  }

  override isBusy(): boolean {
    return this.#phase !== "idle";
  }

  protected override isKeptWaiting(forMs: number): boolean {
    const isAsking = this.#phase === "subscribe" || this.#phase === "unsubscribe";
    return isAsking && performance.now() - this.#sinceMs > forMs;
  }

  protected override async turn(): Promise<void> {
    const { random } = this;
    if (this.#phase === "idle" && !this.life.isCalm) {
      this.#isWanted = !this.#isWanted;
      this.#phase = this.#isWanted ? "subscribe" : "unsubscribe";
      this.#ask();
    }
    if (this.#phase === "wait" && this.#got.has(this.#name())) this.#phase = "idle";
    if (random.chance(0.02)) await this.moveTo(this.anyNode());
    await sleep(random.between(20, 60));
    await this.life.pace.rest();
  }

  protected override welcomed(): void {
    if (this.#phase === "subscribe" || this.#phase === "unsubscribe") this.#ask();
  }

  protected override got(packet: Packet): void {
    const isDone =
      (packet.cmd === "suback" && this.#phase === "subscribe") ||
      (packet.cmd === "unsuback" && this.#phase === "unsubscribe");
    if (isDone) {
      const codes = (packet as { granted?: number[] }).granted ?? [];
      if (codes.some((code) => code >= 0x80)) this.leave();
      else void this.#probe();
    }
    if (packet.cmd !== "publish") return;
    if (packet.qos === 1) this.say({ cmd: "puback", messageId: packet.messageId as number });
    const message = parsePayload(packet.payload.toString());
    if (message === undefined || message.topic !== this.#topic) return;
    const name = packet.payload.toString();
    this.#got.add(name);
    if (!this.#wanted.has(name)) {
      this.life.faults.push(`${this.clientId} got ${name}, published after its UNSUBACK`);
    }
  }

  #ask(): void {
    this.#sinceMs = performance.now();
    const filter = "churn/+";
    if (this.#phase === "subscribe") {
      this.say({ cmd: "subscribe", messageId: 7, subscriptions: [{ topic: filter, qos: 1 }] });
    } else this.say({ cmd: "unsubscribe", messageId: 7, unsubscriptions: [filter] });
  }

  #name(sequence = this.#sequence): string {
    const { clientId: publisher } = this.#prober;
    return formatPayload({ publisher, topic: this.#topic, sequence });
  }

  /** The prober is at any node. */
  async #probe(): Promise<void> {
    this.#phase = "probe";
    this.#sinceMs = performance.now();
    this.cycles++;
    const sequence = ++this.#sequence;
    if (this.#isWanted) this.#wanted.add(this.#name(sequence));
    const isAcked = await this.#prober.publish(this.#topic);
    // What was refused may still be stored, when it is wanted again.
    if (!isAcked) this.#wanted.add(this.#name(sequence));
    this.#sinceMs = performance.now();
    this.#phase = this.#isWanted && isAcked ? "wait" : "idle";
  }
}

/** Each connection of it has a will of its own, and it stays away until that has come. */
export class Mortal extends WanderingClient {
  readonly life: Life;
  readonly #isSeen: (text: string) => boolean;
  #attempts = 0;
  /** Wills of connections that were accepted: each must come, once. */
  readonly deaths: string[] = [];
  state = "";

  constructor(life: Life, name: string, random: SeededRandom, isSeen: (text: string) => boolean) {
    super(life, name, random);
    this.life = life;
    this.#isSeen = isSeen;
  }

  override async live(): Promise<void> {
    while (!this.life.isCalm) {
      if (!(await this.moveTo(this.anyNode()))) {
        await sleep(50);
        continue;
      }
      const text = this.#will();
      const { random } = this;
      this.state = `lives with ${text} at node ${this.at?.node}`;
      for (let turns = random.between(10, 60); turns > 0 && this.isIn; turns--) await sleep(100);
      this.leave(false);
      this.deaths.push(text);
      this.state = `waits for ${text}, of node ${this.at?.node}`;
      while (!this.#isSeen(text) && !this.life.isOver) await sleep(50);
      this.state = "";
    }
  }

  #will(): string {
    return `${this.clientId} dies ${this.#attempts}`;
  }

  protected override connectPacket(): Partial<IConnectPacket> {
    this.#attempts++;
    const will = { topic: `will/${this.clientId}`, payload: Buffer.from(this.#will()) };
    return { will: { ...will, qos: 2, retain: false } };
  }

  override isBusy(): boolean {
    return this.state !== "";
  }

  protected override isKeptWaiting(): boolean {
    return false;
  }

  protected override async turn(): Promise<void> {
    // Its life is its own.
  }

  protected override welcomed(): void {
    // It only lives and dies.
  }

  protected override got(): void {
    // It reads nothing.
  }
}
