// Three simulated store nodes that form a cluster, for tests that go step by step.

import type { SimClock } from "../../src/base/index.ts";
import {
  type ClusterNode,
  type MemberSurvey,
  recoverMember,
  surveyMember,
} from "../../src/cluster/index.ts";
import { StoreReader } from "../../src/contracts/store-reader.ts";
import { defaultLogSettings } from "../../src/log/index.ts";
import { clusterPort } from "../../src/node/cluster/member-port.ts";
import { ClusterMachine, ClusterWorld } from "./cluster-machine.ts";
import { appendRequest } from "./store-calls.ts";

const limitMs = 60_000;
const log = { ...defaultLogSettings, segmentBytes: 64 * 1024, zeroFillBytes: 16 * 1024 };
const stopped = { dir: "data", cluster: "sim", log };

export function nodeOf({ node, name, failure }: ClusterMachine): ClusterNode {
  if (node === undefined) throw failure ?? new Error(`${name} is not open`);
  return node;
}

/** What an operator asks there. */
export function portOf(machine: ClusterMachine, clock: SimClock) {
  return clusterPort(nodeOf(machine), { kind: "store", clock, clients: undefined });
}

/** Of a command at a stopped machine. */
export function commandAt({ disk, kv, logger }: ClusterMachine, { clock, random }: ClusterWorld) {
  return { disk: disk.attach(), kv: kv.attach(), clock: clock.createProcess(), random, logger };
}

/** REQUIRES: it is down. */
export function surveyAt(machine: ClusterMachine, world: ClusterWorld, shards?: number[]) {
  return world.clock.complete(surveyMember({ ...stopped, shards }, commandAt(machine, world)));
}

/** With the words that a look shows, with which it resolves. REQUIRES: it is down. */
export async function recoverAt(machine: ClusterMachine, world: ClusterWorld, shards?: number[]) {
  const { confirmation } = await surveyAt(machine, world, shards);
  const parts = commandAt(machine, world);
  await world.clock.complete(recoverMember({ ...stopped, shards }, confirmation, parts));
  return confirmation;
}

export class ClusterThree {
  readonly world: ClusterWorld;
  readonly clock: SimClock;
  readonly a: ClusterMachine;
  readonly b: ClusterMachine;
  readonly c: ClusterMachine;
  /** Those that shall run. */
  machines: ClusterMachine[];

  constructor(seed: string) {
    this.world = new ClusterWorld(seed, ["a", "b", "c"]);
    this.clock = this.world.clock;
    this.a = new ClusterMachine("a", this.world);
    this.b = new ClusterMachine("b", this.world);
    this.c = new ClusterMachine("c", this.world);
    this.machines = [this.a, this.b, this.c];
  }

  /** Starts those that are down; resolves when all are open, and have had time to connect. */
  async start(): Promise<void> {
    for (const each of this.machines) if (!each.isUp) each.start();
    await this.until(() => this.machines.every(({ node }) => node !== undefined));
    await this.clock.advance(2_000);
  }

  /** @throws what has ended a node meanwhile. */
  async until(isDone: () => boolean): Promise<void> {
    const failure = () => this.machines.find((each) => each.isUp && each.failure)?.failure;
    await this.clock.runUntil(() => failure() !== undefined || isDone(), limitMs);
    if (failure() !== undefined) throw failure();
  }

  append(machine: ClusterMachine, topic: string, value: string, publisher = value): Promise<void> {
    const request = appendRequest(topic, value, { publisher });
    const acked = new Promise<void>((resolve, reject) => {
      nodeOf(machine).store.append(request, (error) => (error ? reject(error) : resolve()));
    });
    return this.clock.complete(acked, limitMs);
  }

  /** REQUIRES: it is down. */
  survey(machine: ClusterMachine, shards?: number[]): Promise<MemberSurvey> {
    return surveyAt(machine, this.world, shards);
  }

  /** With the words that a look shows. REQUIRES: it is down. */
  async recover(machine: ClusterMachine, shards?: number[]): Promise<void> {
    await recoverAt(machine, this.world, shards);
  }

  /** All that the shards which are open there hold behind their barriers, sorted. */
  async values(machine: ClusterMachine): Promise<string[]> {
    const { store } = nodeOf(machine);
    await this.clock.complete(Promise.all(store.logShards.map((shard) => store.barrier(shard))));
    const reader = new StoreReader(store, ["#"]);
    await this.clock.complete(reader.atTail());
    return reader.received.map(({ value }) => value).sort();
  }
}
