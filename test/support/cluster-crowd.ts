// The clients of a cluster that is being struck, and the judge of what they have seen. Durable
// publishers and readers wander between the nodes, two subscribe and unsubscribe all the time, retained
// topics are written from everywhere, shared groups lose members, and clients die with wills.

import { expect } from "vitest";
import type { SeededRandom } from "../../src/base/index.ts";
import { Churner, type Life, Mortal, Reader, topicsOf, Writer } from "./cluster-clients.ts";
import { Share } from "./cluster-sharers.ts";
import type { MqttProcesses, ServingProcess } from "./mqtt-processes.ts";
import { DeliveryOracle, formatPayload, formatReport, parsePayload } from "./oracle.ts";
import { Pace } from "./pace.ts";
import type { Links } from "./raft-links.ts";
import { sleep } from "./raft-processes.ts";
import { RawClient } from "./raw-client.ts";
import { type Besieged, gapsOf, type Span } from "./siege.ts";
import type { Struck } from "./strikes.ts";

/** What is retained is refused with 0x83 where no majority says who wants it (docs/decisions/093). */
const isRetained = (topic: string): boolean => topic.includes("/r/");

export class Crowd implements Besieged {
  readonly cluster: MqttProcesses;
  readonly nodes: readonly ServingProcess[];
  readonly links: Links;
  readonly pace = new Pace();
  readonly life: Life;
  readonly writers: Writer[];
  readonly readers: Reader[];
  readonly shares: Share[];
  readonly churners: Churner[];
  readonly mortals: Mortal[];
  readonly prober: Writer;
  readonly #lives: Promise<void>[] = [];

  constructor(cluster: MqttProcesses, random: SeededRandom) {
    this.cluster = cluster;
    this.nodes = cluster.nodes;
    this.links = cluster.links;
    const life: Life = {
      ...{
        nodes: cluster.nodes,
        faults: [],
        aways: [],
        takeoversMs: [],
        isOver: false,
        pace: this.pace,
      },
      ...{ oracle: new DeliveryOracle(isRetained), acks: [], isCalm: false },
    };
    this.life = life;
    const own = (name: string) => random.split(name);
    this.writers = ([1, 2, 2, 1] as const).map(
      (qos, at) => new Writer(life, `w${at + 1}`, own(`w${at + 1}`), qos),
    );
    this.prober = new Writer(life, "prober", own("prober"), 2, true);
    const all = ["f/#", "audit/#", "will/#"];
    const some = ["f/+/r/+", "audit/+", "will/+"];
    this.readers = [
      new Reader(life, "r1", own("r1"), 2, all),
      new Reader(life, "r2", own("r2"), 1, all),
      new Reader(life, "r3", own("r3"), 2, some),
    ];
    for (const { clientId, qos, filters } of this.readers) {
      const isAll = filters === all;
      const wants = (topic: string) => topic.startsWith("f/") && (isAll || topic.includes("/r/"));
      life.oracle.addSession(clientId, qos, wants);
    }
    // What a member in memory holds at QoS 2 would end with it.
    this.shares = [
      new Share(this.writers[0]!, own("share 1"), ["faithful", "in memory"]),
      new Share(this.writers[1]!, own("share 2"), ["faithful", "fickle", "fickle"]),
    ];
    const { prober } = this;
    this.churners = ["c1", "c2"].map((name) => new Churner(life, name, own(name), prober));
    const isSeen = (text: string) => this.readers.every(({ seen }) => seen.has(text));
    this.mortals = ["m1", "m2"].map((name) => new Mortal(life, name, own(name), isSeen));
  }

  /** Resolves when all have subscribed, and publishers are served. */
  async begin(): Promise<void> {
    const { cluster, readers, writers, prober, churners, mortals, shares } = this;
    const subscribers = [...readers, ...shares.flatMap(({ members }) => members)];
    this.#lives.push(...subscribers.map((each) => each.live()));
    await cluster.until("subscribed", () => subscribers.every(({ isSubscribed }) => isSubscribed));
    this.#lives.push(...[...writers, prober, ...churners, ...mortals].map((each) => each.live()));
    await this.served();
  }

  anyLeader(random: SeededRandom): Promise<Struck | undefined> {
    return this.cluster.leader((groups) => random.pick(groups));
  }

  whole(): Promise<void> {
    return this.cluster.until("whole", () => this.cluster.isWhole());
  }

