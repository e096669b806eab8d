// One history of a simulated cluster in which things begin and end while single Raft groups lag at
// single nodes: retained messages, subscriptions, shared groups, databases and their routes. With
// an odd seed nodes also die and are cut off; every third keeps little log, every fifth is spread.
//
// What is checked is said where the clients are: `changes-retained.ts`, `changes-readers.ts`.

import { type SeededRandom, toError } from "../../src/base/index.ts";
import { defaultHostSettings } from "../../src/raft/host/ports.ts";
import { Readers, topicCount } from "./changes-readers.ts";
import { RetainedTopics } from "./changes-retained.ts";
import { ChangesWorld } from "./changes-world.ts";
import { MqttCluster, type MqttMachine } from "./mqtt-cluster.ts";

const lengthMs = 20_000;
const databasesMax = 3;
const meta = 1;
/** Of a failure; `CHANGES_TRACE=1` tells all. */
const toldLines = process.env.CHANGES_TRACE === undefined ? 20 : Number.POSITIVE_INFINITY;

export class ChangesRun {
  readonly #world: ChangesWorld;
  readonly #breaks: boolean;

  constructor(seed: number) {
    // Who lags for a second or two is then given a copy in place of the entries.
    const forgetful = {
      log: { segmentBytes: "256KiB", spareSegmentsMax: 2, keepTime: "1s" },
      store: { checkpointBytes: "64KiB", checkpointAge: "1s" },
    };
    const config = { mqtt: { restartGrace: "2s" }, ...(seed % 3 === 0 && forgetful) };
    const names = seed % 5 === 0 ? ["a", "b", "c", "d", "e"] : undefined;
    this.#world = new ChangesWorld(new MqttCluster(`changes ${seed}`, config, names));
    this.#breaks = seed % 2 === 1;
  }

  get coverage(): ChangesWorld["coverage"] {
    return this.#world.coverage;
  }

  /** Returns what tells histories apart. */
  async run(): Promise<string> {
    const world = this.#world;
    const { cluster } = world;
    const { keptEntries } = defaultHostSettings;
    try {
      // No key sets it, and no history has so many entries.
      Object.assign(defaultHostSettings, { keptEntries: 0 });
      await cluster.start();
      const [first, , , fourth] = cluster.machines;
      if (fourth) await cluster.clock.complete(first!.parts!.member!.port.setReplicas(3, "spread"));
      const retained = new RetainedTopics(world);
      this.#begin(retained);
      await this.#until(world.nowMs + lengthMs);
      world.isOver = true;
      while (world.running > 0) await this.#until(world.nowMs + 100);
      await cluster.settled();
      await this.#until(world.nowMs + 3_000);
      await cluster.clock.complete(retained.check());
      await cluster.compareReplicas();
      for (const { parts } of cluster.machines) {
        this.coverage.copies += (
          parts!.member!.counters as { copiesAdopted: number }
        ).copiesAdopted;
      }
      return `${world.nowMs} ${JSON.stringify(this.coverage)}`;
    } catch (error) {
      const events = cluster.machines.flatMap(({ name, events }) =>
        events.map(({ atMs, event, fields }) => {
          return `${atMs.toFixed(1)} ${name}: ${event} ${JSON.stringify(fields)}`;
        }),
      );
      const lines = [...world.trace, ...events].sort((a, b) => parseFloat(a) - parseFloat(b));
      const told = [toError(error).message, ...lines.slice(-toldLines)];
      throw new Error(told.join("\n"), { cause: error });
    } finally {
      cluster.end();
      Object.assign(defaultHostSettings, { keptEntries });
    }
  }

