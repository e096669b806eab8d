// One history of five nodes whose shards are spread over three of them: publishers and a reader at every
// node, machines that die, links that fall silent; meanwhile shards leave nodes and come back to them.
//
// Checked: a reader gets every message once and in order, across the deaths of its node and of those
// that it reads from; what was acked is among them; in the end a shard lies on its replicas alone, alike.

import { createCounters, isCodedError, type SeededRandom, toError } from "../../src/base/index.ts";
import type { ClusterNode, RosterCommand } from "../../src/cluster/index.ts";
import { ClusterMachine } from "./cluster-machine.ts";
import { SpreadFive } from "./spread-five.ts";
import { appendRequest, Reader, type Received } from "./store-calls.ts";

const coverageHelp = {
  acks: "appends acked",
  acksElsewhere: "those at a node without a replica",
  deaths: "kills and power cuts",
  silences: "links that fell silent",
  cleared: "replicas that gave their room back",
  returned: "those that were filled again",
  copied: "replicas that copied slabs",
  failOvers: "questions that went on to another replica",
};
export type SpreadCoverage = Record<keyof typeof coverageHelp, number>;
export const createSpreadCoverage = (): SpreadCoverage => createCounters(coverageHelp);

/** A reader that outlives its node, as a session does. */
type Reading = { node: ClusterNode | undefined; reader: Reader | undefined; before: Received[] };

export class SpreadRun {
  readonly #five: SpreadFive;
  readonly #random: SeededRandom;
  readonly #coverage: SpreadCoverage;
  readonly #acked = new Map<string, number>();
  readonly #readings = new Map<ClusterMachine, Reading>();
  #count = 0;
  #fault: Error | undefined;
  #downUntilMs = 0;

  constructor(seed: number, coverage: SpreadCoverage) {
    this.#five = new SpreadFive(`spread ${seed}`, 2);
    this.#random = this.#five.world.random.split("run");
    this.#coverage = coverage;
    // A shard that moves comes by the log.
    if (seed % 3 === 0) this.#five.world.keep = undefined;
  }

  async run(): Promise<void> {
    const five = this.#five;
    await five.start();
    for (let step = 0; step < 10; step++) await this.#step();
    await this.#move({ kind: "spread", count: 3, isSpread: true });
    await this.#move({ kind: "spread", count: 3, isSpread: false });
    await this.#move({ kind: "spread", count: 3, isSpread: true });
    if (this.#random.chance(0.5)) await this.#join();
    const leaving = this.#random.pick(five.holders());
    await this.#move({ kind: "evacuate", node: five.machines.indexOf(leaving) + 1 });
    await five.until(() => five.open.length === five.machines.length);
    this.#end(leaving, "kill");
    five.machines.splice(five.machines.indexOf(leaving), 1);
    await five.settle();
    await this.#judge();
  }

  /** Under load and faults, until it is done. */
  async #move(command: RosterCommand | undefined): Promise<void> {
    const five = this.#five;
    const last = () => five.open.map(({ roster }) => roster.roster.moves.at(-1));
    const number = Math.max(...last().map((move) => move?.number ?? 0)) + 1;
    for (let step = 0; !last().some((move) => move?.number === number && move.state === "done");) {
      if (step > 1_200) throw new Error(`move ${number} does not end:\n${five.state}`);
      const isKnown = last().some((move) => move?.number === number);
      // A process that ends tells nobody.
      if (command && !isKnown && step % 20 === 0) five.any.roster.change(command).catch(() => 0);
      if (this.#random.chance(0.05)) this.#disturb();
      await this.#step();
      step++;
    }
    for (let step = 0; step < 10; step++) await this.#step();
  }

  async #join(): Promise<void> {
    const five = this.#five;
    const machine = new ClusterMachine("f", five.world);
    machine.store = { shards: 2 };
    await five.complete(machine.join(() => five.open[0]));
    five.machines.push(machine);
    machine.start();
    await this.#move(undefined);
  }

  async #step(): Promise<void> {
    for (let count = 0; count < 2; count++) this.#publish(this.#random.pick(this.#five.open));
    for (const machine of this.#five.machines) this.#read(machine, this.#random.between(0, 5));
    await this.#five.clock.advance(100);
    this.#five.check();
    if (this.#fault !== undefined) throw this.#fault;
  }

  #publish({ store, board }: ClusterNode): void {
    const value = `m${++this.#count}`;
    const [topic, publisher] = [`t/${this.#count % 3}`, `p${this.#count % 7}`];
    store.append(appendRequest(topic, value, { publisher }), (error, outcome) => {
      if (outcome?.kind === "stored") {
        this.#acked.set(value, outcome.timeUs);
        this.#coverage.acks++;
        if (board.isElsewhere(store.shardOf(topic, publisher))) this.#coverage.acksElsewhere++;
      } else if (!isCodedError(error) || !["retry", "limit", "closed"].includes(error.kind)) {
        this.#fault ??= toError(error);
      }
    });
  }