  served(): Promise<void> {
    const sinceMs = performance.now();
    const isServed = () => this.writers.every(({ servedMs }) => servedMs > sinceMs);
    return this.cluster.until("served", isServed, () => this.#owed());
  }

  replace(node: Struck): Promise<void> {
    return this.cluster.replace(node);
  }

  /** Nobody begins anything new; when all that is owed has come, it is judged. */
  async end(): Promise<void> {
    const { cluster, life, readers, writers, prober, churners, mortals, shares } = this;
    life.isCalm = true;
    await cluster.start();
    const isBusy = () =>
      [...writers, prober, ...churners, ...mortals].some((each) => each.isBusy());
    const isAllThere = () =>
      readers.every(({ clientId }) => life.oracle.missing(clientId).length === 0) &&
      shares.every((share) => share.missing().length === 0);
    await cluster.until(
      "settled",
      () => !isBusy() && isAllThere(),
      () => this.#owed(),
    );
    await this.#audit();
    life.isOver = true;
    await Promise.all(this.#lives);
    this.#judge();
  }

  /** What each still waits for. */
  #owed(): string {
    const { life, churners, mortals, readers, writers } = this;
    return [
      ...writers.map(({ clientId, at }) => `${clientId} at node ${at?.node}`),
      ...churners.map(({ clientId, phase, at }) => `${clientId} at node ${at?.node}: ${phase}`),
      ...mortals.map(({ clientId, state }) => `${clientId}: ${state}`),
      ...readers.map(({ clientId, at }) => {
        const missing = life.oracle
          .missing(clientId)
          .slice(0, 5)
          .map((each) => formatPayload(each));
        return `${clientId} at node ${at?.node} lacks ${missing.join()}`;
      }),
      ...this.shares.map((share) => `${share.filter} lacks ${share.missing().slice(0, 5).join()}`),
      ...life.faults,
    ].join("\n");
  }

  /** Whatever is published at any node reaches each subscription, and retained ones are equal. */
  async #audit(): Promise<void> {
    const { cluster, readers, life } = this;
    const live = await Promise.all(cluster.nodes.map((node) => Live.connect(node, "audit/#")));
    const texts: string[] = [];
    for (const node of cluster.nodes) {
      const publisher = await Live.connect(node);
      for (const qos of [1, 2] as const) {
        const text = `audit of node ${node.node} at QoS ${qos}`;
        texts.push(text);
        await publisher.publish(`audit/${node.node}`, text, qos);
      }
      expect(publisher.reasons, `${publisher.node} is refused\n${cluster.told()}`).toEqual([0, 0]);
      await publisher.close();
    }
    const lacking = (): string[] => [
      ...readers.flatMap(({ clientId, seen }) =>
        texts.filter((text) => seen.get(text) !== 1).map((text) => `${clientId} lacks ${text}`),
      ),
      ...live.flatMap(({ node, payloads }) =>
        texts.filter((text) => !payloads.includes(text)).map((text) => `${node} lacks ${text}`),
      ),
    ];
    await cluster.until(
      "audited",
      () => lacking().length === 0,
      () => lacking().join("\n"),
    );
    for (const each of live) await each.close();
    await this.#auditRetained();
    expect(life.faults).toEqual([]);
  }

