// One history of three shared groups on a simulated cluster, whose members wander between the nodes
// while those die, stop, are cut off and lose their leaderships, each time in the middle of dealing.
//
// Checked: what was acked reaches a member of each group; at QoS 2 it reaches one member, once; a
// member that gets it again sees DUP; in the end the groups hold nothing.

import { vi } from "vitest";
import type { SeededRandom } from "../../src/base/index.ts";
import type { ConnectPacket, Packet } from "../../src/mqtt/index.ts";
import { storeError } from "./fake-store.ts";
import { MqttCluster, type MqttMachine } from "./mqtt-cluster.ts";
import { type SimClient, subscribePacket } from "./sim-client.ts";
import { createTakeoverCoverage, type Notes, Wanderer, Writer } from "./takeover-run.ts";

const strikes = [
  "kill",
  "power",
  "stop",
  "cut",
  "half cut",
  "deaf",
  "reset",
  "move",
  "doubt",
  "crawl",
] as const;
const strategies = ["round_robin", "least_inflight", "sticky", "hash_client", "hash_topic"];
const settleMs = 120_000;

type Group = {
  readonly name: string;
  readonly seen: Set<string>;
  /** Who has got it at QoS 2. */
  readonly takers: Map<string, string>;
};

type Terms = { readonly group: Group; readonly qos: 1 | 2; readonly receiveMaximum: number };

class Member extends Wanderer {
  isSubscribed = false;
  readonly #terms: Terms;
  readonly #seen = new Set<string>();
  /** Exchanges at QoS 2 that are not over, by packet id. */
  readonly #open = new Map<number, string>();

  constructor(notes: Notes, clientId: string, terms: Terms) {
    super(notes, clientId);
    this.#terms = terms;
  }

  protected override packet(): Partial<ConnectPacket> {
    const { receiveMaximum } = this.#terms;
    const sessionExpiryS = this.isDurable ? 3600 : 0;
    return { cleanStart: !this.isDurable, properties: { sessionExpiryS, receiveMaximum } };
  }

  protected override welcomed(): void {
    const { group, qos } = this.#terms;
    if (!this.isSubscribed || !this.isDurable) this.say(subscribePacket(group.name, qos));
  }

  protected override got(packet: Packet, client: SimClient): void {
    const { group, qos } = this.#terms;
    if (packet.type === "suback") this.isSubscribed = packet.reasonCodes[0] === qos;
    if (packet.type === "pubrel") {
      this.#open.delete(packet.packetId);
      client.say({ type: "pubcomp", packetId: packet.packetId, reasonCode: 0, properties: {} });
    }
    if (packet.type !== "publish") return;
    const text = packet.payload.toString();
    const where = `${this.clientId} at ${this.machine?.name}: ${text}`;
    if (packet.qos !== qos) throw new Error(`${where} comes at QoS ${packet.qos}`);
    if (this.#seen.has(text) && !packet.dup) throw new Error(`${where} comes again without DUP`);
    this.#seen.add(text);
    group.seen.add(text);
    const known = this.#open.get(packet.packetId);
    if (qos === 1 || known === text) return;
    if (known !== undefined) throw new Error(`${where} has the packet id of ${known}`);
    if (group.takers.has(text)) throw new Error(`${where} went to ${group.takers.get(text)} too`);
    group.takers.set(text, this.clientId);
    this.#open.set(packet.packetId, text);
  }
}

export class DealingRun implements Notes {
  readonly coverage = createTakeoverCoverage();
  readonly acked = new Set<string>();
  readonly #cluster: MqttCluster;
  readonly #random: SeededRandom;
  readonly #groups: Group[];
  readonly #members: Member[];
  readonly #writers = [new Writer(this, "w1", 5), new Writer(this, "w2", 3)];
  /** In memory at QoS 2: what it holds would end with it, so it stays, at a node that never dies. */
  readonly #settler: Member;
  readonly #home: MqttMachine;

