// One history of a simulated cluster whose routed database is made and dropped by force again and again,
// while nodes die and durable clients publish, read and move (docs/decisions/028-dropping-a-database.md).
//
// Judged: no stored copy comes twice at QoS 2, and there is a second one only of what its publisher
// repeated across a drop; a packet id that a reader holds is not given to another message; what was
// acked comes, unless a drop may have taken it.

import type { ByteConnection, SeededRandom } from "../../src/base/index.ts";
import {
  decodeContextDefault,
  decodePacket,
  encodePacket,
  type Packet,
  PacketFramer,
  type PublishAckType,
} from "../../src/mqtt/index.ts";
import { owedReaders } from "../../src/session/index.ts";
import { MqttCluster, type MqttMachine } from "./mqtt-cluster.ts";
import { publishPacket, subscribePacket } from "./sim-client.ts";

type Sent = {
  readonly text: string;
  readonly topic: string;
  readonly qos: 1 | 2;
  readonly firstMs: number;
  lastMs: number;
  isAcked: boolean;
};

type World = {
  readonly cluster: MqttCluster;
  readonly sent: Map<string, Sent>;
  readonly faults: string[];
  readonly story: string[];
  /** From the request of a drop to its answer. */
  readonly drops: { fromMs: number; toMs: number }[];
  isCalm: boolean;
};

const metrics = { name: "metrics", shards: 2, topics: ["m/#"] };
const turnMs = 25;
const patienceMs = 4_000;
/** For so long behind its answer a node may not have heard of a drop. */
const lateMs = 4_000;
const failureMin = 0x80;

function note({ cluster, story }: World, text: string): void {
  story.push(`${cluster.clock.elapsedMs().toFixed(1)} ${text}`);
}

/** A durable client that goes to any node when it has lost its own, or likes to. */
abstract class Roamer {
  readonly name: string;
  protected readonly world: World;
  protected readonly random: SeededRandom;
  #transport: ByteConnection | undefined;
  #dial = 0;
  #isReady = false;
  #hadSession = false;
  /** When it dials anew, unless it hears something. */
  #dueMs = 0;

  constructor(world: World, name: string) {
    this.world = world;
    this.name = name;
    this.random = world.cluster.random.split(name);
  }