  async #auditRetained(): Promise<void> {
    const { cluster, writers } = this;
    const topics = writers.flatMap(({ clientId }) => topicsOf(clientId).retained);
    const held: string[] = [];
    for (const node of cluster.nodes) {
      const reader = await Live.connect(node, "f/+/r/+");
      await cluster.until("retained", () => reader.retained.size === topics.length);
      held.push(JSON.stringify([...reader.retained].sort()));
      for (const writer of writers) {
        for (const topic of topicsOf(writer.clientId).retained) {
          const sequence = parsePayload(reader.retained.get(topic) ?? "")?.sequence ?? 0;
          const last = writer.lastAcked.get(topic) ?? 0;
          if (sequence < last) {
            this.life.faults.push(
              `retained ${topic} at node ${node.node}: ${sequence}, not ${last}`,
            );
          }
        }
      }
      await reader.close();
    }
    expect(new Set(held).size, held.join("\n")).toBe(1);
  }

  #judge(): void {
    const { life, readers, mortals, cluster } = this;
    for (const { clientId, seen, qos } of readers) {
      for (const mortal of mortals) {
        for (const death of mortal.deaths) {
          const times = seen.get(death) ?? 0;
          if (times === 0) life.faults.push(`${clientId} never got ${death}`);
        }
      }
      for (const [text, times] of seen) {
        if (times > 1 && qos === 2) life.faults.push(`${clientId} got ${times} times ${text}`);
      }
    }
    for (const { node, crashes } of [...cluster.nodes, ...cluster.gone]) {
      for (const crash of crashes) life.faults.push(`node ${node} ended: ${crash}`);
    }
    expect(life.faults, cluster.told()).toEqual([]);
    const report = life.oracle.check();
    expect(report.faults, formatReport(report)).toEqual([]);
  }

  /** Times without an ack of a publisher, and without a connection of anybody. */
  waits(): Span[] {
    const { acks, aways } = this.life;
    return [...gapsOf(acks.filter(({ publisher }) => publisher !== "prober")), ...aways];
  }

  /** After a failure too: all clients go. */
  [Symbol.dispose](): void {
    const { life, readers, writers, prober, churners, mortals, shares } = this;
    life.isCalm = life.isOver = true;
    const sharers = shares.flatMap(({ members }) => members);
    for (const each of [...readers, ...writers, prober, ...churners, ...mortals, ...sharers]) {
      each.leave(false);
    }
  }

  toString(): string {
    const { writers, readers, churners, mortals } = this;
    const sum = (numbers: readonly number[]): number =>
      numbers.reduce((all, each) => all + each, 0);
    return [
      `${sum(writers.map(({ acked }) => acked))} acked, ${sum(writers.map((w) => w.refused))} refused`,
      `${sum(readers.map(({ received }) => received))} received`,
      `${this.life.takeoversMs.length} takeovers`,
      ...this.shares.map(({ writer, members, leavings }) => {
        const parts = members.map(({ received }) => received).join(" + ");
        return `${parts} shared at QoS ${writer.qos}, members left ${leavings} times`;
      }),
      `${sum(churners.map(({ cycles }) => cycles))} times (un)subscribed`,
      `${sum(mortals.map(({ deaths }) => deaths.length))} wills`,
    ].join("; ");
  }
}

/** A client in memory that stays at one node. */
class Live {
  readonly node: string;
  readonly #client: RawClient;
  readonly payloads: string[] = [];
  readonly retained = new Map<string, string>();
  /** Of acks. */
  readonly reasons: number[] = [];
  #acks = 0;
  #subacks = 0;

  private constructor(node: string, client: RawClient) {
    this.node = node;
    this.#client = client;
    client.handle(({ packet }) => {
      if (packet?.cmd === "puback" || packet?.cmd === "pubcomp") this.#acks++;
      if (packet?.cmd === "puback" || packet?.cmd === "pubrec") {
        this.reasons.push(packet.reasonCode ?? 0);
      }
      if (packet?.cmd === "pubrec") {
        client.sendPacket({ cmd: "pubrel", messageId: packet.messageId as number });
      }
      if (packet?.cmd === "suback") this.#subacks++;
      if (packet?.cmd !== "publish") return;
      this.payloads.push(packet.payload.toString());
      if (packet.retain) this.retained.set(packet.topic, packet.payload.toString());
    });
  }

  static async connect(node: ServingProcess, filter?: string): Promise<Live> {
    const client = await RawClient.open(node.mqttPort ?? 0, 5, node.host);
    const connack = await client.connect({ clientId: `live ${node.node} ${filter}` });
    expect(connack.reasonCode).toBe(0);
    const live = new Live(`a client in memory at node ${node.node}`, client);
    if (filter !== undefined) {
      const subscriptions = [{ topic: filter, qos: 0 as const }];
      client.sendPacket({ cmd: "subscribe", messageId: 1, subscriptions });
      await live.#until(() => live.#subacks > 0);
    }
    return live;
  }

  async publish(topic: string, payload: string, qos: 1 | 2): Promise<void> {
    const acks = this.#acks;
    const packet = { cmd: "publish", topic, payload, qos, dup: false, retain: false } as const;
    this.#client.sendPacket({ ...packet, messageId: 9 });
    await this.#until(() => this.#acks > acks);
  }

  async #until(isDone: () => boolean): Promise<void> {
    const endMs = performance.now() + 60_000;
    while (!isDone()) {
      if (performance.now() > endMs) throw new Error(`${this.node} gets no answer`);
      await sleep(10);
    }
  }

  close(): Promise<void> {
    return this.#client.close();
  }
}
