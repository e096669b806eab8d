// Nodes of a simulated cluster that serve MQTT, whole: disks and key-value stores outlive their
// processes, clock and network are shared. One seed decides everything.
//
//   const cluster = new MqttCluster(seed);
//   await cluster.start();
//   const client = await SimClient.connect(cluster.machine("a"), "one");

import {
  type LogFields,
  type Logger,
  SeededRandom,
  SimClock,
  SimDisk,
  SimNetwork,
  type SimProcessClock,
  SimResolver,
  toError,
} from "../../src/base/index.ts";
import type { Hooks } from "../../src/broker/index.ts";
import { MemoryDriver } from "../../src/kv/index.ts";
import type { NodeParts } from "../../src/node/assemble.ts";
import { assembleServingNode } from "../../src/node/cluster/serving-node.ts";
import { assembleStoreNode } from "../../src/node/cluster/store-node.ts";
import { createSettings } from "../../src/node/config/config.ts";
import type { Settings } from "../../src/node/config/keys.ts";
import { composeNode, type RunningNode } from "../../src/node/node.ts";
import type { Death } from "./store-lives.ts";

const memberPort = 7400;
const mqttPort = 1883;
const limitMs = 600_000;

export type ClusterEvent = {
  readonly atMs: number;
  readonly level: "info" | "warn" | "error";
  readonly event: string;
  readonly fields: LogFields | undefined;
};

/** Configuration refuses MQTT on a cluster where it does not hold all that it promises. */
function settingsOf(
  name: string,
  names: readonly string[],
  { cluster: own, ...config }: { readonly cluster?: { readonly storeOnly?: boolean } },
): Settings {
  const served = createSettings({
    authentication: { chain: ["anonymous"] },
    data: { dir: "data", ballast: "0" },
    listeners: { tcp: { host: name, port: mqttPort, publicAddress: `${name}.example:1883` } },
    log: { segmentBytes: "256KiB", spareSegmentsMax: 2 },
    databases: { messages: { shards: 2 }, state: { shards: 2 } },
    store: { checkpointBytes: "64KiB", checkpointAge: "5s" },
    ...config,
  });
  const { cluster } = createSettings({
    cluster: {
      ...{ name: "sim", node: name, storeOnly: true, host: name, port: memberPort },
      ...{ expect: names.length, trustNetwork: true },
      seeds: names.map((each) => `${each}=${each}:${memberPort}`),
      ...own,
    },
  });
  return { ...served, cluster: { ...cluster, storeOnly: own?.storeOnly ?? false } };
}

export class MqttCluster {
  readonly random: SeededRandom;
  readonly clock: SimClock;
  readonly network: SimNetwork;
  readonly resolver = new SimResolver();
  readonly machines: readonly MqttMachine[];

  constructor(seed: number | string, config: object = {}, names = ["a", "b", "c"]) {
    this.random = new SeededRandom(seed);
    this.clock = new SimClock({ random: this.random.split("clock") });
    const random = this.random.split("network");
    // Cut as often as shows that every reader of bytes puts them together.
    const cutEvery = 16;
    this.network = new SimNetwork({ clock: this.clock, random, delayMs: [0.02, 0.4], cutEvery });
    this.machines = names.map(
      (name) => new MqttMachine(this, name, settingsOf(name, names, config)),
    );
  }

  machine(name: string): MqttMachine {
    const found = this.machines.find((machine) => machine.name === name);
    if (found === undefined) throw new Error(`there is no machine ${name}`);
    return found;
  }

  /** Starts all that are down; resolves when every one is ready and reaches the others. */
  async start(): Promise<void> {
    for (const machine of this.machines) if (!machine.isAlive) machine.begin();
    await this.settled();
  }