  #begin(retained: RetainedTopics): void {
    const world = this.#world;
    const random = world.cluster.random.split("history");
    const readers = new Readers(world);
    // Narrow ones leave topics that nobody durable wants.
    const filter = () => random.pick(["t/#", `t/${random.below(topicCount)}`]);
    const clients = [
      ...["k1", "k2"].map((name) => retained.keep(name)),
      ...["v1", "v2"].map((name) => retained.visit(name)),
      ...["w1", "w2", "w3"].map((name) => readers.publish(name)),
      ...["g1", "g2"].map((name) => readers.share(name, filter())),
      ...["g3", "g4"].map((name) => readers.crowd(name, filter())),
      readers.read("s1", filter()),
      this.#operate(random.split("operator")),
      this.#strike(random.split("faults")),
    ];
    for (const client of clients) world.begin(client);
  }

  async #until(endMs: number): Promise<void> {
    const world = this.#world;
    while (world.nowMs < endMs) {
      await world.cluster.clock.advance(100);
      for (const { failure } of [world, ...world.cluster.machines]) if (failure) throw failure;
    }
  }

  /** Makes databases, and gives them other topics. What fails may have happened or not. */
  async #operate(random: SeededRandom): Promise<void> {
    const world = this.#world;
    const filters = ["t/#", "t/0", "t/1", "t/2", "r/#", "r/k1/#", "#"];
    for (let made = 0; !world.isOver;) {
      await world.sleep(random.between(500, 5_000));
      const { name: node, parts } = random.pick(world.cluster.machines);
      if (parts === undefined) continue;
      const { operator } = parts.store;
      const topics = filters.splice(random.below(filters.length), 1);
      const makes = made === 0 || (made < databasesMax && random.chance(0.7));
      const name = `d${makes ? ++made : random.between(1, made)}`;
      world.note(`${node} ${makes ? "makes" : "alters"} ${name} for ${topics}`);
      if (random.chance(0.4)) world.aim(meta, random);
      const change = makes
        ? operator.createDatabase({ name, shards: random.between(1, 2), topics })
        : operator.alterDatabase(name, { topics });
      change.then(
        () => {
          world.coverage[makes ? "databases" : "reroutes"]++;
          if (makes && random.chance(0.4))
            world.aim(parts.store.logShards.at(-1) as number, random);
        },
        (error: unknown) => world.note(`${name} fails: ${toError(error).message}`),
      );
    }
  }

  /** One after the other, beside those that clients aim. */
  async #strike(random: SeededRandom): Promise<void> {
    const world = this.#world;
    const { cluster } = world;
    while (!world.isOver) {
      await world.pause(random, 4_000);
      const machine = random.pick(cluster.machines);
      if (random.chance(0.3)) cluster.moveLeader(`${random.below(8)}`, machine);
      if (this.#breaks && random.chance(0.3)) {
        await this.#break(machine, random);
        continue;
      }
      if (random.chance(0.15)) {
        await this.#crawl(machine, random);
        continue;
      }
      const count = random.pick([1, 1, 2]);
      const groups = new Set(Array.from({ length: count }, () => this.#anyGroup(machine, random)));
      const at = () => (random.chance(0.8) ? machine : random.pick(cluster.machines));
      await Promise.all(groups.values().map((group) => world.deafen(at(), group, random)));
    }
  }

  /** `meta` and the shards of state, which all changes pass, more often than the others. */
  #anyGroup(machine: MqttMachine, random: SeededRandom): number {
    const states = machine.parts!.store.stateShards.map(({ number }) => number);
    return random.pick(random.chance(0.6) ? [meta, ...states] : machine.groups);
  }

  /** Its shards hear all, and are late to apply it, to be read, or to open. */
  async #crawl(machine: MqttMachine, random: SeededRandom): Promise<void> {
    const world = this.#world;
    const repair = machine.crawl(random.pick([5, 50, 300]), random.pick([0, 20, 200]));
    world.coverage.crawls++;
    world.lagging.push(machine);
    world.note(`${machine.name} crawls`);
    await world.sleep(random.between(500, 4_000));
    repair();
    world.lagging.splice(world.lagging.indexOf(machine), 1);
    world.note(`${machine.name} is quick again`);
  }

  async #break(machine: MqttMachine, random: SeededRandom): Promise<void> {
    const world = this.#world;
    const { cluster } = world;
    const kind = random.pick(["kill", "power", "cut"] as const);
    world.coverage.breaks++;
    world.brokenMs = Number.POSITIVE_INFINITY;
    world.note(`${machine.name} is struck: ${kind}`);
    const repair = kind === "cut" ? cluster.cut(machine) : () => machine.begin();
    if (kind !== "cut") machine.die(kind);
    await world.sleep(random.between(300, 5_000));
    repair();
    world.note(`${machine.name} is repaired`);
    const { machines } = cluster;
    const isWhole = () =>
      machines.every((one) => one.node && one.peers.length === machines.length - 1);
    await world.expect(() => (isWhole() ? undefined : `${machine.name} does not come back`));
    // Until the nodes have told each other their filters.
    world.brokenMs = world.nowMs + 500;
  }
}
