// MQTT at three real processes of a cluster under kill -9, SIGSTOP, cuts and held links, a full disk and
// restarts: durable publishers and readers wander between the nodes, one subscribes and unsubscribes all
// the time, retained topics are written from everywhere, shared groups lose members, and clients die
// with wills. The closing lines say what ran.

import { spawnSync } from "node:child_process";
import { closeSync, mkdirSync, openSync, rmSync, writeSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { isLong } from "../support/amount.ts";
import {
  Churner,
  type Life,
  Mortal,
  Reader,
  topicsOf,
  Writer,
} from "../support/cluster-clients.ts";
import { Share } from "../support/cluster-sharers.ts";
import { MqttProcesses, type ServingProcess } from "../support/mqtt-processes.ts";
import { DeliveryOracle, formatPayload, formatReport, parsePayload } from "../support/oracle.ts";
import { sleep, slowdownNow } from "../support/raft-processes.ts";
import { RawClient } from "../support/raw-client.ts";
import { cutOff, kill, pause, type Strike } from "../support/strikes.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const seed = process.env.FLAGSTONE_SEED ?? "1";
const faultsAsked = Number(process.env.FLAGSTONE_FAULTS ?? (isLong ? 500 : 40));
/** A machine that is too busy for all of them does what it can, and the closing line says so. */
const strikeMsMax = isLong ? Number.POSITIVE_INFINITY : 300_000;
/** An election takes 2 to 4 s, a client notices silence after 3 s. */
const failoverMsMax = 8_000;
/** The limit leaves room for a machine that is this busy, and grows on one that is busier. */
const slowdownMax = 2;
const volume = "96m";

const config = {
  authentication: { chain: ["anonymous"] },
  log: { segmentBytes: "1MiB", spareSegmentsMax: 2 },
  databases: { messages: { shards: 2 }, state: { shards: 2 } },
  mqtt: { restartGrace: "3s", publishWait: "4s" },
};

type Named = readonly [name: string, strike: Strike<MqttProcesses>];

/** Links stand still, and all that was sent meanwhile arrives late. */
const holdUp: Strike<MqttProcesses> = async ({ nodes, links }, victim, random) => {
  for (const { node } of nodes) {
    links.hold(victim.node, node);
    links.hold(node, victim.node);
  }
  await sleep(random.between(500, 5_000));
  links.mend();
  return undefined;
};

/** Only one of the two links of a node. */
const cutOne: Strike<MqttProcesses> = async ({ nodes, links }, victim, random) => {
  const { node } = random.pick(nodes.filter(({ node }) => node !== victim.node));
  links.cut(victim.node, node);
  links.cut(node, victim.node);
  await sleep(random.between(500, 5_000));
  links.mend();
  return undefined;
};

const cutAll: Strike<MqttProcesses> = async ({ nodes, links }, _victim, random) => {
  for (const from of nodes) for (const to of nodes) links.cut(from.node, to.node);
  await sleep(random.between(500, 3_000));
  links.mend();
  return undefined;
};

const killAll: Strike<MqttProcesses> = async ({ nodes }) => {
  await Promise.all(nodes.map((node) => node.stop("SIGKILL")));
  for (const node of nodes) node.start();
  return undefined;
};

const restart: Strike<MqttProcesses> = async (_cluster, victim) => {
  await victim.stop("SIGTERM");
  victim.start();
  return undefined;
};

/** Writes until the volume takes no more. */
function fillVolume(path: string): void {
  const file = openSync(path, "w");
  try {
    for (;;) writeSync(file, Buffer.alloc(64 * 1024));
  } catch (error) {
    expect((error as NodeJS.ErrnoException).code).toBe("ENOSPC");
  } finally {
    closeSync(file);
  }
}

/** Of node 1, whose data are on a volume of their own. */
const fillUp =
  (folder: string): Strike<MqttProcesses> =>
  async ({ nodes }, _victim, random) => {
    // Not `ballast`: the node would take it for its own, and remove it.
    const filler = join(folder, "n1", "filler");
    fillVolume(filler);
    await sleep(random.between(1_000, 4_000));
    rmSync(filler);
    nodes[0]?.start();
    return undefined;
  };

/** Two thirds at a leader. */
const strikesOf = (folder: string, isMounted: boolean): readonly Named[] => [
  ["kill -9", kill],
  ["cut", cutOff(true)],
  ["SIGSTOP", pause],
  ["one-way cut", cutOff(false)],
  ["kill -9", kill],
  ["held links", holdUp],
  ["restart", restart],
  ["cut of one link", cutOne],
  ["kill -9 of all", killAll],
  isMounted ? ["full disk", fillUp(folder)] : ["kill -9", kill],
  ["SIGSTOP", pause],
  ["cut", cutOff(true)],
  ["restart", restart],
  ["cut of all links", cutAll],
];
/** What is retained is refused with 0x83 where no majority says who wants it (docs/decisions/093). */
const isRetained = (topic: string): boolean => topic.includes("/r/");
const outageNames = new Set(["kill -9 of all", "cut of all links"]);

class Siege {
  readonly cluster: MqttProcesses;
  readonly random: SeededRandom;
  readonly strikes: readonly Named[];
  readonly life: Life;
  readonly writers: Writer[];
  readonly readers: Reader[];
  readonly shares: Share[];
  readonly churners: Churner[];
  readonly mortals: Mortal[];
  readonly prober: Writer;
  readonly counts = new Map<string, number>();
  readonly slowdowns: number[] = [];
  /** Times in which no majority was up. */
  readonly outages: Array<readonly [fromMs: number, toMs: number]> = [];
  readonly #told: string[] = [];

  constructor(cluster: MqttProcesses, random: SeededRandom, strikes: readonly Named[]) {
    this.cluster = cluster;
    this.random = random;
    this.strikes = strikes;
    const life: Life = {
      ...{ nodes: cluster.nodes, faults: [], awayMs: [], isOver: false },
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

  async run(): Promise<void> {
    const { cluster, life, readers, writers, prober, churners, mortals, shares } = this;
    const subscribers = [...readers, ...shares.flatMap(({ members }) => members)];
    const lives: Promise<void>[] = subscribers.map((each) => each.live());
    await cluster.until("subscribed", () => subscribers.every(({ isSubscribed }) => isSubscribed));
    lives.push(...[...writers, prober, ...churners, ...mortals].map((each) => each.live()));
    await cluster.until("acked", () => writers.every(({ acked }) => acked > 5));
    const endMs = performance.now() + strikeMsMax;
    const isOver = (): boolean => performance.now() > endMs || life.faults.length > 0;
    for (let fault = 0; fault < faultsAsked && !isOver(); fault++) await this.#strike(fault);
    life.isCalm = true;
    for (const node of cluster.nodes) node.start();
    await cluster.until("whole", () => cluster.isWhole());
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
    await Promise.all(lives);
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
      ...this.#told,
    ].join("\n");
  }

  async #strike(fault: number): Promise<void> {
    const { cluster, random } = this;
    const [name, strike] = this.strikes[fault % this.strikes.length] as Named;
    const place = random.below(100);
    const isAimed = random.chance(0.66);
    const anyone = random.pick(cluster.nodes);
    const leader = isAimed
      ? await cluster.leader((groups) => groups[place % groups.length] as (typeof groups)[number])
      : undefined;
    const beginMs = performance.now();
    await strike(cluster, leader ?? anyone, random.split(`fault ${fault}`));
    const struckMs = performance.now();
    this.counts.set(name, (this.counts.get(name) ?? 0) + 1);
    this.slowdowns.push(slowdownNow());
    await cluster.until("whole", () => cluster.isWhole());
    this.#told.push(
      `fault ${fault}: ${name} of node ${(leader ?? anyone).node}, ` +
        `${Math.round(struckMs - beginMs)} ms, whole ${Math.round(performance.now() - struckMs)} ms later`,
    );
    if (process.env.FLAGSTONE_TELL === "1")
      console.error(new Date().toISOString(), this.#told.at(-1));
    if (outageNames.has(name)) this.outages.push([beginMs, performance.now() + failoverMsMax]);
    await sleep(random.between(300, 1_500));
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
    for (const { node, crashes } of cluster.nodes) {
      for (const crash of crashes) life.faults.push(`node ${node} ended: ${crash}`);
    }
    expect(life.faults, cluster.told()).toEqual([]);
    const report = life.oracle.check();
    expect(report.faults, formatReport(report)).toEqual([]);
  }

  /** Times without an ack of a publisher, and without a connection of anybody; while a majority was up. */
  failoversMs(): number[] {
    const { acks, awayMs } = this.life;
    const isOutage = (fromMs: number, toMs: number): boolean =>
      this.outages.some(([beginMs, endMs]) => fromMs < endMs && toMs > beginMs);
    const last = new Map<string, number>();
    const found: number[] = [];
    for (const { atMs, publisher } of acks) {
      const before = last.get(publisher) ?? atMs;
      last.set(publisher, atMs);
      if (publisher === "prober" || isOutage(before, atMs)) continue;
      if (atMs - before > 500) found.push(atMs - before);
    }
    for (const { atMs, ms } of awayMs) if (!isOutage(atMs, atMs + ms) && ms > 500) found.push(ms);
    return found.sort((one, other) => one - other);
  }

  tell(): string {
    const slowdowns = this.slowdowns.sort((one, other) => one - other);
    const slowdown = slowdowns[Math.floor(slowdowns.length * 0.75)] ?? 1;
    const failovers = this.failoversMs();
    const of = (part: number): number =>
      failovers[Math.min(failovers.length - 1, Math.floor(failovers.length * part))] ?? 0;
    const seconds = (ms: number): string => (ms / 1000).toFixed(1);
    const { writers, readers, churners, mortals } = this;
    const sum = (numbers: readonly number[]): number =>
      numbers.reduce((all, each) => all + each, 0);
    const faults = sum([...this.counts.values()]);
    const cutShort = faults < faultsAsked ? ` (CUT SHORT after ${strikeMsMax / 1000} s)` : "";
    const told = [
      `${faults} of ${faultsAsked} faults${cutShort}`,
      `${sum(writers.map(({ acked }) => acked))} acked, ${sum(writers.map((w) => w.refused))} refused`,
      `${sum(readers.map(({ received }) => received))} received`,
      `${sum(readers.map((r) => r.takeovers + r.connection))} connections and takeovers of readers`,
      ...this.shares.map(({ writer, members, leavings }) => {
        const parts = members.map(({ received }) => received).join(" + ");
        return `${parts} shared at QoS ${writer.qos}, members left ${leavings} times`;
      }),
      `${sum(churners.map(({ cycles }) => cycles))} times (un)subscribed`,
      `${sum(mortals.map(({ deaths }) => deaths.length))} wills`,
      [...this.counts].map(([name, times]) => `${times} ${name}`).join(", "),
      `fail-over of a client ${seconds(of(0.5))} s, p99 ${seconds(of(0.99))}, longest ${seconds(of(1))}`,
      `${slowdown.toFixed(1)} times slowed down`,
    ];
    // The short form shares its cores with other tests, and its p99 is one or two faults: told only.
    const limitMs = failoverMsMax * Math.max(1, slowdown / slowdownMax);
    if (isLong) expect(of(0.99), told.join("; ")).toBeLessThan(limitMs);
    return told.join("; ");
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
    const client = await RawClient.open(node.mqttPort ?? 0);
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

test("clients of three processes lose, double and reorder nothing that was acked, under any fault of one", () =>
  withTemporaryFolder(async (folder) => {
    const small = join(folder, "n1");
    mkdirSync(small);
    const isMounted =
      process.getuid?.() === 0 &&
      spawnSync("mount", ["-t", "tmpfs", "-o", `size=${volume}`, "tmpfs", small]).status === 0;
    const cluster = await MqttProcesses.prepare(folder, { config });
    const beganMs = performance.now();
    try {
      await cluster.start();
      const random = new SeededRandom(`cluster mqtt ${seed}`);
      const siege = new Siege(cluster, random, strikesOf(folder, isMounted));
      await siege.run();
      const tookS = Math.round((performance.now() - beganMs) / 1000);
      console.log(`MQTT at 3 processes, seed ${seed}: ${siege.tell()}; ${tookS} s`);
    } finally {
      await cluster.close();
      if (isMounted) spawnSync("umount", [small]);
    }
  }));