  constructor(seed: number) {
    this.#cluster = new MqttCluster(`dealing ${seed}`, {
      sessions: { sharedStrategy: strategies[seed % strategies.length] },
    });
    const random = this.#cluster.random.split("history");
    this.#random = random;
    this.#home = this.#anyMachine();
    this.#groups = ["durable", "mixed", "exact"].map((name) => {
      return { name: `$share/${name}/t/#`, seen: new Set(), takers: new Map() };
    });
    const member = (clientId: string, at: number, qos: 1 | 2): Member => {
      const terms = { group: this.#groups[at]!, qos, receiveMaximum: random.pick([2, 20]) };
      const made = new Member(this, clientId, terms);
      made.isDurable = clientId.startsWith("d");
      return made;
    };
    this.#settler = member("m2", 2, 2);
    this.#members = [
      member("d1", 0, 2),
      member("d2", 0, 2),
      member("d3", 0, 2),
      member("d4", 1, 1),
      member("d5", 1, 2),
      member("m1", 1, 1),
      member("d6", 2, 2),
      this.#settler,
    ];
  }

  async run(): Promise<void> {
    const cluster = this.#cluster;
    const random = this.#random;
    try {
      await cluster.start();
      await this.#until(() => this.#members.every(({ isSubscribed }) => isSubscribed));
      // All but one: a history is dear.
      for (const left = [...strikes]; left.length > 1;) {
        await this.#burst();
        const repair = await this.#strike(left.splice(random.between(0, left.length - 1), 1)[0]!);
        await this.#burst();
        // Now and then for longer than a write is waited for.
        const isLong = random.chance(0.1);
        if (isLong) for (const writer of this.#writers) writer.leave();
        const endMs = cluster.clock.elapsedMs() + (isLong ? 18_000 : random.between(100, 6_000));
        while (cluster.clock.elapsedMs() < endMs) await this.#step(100, this.#members);
        repair();
        await cluster.settled();
        await this.#until(() => this.#writers.every(({ isIdle, isIn }) => isIdle && isIn));
        if (random.chance(0.7)) await this.#until(() => this.#missing().length === 0);
      }
      await this.#until(() => this.#missing().length === 0 && this.#holding().length === 0);
      // Nothing more comes.
      for (let step = 0; step < 20; step++) await this.#step(100);
    } finally {
      cluster.end();
    }
  }

  #anyMachine(): MqttMachine {
    return this.#random.pick(this.#cluster.machines);
  }

  /** Ends while messages are between their publishers and the members. */
  async #burst(): Promise<void> {
    const random = this.#random;
    for (let left = random.between(3, 14); left > 0; left--) {
      for (const writer of this.#writers) writer.next();
      await this.#step(random.between(1, 6));
      const member = random.pick(this.#members);
      if (member === this.#settler || !random.chance(0.15)) continue;
      await member.connect(this.#anyMachine(), true);
    }
  }

  /** Returns its repair. */
  async #strike(kind: (typeof strikes)[number]): Promise<() => void> {
    const cluster = this.#cluster;
    const { machines, network } = cluster;
    const machine = this.#anyMachine();
    const other = (than: MqttMachine) => this.#random.pick(machines.filter((one) => one !== than));
    if (kind === "doubt") {
      const spies = machines.flatMap((each) => this.#sowDoubt(each));
      return () => {
        for (const spy of spies) spy.mockRestore();
      };
    }
    if (kind === "crawl") return this.#crawl(machine);
    if (kind === "deaf") return machine.deafen(this.#random.pick(machine.groups));
    if (kind === "cut") return cluster.cut(machine);
    if (kind === "half cut") return cluster.cut(machine, [other(machine)]);
    if (kind === "move") for (const { name } of this.#groups) cluster.moveLeader(name, machine);
    else if (kind === "reset") network.reset(({ port }) => !port.endsWith(`:${machine.port}`));
    else {
      const victim = other(this.#home);
      if (kind === "stop") await victim.stop();
      else victim.die(kind);
      return () => victim.begin();
    }
    return () => undefined;
  }

  /** Members try the slow node, give up, and are served elsewhere while it still reads and claims. */
  async #crawl(machine: MqttMachine): Promise<() => void> {
    const random = this.#random;
    const repair = machine.crawl(random.between(200, 2_500), random.pick([0, 0, 50, 500]));
    const others = this.#cluster.machines.filter((other) => other !== machine);
    const some = this.#members.filter((member) => member !== this.#settler && random.chance(0.6));
    for (const member of some) await member.connect(machine, random.chance(0.5));
    await this.#step(random.below(1_000));
    for (const member of some) await member.connect(random.pick(others), true);
    for (let left = random.between(10, 50); left > 0; left--) {
      for (const writer of this.#writers) if (random.chance(0.3)) writer.next();
      await this.#step(200);
    }
    return repair;
  }

  /** Now and then a round or a write of state fails, before or after it has had its effect. */
  #sowDoubt({ parts }: MqttMachine) {
    const random = this.#random;
    const { channel } = parts!.member!;
    const ask = channel.ask.bind(channel);
    const rounds = vi.spyOn(channel, "ask").mockImplementation(async (node, kind, ...rest) => {
      if (kind !== "group.round" || !random.chance(0.1)) return ask(node, kind, ...rest);
      if (random.chance(0.5)) await ask(node, kind, ...rest);
      throw new Error("lost");
    });
    const writes = parts!.store.stateShards.map((shard) => {
      const write = shard.write.bind(shard);
      return vi.spyOn(shard, "write").mockImplementation((rows, guards, done) => {
        const doubt = (): void => done(storeError("STORE_FATE_UNKNOWN", "retry"), 0);
        if (!random.chance(0.15)) write(rows, guards, done);
        else if (random.chance(0.5)) write(rows, guards, doubt);
        else this.#cluster.clock.soon(doubt);
      });
    });
    return [rounds, ...writes];
  }

  async #step(ms: number, all: Wanderer[] = [...this.#members, ...this.#writers]): Promise<void> {
    await this.#cluster.clock.advance(ms);
    for (const one of all) {
      one.poll();
      if (!one.isAway || !this.#random.chance(0.3)) continue;
      await one.connect(one === this.#settler ? this.#home : this.#anyMachine(), true);
    }
    for (const { failure } of this.#cluster.machines) if (failure !== undefined) throw failure;
  }

  async #until(done: () => boolean): Promise<void> {
    const { clock } = this.#cluster;
    for (const endMs = clock.elapsedMs() + settleMs; !done(); await this.#step(50)) {
      if (clock.elapsedMs() < endMs) continue;
      const state = JSON.stringify([this.#missing().slice(0, 8), this.#holding()]);
      throw new Error(`it does not settle: ${state}`);
    }
  }

  #missing(): string[] {
    return this.#groups.flatMap(({ name, seen }) =>
      [...this.acked].filter((text) => !seen.has(text)).map((text) => `${name} lacks ${text}`),
    );
  }

  #holding() {
    const { sharedGroups } = this.#home.parts!.broker!.sessions;
    const { groups } = sharedGroups.list({}, { countMax: 10 });
    return groups.filter(({ inFlight, returned }) => inFlight + returned > 0);
  }
}