  #read(machine: ClusterMachine, room: number): void {
    const reading = this.#readings.get(machine) ?? {
      node: undefined,
      reader: undefined,
      before: [],
    };
    this.#readings.set(machine, reading);
    const { node } = machine;
    if (node !== undefined && reading.node !== node) {
      const positions = new Map(reading.before.map(({ shard, timeUs }) => [shard, timeUs]));
      const tail = node.store.tail();
      if ([...positions].some(([shard, timeUs]) => timeUs > (tail.get(shard) ?? 0))) return;
      reading.node = node;
      reading.reader = new Reader(node.store, ["t/0", "t/+"], positions, { room: 0 });
    }
    if (reading.reader === undefined) return;
    reading.reader.room += room;
    reading.reader.subscriber.wake();
  }

  /** One machine at a time: a majority of each shard always comes back. */
  #disturb(): void {
    const { machines, world, clock } = this.#five;
    const [machine, other] = [this.#random.pick(machines), this.#random.pick(machines)];
    if (this.#random.chance(0.5)) {
      if (machine === other) return;
      this.#coverage.silences++;
      const cancel = world.network.silence(machine.name, other.name);
      clock.schedule(this.#random.between(300, 4_000), cancel);
      return;
    }
    const isLeaving = ({ roster, node }: ClusterNode) =>
      roster.roster.sites.get(node)?.state !== "active";
    if (machine.node === undefined || isLeaving(machine.node)) return;
    if (clock.elapsedMs() < this.#downUntilMs) return;
    const downMs = this.#random.between(100, 2_000);
    this.#downUntilMs = clock.elapsedMs() + downMs + 500;
    this.#coverage.deaths++;
    this.#end(machine, this.#random.chance(0.5) ? "kill" : "power");
    clock.schedule(downMs, () => machine.start());
  }

  #end(machine: ClusterMachine, how: "kill" | "power"): void {
    const reading = this.#readings.get(machine);
    reading?.before.push(...(reading.reader?.received ?? []));
    if (reading !== undefined) reading.reader = undefined;
    this.#coverage.failOvers += machine.node?.logs.counters.replicaQuestionsFailed ?? 0;
    machine.end(how);
  }

  async #judge(): Promise<void> {
    const five = this.#five;
    // Behind it nothing of any node is on its way.
    for (const machine of five.machines) {
      for (let at = 0; at < 7; at++) await five.append(machine, "end", { publisher: `p${at}` });
    }
    for (const { store } of five.open) {
      await five.complete(Promise.all(store.logShards.map((shard) => store.barrier(shard))));
    }
    for (const machine of five.machines) this.#read(machine, 1_000_000);
    const readings = five.machines.map((machine) => this.#readings.get(machine)!);
    await five.until(() => readings.every(({ reader }) => reader?.subscriber.atTail));
    for (const shard of five.any.store.logShards) await this.#judgeShard(shard);
    const { before, reader } = readings[0]!;
    const times = new Map(
      [...before, ...reader!.received].map((each) => [each.value, each.timeUs]),
    );
    for (const [value, timeUs] of this.#acked) {
      if (times.get(value) !== timeUs) throw new Error(`${value} was acked, and is lost`);
    }
    for (const machine of five.machines) this.#countEvents(machine);
  }

  async #judgeShard(shard: number): Promise<void> {
    const five = this.#five;
    const hashes = new Set<string>();
    for (const { node } of five.holders(shard)) {
      hashes.add(await five.complete(node!.store.operator.logicalHash(shard)));
    }
    if (five.holders(shard).length !== 3 || hashes.size !== 1) {
      throw new Error(`shard ${shard} has not three equal replicas:\n${five.state}`);
    }
    const whole = new Reader(five.holders(shard)[0]!.node!.store, ["t/0", "t/+"], new Map());
    await five.until(() => whole.subscriber.atTail);
    const textOf = (all: readonly Received[]): string[] =>
      all
        .filter((each) => each.shard === shard)
        .map(({ value, filters, ref }) => `${value} ${filters.sort()} ${JSON.stringify(ref)}`);
    const stored = textOf(whole.received);
    const values = whole.values.filter((value) => value !== "end");
    if (new Set(values).size !== values.length) throw new Error("a message is stored twice");
    for (const machine of five.machines) {
      const { before, reader } = this.#readings.get(machine)!;
      const got = textOf([...before, ...reader!.received]);
      const at = [...stored, undefined].findIndex((text, index) => text !== got[index]);
      if (at >= 0) throw new Error(`${machine.name} got ${got[at]} in the place of ${stored[at]}`);
    }
  }

  #countEvents({ events, name }: ClusterMachine): void {
    const cleared = new Set<unknown>();
    for (const { event, fields } of events) {
      if (event === "store.replica_copied") this.#coverage.copied++;
      if (event === "raft.repair_ended" && cleared.has(fields?.group)) this.#coverage.returned++;
      if (/misread|_not_cleared|answer_failed|catch_up_failed|controller_failed/.test(event)) {
        throw new Error(`${name}: ${event} ${JSON.stringify(fields)}`);
      }
      if (event !== "cluster.replica_cleared") continue;
      cleared.add(fields?.shard);
      this.#coverage.cleared++;
    }
  }
}