  turn(): void {
    if (this.nowMs >= this.#dueMs) this.#connect();
    else if (!this.#isReady) return;
    else if (!this.world.isCalm && this.random.chance(0.015)) {
      this.#leave(this.random.pick([0, 0, 200, 2_000]));
    } else {
      if (this.#dueMs - this.nowMs < patienceMs / 2) this.say({ type: "pingreq" });
      this.act();
    }
  }

  /** Hears nothing from now on, and soon goes elsewhere. */
  stumble(): void {
    this.note("stumbles");
    this.#dial++;
    this.#isReady = false;
    this.#dueMs = this.nowMs + this.random.pick([0, 30, 100, 400]);
  }

  protected abstract act(): void;
  protected abstract welcomed(): void;
  protected abstract got(packet: Packet): void;

  protected get nowMs(): number {
    return this.world.cluster.clock.elapsedMs();
  }

  protected say(packet: Packet): void {
    this.#transport?.write(encodePacket(packet, 5));
  }

  protected ack(type: PublishAckType, packetId: number): void {
    this.note(`says ${type} #${packetId}`);
    this.say({ type, packetId, reasonCode: 0, properties: {} });
  }

  protected note(text: string): void {
    note(this.world, `${this.name} ${text}`);
  }

  protected fault(text: string): void {
    this.note(`FAULT ${text}`);
    this.world.faults.push(`${this.name}: ${text}`);
  }

  #leave(forMs: number): void {
    this.note("leaves");
    this.#dial++;
    this.#transport?.destroy();
    this.#transport = undefined;
    this.#isReady = false;
    this.#dueMs = this.nowMs + forMs;
  }

  #connect(): void {
    this.#leave(patienceMs);
    const { machines, network } = this.world.cluster;
    const { host, port } = this.random.pick(machines);
    const dial = this.#dial;
    const lost = (): void => {
      if (dial === this.#dial) this.#leave(100);
    };
    const context = { ...decodeContextDefault, sender: "server", version: 5 } as const;
    const framer = new PacketFramer(1 << 20, {
      onFrame: (bytes, start, bodyStart, end) => {
        if (dial === this.#dial) this.#heard(decodePacket(bytes, start, bodyStart, end, context));
        return true;
      },
      onHeader: () => undefined,
      onFault: (error) => this.fault(String(error)),
    });
    this.note(`dials ${host}`);
    network
      .host(this.name)
      .connect({ host, port }, (transport) => {
        if (dial === this.#dial) this.#greet(transport);
        else transport.destroy();
        return { onData: (bytes) => framer.push(bytes), onDrain: () => undefined, onClose: lost };
      })
      .catch(lost);
  }

  #greet(transport: ByteConnection): void {
    this.#transport = transport;
    const properties = { sessionExpiryS: 3600, receiveMaximum: this.random.pick([2, 8, 100]) };
    const session = { clientId: this.name, cleanStart: false, keepAliveS: 0, properties };
    this.say({ type: "connect", level: 5, bridge: false, ...session });
  }

  #heard(packet: Packet): void {
    this.#dueMs = this.nowMs + patienceMs;
    if (packet.type !== "connack") this.got(packet);
    else if (packet.reasonCode >= failureMin) this.#leave(100);
    else {
      if (this.#hadSession && !packet.sessionPresent) this.fault("its session is gone");
      this.#hadSession = this.#isReady = true;
      this.note("is connected");
      this.welcomed();
    }
  }
}

class Writer extends Roamer {
  readonly unfinished = new Map<number, Sent>();
  #count = 0;
  #sendings = 0;

  protected act(): void {
    // Few ids, so that evidence which stays behind would swallow a later message.
    const packetId = 1 + this.random.below(6);
    if (this.world.isCalm || this.unfinished.has(packetId) || this.random.chance(0.4)) return;
    const text = `${this.name}-${++this.#count}`;
    const topic = `${this.random.pick(["m", "m", "n"])}/${this.name}`;
    const qos = this.random.pick([1, 2, 2] as const);
    const sent = { text, topic, qos, firstMs: this.nowMs, lastMs: this.nowMs, isAcked: false };
    this.world.sent.set(text, sent);
    this.unfinished.set(packetId, sent);
    this.#send(packetId, sent);
  }

  protected welcomed(): void {
    for (const [packetId, sent] of this.unfinished) {
      if (sent.isAcked) this.ack("pubrel", packetId);
      else this.#send(packetId, sent);
    }
  }

  protected got(packet: Packet): void {
    if (packet.type !== "puback" && packet.type !== "pubrec" && packet.type !== "pubcomp") return;
    const { type, packetId, reasonCode } = packet;
    const sent = this.unfinished.get(packetId);
    this.note(`gets ${type} #${packetId} of ${sent?.text}: ${reasonCode}`);
    if (sent === undefined) return;
    sent.isAcked ||= reasonCode < failureMin;
    if (type === "pubrec" && sent.isAcked) this.ack("pubrel", packetId);
    else this.unfinished.delete(packetId);
  }

  #send(packetId: number, sent: Sent): void {
    const { topic, text, qos } = sent;
    sent.lastMs = this.nowMs;
    const dup = sent.lastMs > sent.firstMs;
    this.note(`publishes ${text} on ${topic} q${qos} #${packetId}${dup ? " again" : ""}`);
    // A reader can tell a second copy in the store from a second delivery of one.
    this.say(publishPacket(topic, `${text} ${++this.#sendings}`, qos, { packetId, dup }));
  }
}

class Reader extends Roamer {
  isSubscribed = false;
  /** Second deliveries that a repeat behind a drop explains. */
  excused = 0;
  readonly seen = new Set<string>();
  readonly #copies = new Set<string>();
  readonly #held = new Map<number, string>();
  #owed: [PublishAckType, number][] = [];

  protected act(): void {
    if (!this.world.isCalm && this.random.chance(0.6)) return;
    for (const [type, packetId] of this.#owed.splice(0)) this.ack(type, packetId);
  }

  protected welcomed(): void {
    this.#owed = [];
    if (!this.isSubscribed) this.say(subscribePacket("+/+", 2));
  }

  protected got(packet: Packet): void {
    if (packet.type === "suback") this.isSubscribed = true;
    if (packet.type === "pubrel") {
      this.note(`gets pubrel #${packet.packetId}`);
      this.#held.delete(packet.packetId);
      this.#owed.push(["pubcomp", packet.packetId]);
    }
    if (packet.type !== "publish") return;
    const { packetId, qos, dup } = packet;
    const copy = packet.payload.toString();
    const text = copy.slice(0, copy.indexOf(" "));
    this.note(`gets ${copy} q${qos} #${packetId}${dup ? " dup" : ""}`);
    this.#owed.push([qos === 1 ? "puback" : "pubrec", packetId]);
    const held = this.#held.get(packetId);
    if (held !== undefined && held !== copy) this.fault(`the id of ${held} was given to ${copy}`);
    if (qos === 2 && held === undefined) {
      this.#held.set(packetId, copy);
      if (this.#copies.has(copy)) this.fault(`got the copy ${copy} twice`);
      else if (this.seen.has(text)) this.#gotTwice(this.world.sent.get(text)!);
    }
    this.seen.add(text);
    this.#copies.add(copy);
  }

  #gotTwice({ text, topic, firstMs, lastMs }: Sent): void {
    const isAcross = this.world.drops.some(({ fromMs, toMs }) => {
      return firstMs <= toMs + lateMs && lastMs >= fromMs;
    });
    this.note(`has ${text} twice`);
    if (topic.startsWith("m/") && lastMs > firstMs && isAcross) this.excused++;
    else this.fault(`got ${text} twice`);
  }
}

/** Makes the database, or drops it as the HTTP API does. A node that dies never answers. */
async function operate(world: World, { name, parts, node }: MqttMachine): Promise<void> {
  if (node === undefined || parts?.broker === undefined) return;
  const { store, broker } = parts;
  const { clock } = world.cluster;
  if (!store.operator.databases().some((each) => each.name === metrics.name)) {
    note(world, `${name} makes the database`);
    await store.operator.createDatabase(metrics);
    return;
  }
  const drop = { fromMs: clock.elapsedMs(), toMs: Number.POSITIVE_INFINITY };
  world.drops.push(drop);
  note(world, `${name} drops the database`);
  await store.operator.dropDatabase(metrics.name, {
    force: true,
    owedIn: (shards) => owedReaders(store, shards),
    giveUp: (shards) => broker.sessions.inspector.giveUp(shards),
  });
  drop.toMs = clock.elapsedMs();
  note(world, `${name} has dropped the database`);
}

function strike(world: World, random: SeededRandom): void {
  const { machines, clock } = world.cluster;
  if (machines.some(({ node }) => node === undefined)) return;
  const machine = random.pick(machines);
  if (random.chance(0.5)) {
    const isCut = random.chance(0.3);
    note(world, `${machine.name} is ${isCut ? "cut off" : "slow"}`);
    const mend = isCut ? world.cluster.cut(machine) : machine.crawl(random.pick([0, 20]), 60);
    clock.schedule(random.pick([200, 1_500]), mend);
    return;
  }
  note(world, `${machine.name} dies`);
  machine.die(random.pick(["kill", "kill", "power"] as const));
  clock.schedule(random.pick([100, 1_000, 4_000]), () => machine.begin());
}

export async function runDrops(seed: string) {
  const cluster = new MqttCluster(seed);
  const { clock, machines } = cluster;
  const world: World = { cluster, sent: new Map(), faults: [], story: [], drops: [], isCalm: true };
  const random = cluster.random.split("drops");
  const readers = ["r1", "r2", "r3"].map((name) => new Reader(world, name));
  const writers = ["w1", "w2"].map((name) => new Writer(world, name));
  const turn = async (): Promise<void> => {
    for (const client of [...readers, ...writers]) client.turn();
    await clock.advance(turnMs);
  };
  const lacking = (): string[] => [
    ...writers.flatMap(({ unfinished }) => [...unfinished.values()].map((s) => `${s.text} hangs`)),
    ...[...world.sent.values()].flatMap(({ text, topic, isAcked, firstMs }) => {
      const mayBeDropped =
        topic.startsWith("m/") && world.drops.some((d) => firstMs <= d.toMs + lateMs);
      if (!isAcked || mayBeDropped) return [];
      return readers
        .filter(({ seen }) => !seen.has(text))
        .map(({ name }) => `${name} lacks ${text}`);
    }),
  ];
  try {
    await cluster.start();
    await clock.advance(2_000);
    while (!readers.every(({ isSubscribed }) => isSubscribed)) await turn();
    world.isCalm = false;
    for (let left = 600; left > 0; left--) {
      if (random.chance(0.05)) {
        for (const client of [...readers, ...writers]) {
          if (random.chance(0.25)) clock.schedule(random.below(30), () => client.stumble());
        }
        operate(world, random.pick(machines)).catch((error) => note(world, String(error)));
        if (random.chance(0.15)) clock.schedule(random.below(30), () => strike(world, random));
      }
      if (random.chance(0.002)) strike(world, random);
      await turn();
    }
    world.isCalm = true;
    await clock.advance(5_000);
    await cluster.settled();
    for (let left = 2_400; left > 2_300 || (left > 0 && lacking().length > 0); left--) await turn();
    const failures = machines.flatMap(({ name, failure }) =>
      failure ? `${name}: ${failure}` : [],
    );
    return {
      faults: [...world.faults, ...failures, ...lacking()],
      story: world.story,
      events: machines.flatMap(({ name, events }) => events.map((event) => ({ name, ...event }))),
      drops: world.drops.filter(({ toMs }) => Number.isFinite(toMs)).length,
      sent: world.sent.size,
      excused: readers.reduce((sum, { excused }) => sum + excused, 0),
    };
  } finally {
    cluster.end();
  }
}
