// Three simulated replicas that keep no log for each other: who was away has to copy.

import { expect } from "vitest";
import { StoreReader } from "../../src/contracts/store-reader.ts";
import type { Group } from "../../src/raft/index.ts";
import type { LocalStore } from "../../src/store/index.ts";
import { createReplicaWorld, ReplicaMachine, type ReplicaWorld } from "./replica-machine.ts";
import { append, appendRequest } from "./store-calls.ts";

const nodes = [1, 2, 3];
export const [meta, state, messages] = [1, 2, 3];
const settings = { shards: 1, stateShards: 1, checkpoint: { bytesMax: 1 << 20, ageMsMax: 60_000 } };

export class Rig {
  readonly world: ReplicaWorld;
  readonly machines: ReplicaMachine[];
  #sent = 0;
  readonly values: string[] = [];
  /** Of each value, at least. */
  valueBytes = 0;

  constructor(seed: string) {
    this.world = createReplicaWorld(seed, nodes);
    this.world.keep = { keepMs: 0, keepBytesMax: 0 };
    this.machines = nodes.map((node) => new ReplicaMachine(node, this.world));
  }

  run<T>(promise: Promise<T>): Promise<T> {
    return this.world.clock.complete(promise, 3_600_000);
  }

  async format(): Promise<void> {
    for (const machine of this.machines) await this.run(machine.format());
    await this.run(Promise.all(this.machines.map((machine) => this.open(machine))));
  }

  async open(machine: ReplicaMachine): Promise<LocalStore> {
    const process = await machine.boot(this.machines.map(({ member }) => member));
    return machine.open(process, settings);
  }

  node(number: number): ReplicaMachine {
    return this.machines[number - 1] as ReplicaMachine;
  }

  get leader(): LocalStore {
    const leads = ({ process }: ReplicaMachine): boolean =>
      process?.store !== undefined && process.host.group(messages)?.role === "leader";
    return this.machines.find(leads)?.process?.store as LocalStore;
  }

  /** Node 3 leads nothing. */
  async leadElsewhere(): Promise<void> {
    const ofThird = (): Group[] =>
      [meta, state, messages].flatMap((each) => this.node(3).process?.host.group(each) ?? []);
    while (ofThird().some(({ role }) => role === "leader") || this.leader === undefined) {
      for (const group of ofThird()) if (group.role === "leader") group.transfer(1);
      await this.world.clock.advance(2_000);
    }
  }

  async publish(count: number, expiryUs = 0): Promise<void> {
    for (let at = 0; at < count; at++) {
      const value = `${++this.#sent}`.padEnd(this.valueBytes);
      const topic = `t/${this.#sent % 5}/${this.#sent % 3}`;
      await this.run(
        append(this.leader, appendRequest(topic, value, { publisher: "p", expiryUs })),
      );
      this.values.push(value);
    }
  }

  async write(count: number): Promise<void> {
    for (let at = 0; at < count; at++) {
      await this.put([
        { key: `k/${at % 7}`, value: at % 5 === 4 ? undefined : Buffer.from(`${at}`) },
      ]);
    }
  }

  async put(writes: Array<{ key: string; value: Buffer | undefined }>): Promise<void> {
    const leads = this.machines.find(
      ({ process }) => process?.host.group(state)?.role === "leader",
    );
    const map = leads?.process?.store?.state("owner");
    await this.run(
      new Promise<void>((resolve, reject) => {
        map?.write(writes, [], (error) => (error ? reject(error) : resolve()));
      }),
    );
  }

  /** Everything is checkpointed and cut on those that are open. */
  async cut(): Promise<void> {
    // Who is away is spared for up to two elections.
    if (this.machines.some(({ process }) => !process?.store)) await this.world.clock.advance(4_000);
    for (const { process } of this.machines) {
      if (process?.store !== undefined) await this.run(process.store.checkpoint());
    }
    await this.world.clock.advance(500);
    await this.publish(1);
    await this.write(1);
    for (const { process } of this.machines) {
      if (process?.store !== undefined) await this.run(process.store.checkpoint());
    }
    await this.world.clock.advance(500);
  }

  /** Folders of slabs of the message shard. */
  async foldersOf({ disk }: ReplicaMachine): Promise<string[]> {
    const entries = await this.run(disk.attach().list("data/db/messages/s0003"));
    return entries.map(({ name }) => name).filter((name) => /^g\d/.test(name));
  }

  async rotate(): Promise<void> {
    await this.run(this.leader.rotate());
  }

  async settle(): Promise<void> {
    const areEqual = (): boolean =>
      [meta, state, messages].every((number) => {
        const found = this.machines.map(({ process }) => process?.host.group(number));
        return found.every(
          (group) =>
            group !== undefined &&
            group.appliedIndex === found[0]?.appliedIndex &&
            group.appliedIndex === group.lastIndex,
        );
      });
    await this.world.clock.runUntil(areEqual, 600_000);
  }

  async expectEqual(): Promise<void> {
    await this.settle();
    const hashes: string[] = [];
    for (const { process } of this.machines) {
      const store = process?.store as LocalStore;
      const ofShards: string[] = [];
      for (const shard of [meta, state, messages]) {
        ofShards.push(await this.run(store.operator.logicalHash(shard)));
      }
      hashes.push(ofShards.join());
      const reader = new StoreReader(store, ["#"]);
      await this.run(reader.atTail());
      expect(reader.values).toEqual(this.values);
      reader.subscriber.close();
    }
    expect(new Set(hashes).size).toBe(1);
    for (const { failure } of this.machines) expect(failure).toBeUndefined();
  }
}

type Copied = Record<"slabsJoined" | "slabsResumed" | "bytes" | "rounds" | "shard", number>;

/** What a node said of the copies of a shard. */
export function copiedBy(machine: ReplicaMachine, of = messages): Copied[] {
  return machine.events
    .filter(({ event }) => event === "store.replica_copied")
    .map(({ fields }) => fields as Copied)
    .filter(({ shard }) => shard === of);
}

export async function begin(seed: string): Promise<Rig> {
  const rig = new Rig(seed);
  await rig.format();
  await rig.leadElsewhere();
  await rig.publish(40);
  await rig.rotate();
  await rig.publish(20);
  await rig.settle();
  await rig.cut();
  return rig;
}

/** The others go on, and cut their logs. */
export async function goOn(rig: Rig): Promise<void> {
  await rig.publish(15);
  await rig.rotate();
  await rig.publish(15);
  await rig.write(12);
  await rig.cut();
}