  /** Until every node that runs is ready and reaches all others that run. */
  async settled(): Promise<void> {
    const alive = () => this.machines.filter(({ isAlive }) => isAlive);
    await this.clock.runUntil(
      () =>
        alive().some(({ failure }) => failure !== undefined) ||
        alive().every(({ node, parts, peers }) => {
          // A store node opens no channel to the others.
          return node && (parts?.broker === undefined || peers.length === alive().length - 1);
        }),
      limitMs,
    );
    for (const { failure } of alive()) if (failure !== undefined) throw failure;
  }

  /** Nothing passes between it and these others until the result is called; its clients stay. */
  cut(machine: MqttMachine, from = this.machines): () => void {
    const silenced = from
      .filter((other) => other !== machine)
      .flatMap(({ name }) => [
        this.network.silence(name, machine.name),
        this.network.silence(machine.name, name),
      ]);
    return () => {
      for (const cancel of silenced) cancel();
    };
  }

  /** Who takes itself for the leader of the state shard of a client id or shared filter. */
  leaderOf(key: string): MqttMachine | undefined {
    return this.machines.find((machine) => {
      const group = machine.stateGroup(key);
      return group !== undefined && group.leader === machine.parts?.member?.channel.node;
    });
  }

  /** Begins to hand that leadership over. */
  moveLeader(key: string, to: MqttMachine): void {
    const node = to.parts?.member?.channel.node;
    const leader = this.leaderOf(key);
    if (node !== undefined && leader !== to) leader?.stateGroup(key)?.transfer(node);
  }

  /**
   * Resolves with how many replicas it has compared with another one that rests at the same position.
   * @throws where two of them differ.
   */
  async compareReplicas(): Promise<number> {
    const operators = this.machines.flatMap(({ parts }) => parts?.store.operator ?? []);
    const hashing = operators.flatMap((operator) =>
      operator.shards().flatMap(({ number, appliedIndex, isElsewhere }) => {
        const hashed = async () => {
          const hash = await operator.logicalHash(number);
          const now = operator.shards().find((each) => each.number === number);
          const place = `shard ${number} at ${appliedIndex}`;
          return now?.appliedIndex === appliedIndex && !now.isElsewhere ? [{ place, hash }] : [];
        };
        return isElsewhere ? [] : [hashed()];
      }),
    );
    const all = (await this.clock.complete(Promise.all(hashing), limitMs)).flat();
    const hashes = new Map(all.map(({ place, hash }) => [place, hash]));
    const odd = all.find(({ place, hash }) => hashes.get(place) !== hash);
    if (odd !== undefined) throw new Error(`the replicas of ${odd.place} differ`);
    return all.length - hashes.size;
  }

  /** Ends everything, so that nothing of it runs on. */
  end(): void {
    for (const machine of this.machines) machine.die("kill");
  }
}

export class MqttMachine {
  /** Of its wall clock, at once. */
  clockAheadMs = 0;
  /** Of its next process. */
  hooks: readonly Hooks[] = [];
  settings: Settings;
  readonly name: string;
  /** Where clients reach it. */
  readonly host: string;
  readonly port = mqttPort;
  readonly clock: SimClock;
  readonly network: SimNetwork;
  readonly disk: SimDisk;
  readonly kv: MemoryDriver;
  /** What it said in all of its lives. */
  readonly events: ClusterEvent[] = [];
  /** Running and ready. */
  node: RunningNode | undefined;
  /** What the running node is made of. */
  parts: NodeParts | undefined;
  /** Why it did not start, or what ended it. */
  failure: Error | undefined;
  readonly #random: SeededRandom;
  readonly #resolver: SimResolver;
  #process: SimProcessClock | undefined;
  #boots = 0;

  constructor(cluster: MqttCluster, name: string, settings: Settings) {
    this.name = name;
    this.host = name;
    this.clock = cluster.clock;
    this.network = cluster.network;
    this.#resolver = cluster.resolver;
    this.settings = settings;
    this.#random = cluster.random.split(`machine ${name}`);
    this.disk = new SimDisk({ clock: this.clock, random: this.#random });
    this.kv = new MemoryDriver({ clock: this.clock, random: this.#random });
  }

  /** A process exists, ready or starting. */
  get isAlive(): boolean {
    return this.#process !== undefined;
  }

  /** Numbers of the other nodes that it reaches. */
  get peers(): readonly number[] {
    return this.parts?.member?.channel.peers() ?? [];
  }

  /** Its member of the Raft group of the state shard of a key. */
  stateGroup(key: string) {
    return this.parts?.member?.host.group(this.parts.store.state(key).number);
  }

  /** Begins to start a process; `node` is there when it is ready. */
  begin(): void {
    const process = this.clock.createProcess();
    process.wallUs = () => this.clock.wallUs() + this.clockAheadMs * 1_000;
    this.#process = process;
    this.failure = undefined;
    const isAlive = (): boolean => this.#process === process;
    const fail = (error: unknown): void => {
      if (isAlive()) this.failure ??= toError(error);
    };
    composeNode(
      this.settings,
      {
        clock: process,
        random: this.#random.split(`boot ${++this.#boots}`),
        disk: this.disk.attach(),
        kv: this.kv.attach(),
        network: this.network.host(this.name),
        resolver: this.#resolver,
        hooks: this.hooks,
        logger: this.#logger(isAlive),
      },
      async (context) => {
        const { storeOnly } = this.settings.cluster;
        const assembled = await (storeOnly ? assembleStoreNode : assembleServingNode)(context);
        if (isAlive()) this.parts = assembled.parts;
        return assembled;
      },
    ).then((node) => {
      if (!isAlive()) return;
      this.node = node;
      node.failed.catch(fail);
    }, fail);
  }

  /** Ends the process at once; `power` loses what was not synced. */
  die(death: Death): void {
    if (!this.isAlive) return;
    this.#process?.kill();
    this.#process = undefined;
    this.node = undefined;
    this.parts = undefined;
    if (death === "kill") {
      this.disk.kill();
      this.kv.kill();
      this.network.kill(this.name);
    } else {
      this.disk.crash();
      this.kv.crash();
      this.network.powerOff(this.name);
    }
  }

  /** Calls of its key-value stores and syncs of its disk take longer, until the result is called. */
  crawl(callMs: number, syncMs: number): () => void {
    const slow = { delayMs: callMs, times: Number.POSITIVE_INFINITY };
    const rules = [
      ...(["read", "write", "sync"] as const).map((on) => this.kv.inject({ on, ...slow })),
      this.disk.inject({ on: "fdatasync", ...slow, delayMs: syncMs }),
    ];
    return () => {
      for (const cancel of rules) cancel();
    };
  }

  /** Numbers of its Raft groups: the roster, `meta`, and the shards that it holds. */
  get groups(): number[] {
    const shards = this.parts?.store.operator.shards().map(({ number }) => number) ?? [];
    return [0, ...shards].filter((number) => this.parts?.member?.host.group(number) !== undefined);
  }

  /** Its member of one group hears nothing until the result is called; all others go on. */
  deafen(number: number): () => void {
    const group = this.parts?.member?.host.group(number);
    if (group === undefined) throw new Error(`${this.name} is not in group ${number}`);
    group.receive = () => undefined;
    return () => void Reflect.deleteProperty(group, "receive");
  }

  /** SIGTERM; resolves when the process has ended. */
  async stop(): Promise<void> {
    const { node } = this;
    if (node !== undefined) await this.clock.complete(node.close(), limitMs);
    this.die("kill");
  }

  #logger(isAlive: () => boolean): Logger {
    const note = (level: ClusterEvent["level"]) => (event: string, fields?: LogFields) => {
      if (isAlive()) this.events.push({ atMs: this.clock.elapsedMs(), level, event, fields });
    };
    return {
      debug: () => undefined,
      info: note("info"),
      warn: note("warn"),
      error: note("error"),
    };
  }
}
