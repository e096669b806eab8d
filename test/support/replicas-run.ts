// One history of a store on three nodes: writers that repeat what they do not know the fate of, map
// writes, readers at replicas, and faults of processes and network. Then all is healed, and judged:
// what was acked is there once, and all replicas hold the same at the same position.

import { isCodedError, toError } from "../../src/base/index.ts";
import { defaultForwardSettings } from "../../src/cluster/index.ts";
import { StoreReader } from "../../src/contracts/store-reader.ts";
import type { Configuration, HostSettings, MembershipChange } from "../../src/raft/index.ts";
import type { AppendOutcome, LocalStore } from "../../src/store/index.ts";
import { isWhole, ReplicaFaults } from "./replica-faults.ts";
import {
  createReplicaWorld,
  quickRaft,
  ReplicaMachine,
  type ReplicaProcess,
  type ReplicaWorld,
} from "./replica-machine.ts";
import {
  type Acked,
  flag,
  judgeAcked,
  judgeOrder,
  judgeTransfers,
  messagesGroup,
  publishOnce,
  type ReplicaClients,
  stateGroup,
  transfer,
  writeKeys,
} from "./replicas-clients.ts";
import { blowsOf, operationsOf, type ReplicasCoverage } from "./replicas-coverage.ts";
import { appendRequest } from "./store-calls.ts";

/** Until so many operations are acked, and so many blows struck; faults come from the first ack on. */
const operationsMin = 500;
const blowsMin = 2;
const stepMs = 10;
const disturbedSteps = 600;
const stepsMax = 3_000;
const writers = 3;
const healingMs = 36_000;
const restMs = 500;
/** Time after which a client thinks that its node is gone; a living one has answered by the second. */
const patienceMs = 400;
const givenUpMs = 1_200;
const state = stateGroup;
const messages = messagesGroup;
const groups = [1, state, messages];

const settings = {
  shards: 1,
  stateShards: 1,
  checkpoint: { bytesMax: 8 * 1024, ageMsMax: 400 },
} as const;

export type ReplicasShape = {
  readonly nodes: number;
  /** Appends without a stamp that leave at once. They share entries: the more, the shorter a history. */
  readonly burstMax: number;
};

export class ReplicasRun {
  readonly #world: ReplicaWorld;
  readonly #faults: ReplicaFaults;
  /** Members, and who is to become one. */
  #machines: ReplicaMachine[];
  #lastNode: number;
  #isReplacing = false;
  /** Their hosts are not there yet. */
  readonly #booting = new Set<ReplicaMachine>();
  readonly #coverage: ReplicasCoverage;
  readonly #shape: ReplicasShape;
  readonly #random;
  readonly #acked: Acked[] = [];
  readonly #keys = new Map<string, string>();
  readonly #readers = new Map<ReplicaProcess, StoreReader>();
  /** What was said last, for a failure. */
  readonly #told: string[] = [];
  #droppedUs = 0;
  #isHealing = false;
  #fault: Error | undefined;
  #clients = 0;

  /** `coverage` is of this history alone. */
  constructor(seed: number, coverage: ReplicasCoverage, shape: ReplicasShape) {
    const nodes = Array.from({ length: shape.nodes }, (_, at) => at + 1);
    this.#world = createReplicaWorld(`replicas ${seed}`, nodes, hasty);
    this.#world.keep = { keepMs: 300, keepBytesMax: 8 * 1024 };
    this.#world.copies = { answerMs: 20, patienceMs: 200, bytesPerSecondMax: 1024 * 1024 };
    this.#world.forwarding = { ...defaultForwardSettings, answerMs: 60, waitMs: 500 };
    this.#machines = nodes.map((node) => new ReplicaMachine(node, this.#world));
    this.#lastNode = shape.nodes;
    this.#shape = shape;
    this.#coverage = coverage;
    this.#random = this.#world.random.split("run");
    this.#faults = new ReplicaFaults({
      ...{ world: this.#world, random: this.#random.split("faults"), coverage, groups },
      machines: () => this.#machines,
      areWhole: () => !this.#isReplacing && this.#areEqual(30),
      stop: (machine, how, awayMs) => this.#stop(machine, how, awayMs),
      replace: (machine, how) => this.#client(this.#replace(machine, how)),
      upkeep: (machine, what) => this.#maintain(machine, what),
    });
  }

  /** Resolves with a hash of everything at the end. @throws the first violation. */
  async run(): Promise<string> {
    try {
      return await this.#play();
    } catch (error) {
      const last = [...this.#told.slice(-25), ...this.#describe()].join("\n");
      throw new Error(`${toError(error).message}; last events:\n${last}`, { cause: error });
    }
  }

  async #play(): Promise<string> {
    const { clock } = this.#world;
    for (const machine of this.#machines) await clock.complete(machine.format());
    for (const machine of this.#machines) this.#boot(machine);
    for (let writer = 1; writer <= writers; writer++) this.#client(this.#write(writer));
    for (let writer = 1; writer <= 2; writer++) {
      const after = (key: string, value: string | undefined) => this.#keyAcked(key, value);
      this.#client(writeKeys(this.#clientParts, writer, after));
    }
    for (let client = 1; client <= 2; client++) {
      this.#client(transfer(this.#clientParts, client));
      this.#client(flag(this.#clientParts, client));
      this.#client(publishOnce(this.#clientParts, client));
    }
    for (let sender = 1; sender <= 3; sender++) this.#client(this.#forward(sender));
    const done = (): number => operationsOf(this.#coverage);
    const blows = (): number => blowsOf(this.#coverage);
    for (let step = 0; done() < operationsMin || blows() < blowsMin; step++) {
      if (step > stepsMax) throw new Error(`only ${done()} operations were acked`);
      // Where chance brings none: the first by a third of the operations, the second by two thirds.
      const due = Math.min(blowsMin, Math.floor((done() * (blowsMin + 1)) / operationsMin));
      if (blows() < due) this.#note(this.#faults.strike());
      if (done() > 0 && step < disturbedSteps && this.#random.chance(0.1)) {
        this.#note(this.#faults.disturb());
      }
      await clock.advance(stepMs);
      this.#check();
    }
    await this.#heal();
    return this.#judge();
  }

  // ---------------------------------------------------------------- nodes

  #boot(machine: ReplicaMachine): void {
    if (machine.process !== undefined || this.#booting.has(machine)) return;
    this.#booting.add(machine);
    const members = this.#machines.map(({ member }) => member);
    const booting = async (): Promise<void> => {
      const process = await machine.boot(members);
      this.#booting.delete(machine);
      const store = await machine.open(process, settings);
      this.#readers.set(process, new StoreReader(store, ["#"]));
      this.#note(`node ${machine.node} is open`);
    };
    booting().catch((error: unknown) => {
      this.#booting.delete(machine);
      if (!isFull(error)) {
        this.#fault ??= toError(error);
        return;
      }
      // Started again, as whoever runs it would do.
      this.#end(machine, "kill");
      this.#bootLater(machine, 100);
    });
  }

  #bootLater(machine: ReplicaMachine, delayMs: number): void {
    this.#world.clock.schedule(delayMs, () => {
      if (this.#machines.includes(machine)) this.#boot(machine);
    });
  }

  #stop(machine: ReplicaMachine, how: "kill" | "power", awayMs: number): void {
    const { process } = machine;
    if (process === undefined) return;
    this.#note(`node ${machine.node}: ${how}`);
    this.#coverage[how === "kill" ? "kills" : "powerCuts"]++;
    this.#end(machine, how);
    this.#bootLater(machine, awayMs);
  }

  #end(machine: ReplicaMachine, how: "kill" | "power"): void {
    if (machine.process !== undefined) this.#count(machine.process);
    this.#countCopies(machine);
    machine.end(how);
  }

  #countCopies({ events }: ReplicaMachine): void {
    for (const { event, fields } of events.splice(0)) {
      if (event !== "store.replica_copied") continue;
      this.#coverage.copies++;
      for (const name of ["slabsKept", "slabsCopied", "slabsJoined", "slabsResumed"] as const) {
        this.#coverage[name] += Number(fields?.[name] ?? 0);
      }
    }
  }

  /** A new member in the place of one whose disk is gone, or that moves elsewhere. */
  async #replace(old: ReplicaMachine, how: "wipe" | "move"): Promise<void> {
    this.#isReplacing = true;
    this.#coverage[how === "wipe" ? "wipes" : "moves"]++;
    const fresh = new ReplicaMachine(++this.#lastNode, this.#world, { joins: true });
    await fresh.format();
    if (how === "wipe") {
      this.#end(old, "power");
      this.#machines = this.#machines.filter((machine) => machine !== old);
    }
    this.#machines = [...this.#machines, fresh];
    for (const machine of this.#machines) await this.#admit(machine, fresh);
    this.#boot(fresh);
    const { node } = fresh;
    for (const group of groups) {
      await this.#change(group, { op: "learner", node }, ({ learners }) => learners.includes(node));
    }
    for (const group of groups) {
      await this.#change(group, { op: "promote", node }, ({ voters }) => voters.includes(node));
      const gone = old.node;
      await this.#change(
        group,
        { op: "remove", node: gone },
        ({ voters }) => !voters.includes(gone),
      );
    }
    this.#note(`node ${node} is in the place of node ${old.node}`);
    if (how === "move") {
      this.#machines = this.#machines.filter((machine) => machine !== old);
      this.#end(old, "kill");
    }
    while (!this.#areEqual(30)) await this.#pause(40);
    this.#isReplacing = false;
  }

  /** Tells a node of a new one; again while its disk is full, or when its process ends meanwhile. */
  async #admit(machine: ReplicaMachine, { member }: ReplicaMachine): Promise<void> {
    for (;;) {
      try {
        const telling = Promise.resolve(machine.process?.host.admit([member])).then(() => true);
        if (await this.#within(200, telling)) return;
      } catch (error) {
        if (!isFull(error)) throw error;
      }
      await this.#pause(20);
    }
  }

  async #change(
    number: number,
    change: MembershipChange,
    isDone: (configuration: Configuration) => boolean,
  ): Promise<void> {
    for (;;) {
      const group = this.#machines
        .map(({ process }) => process?.host.group(number))
        .find((each) => each?.role === "leader");
      const status = group?.status();
      const isMade = status !== undefined && isDone(status.configuration);
      // A change counts from its append on, and is taken back if that leader is deposed.
      if (isMade && status.configurationIndex <= status.commit) return;
      const peer = status?.peers.find(({ node }) => node === change.node);
      const matchMin = Math.max(status?.configurationIndex ?? 0, (status?.commit ?? 0) - 20);
      const isBehind = change.op === "promote" && (peer?.match ?? 0) < matchMin;
      if (group !== undefined && !isMade && !isBehind) {
        const changing = group.changeMembership(change).catch((error: unknown) => {
          if (!isCodedError(error)) throw error; // another change is under way, or another leads
        });
        await this.#within(200, changing);
      }
      await this.#pause(10);
    }
  }

  #count(process: ReplicaProcess): void {
    const { counters } = process.logs;
    for (const name of [
      "claims",
      "depositions",
      "batchesRefused",
      "fatesRetry",
      "fatesUnknown",
      "forwardBatches",
      "forwardsRefused",
    ] as const) {
      this.#coverage[name] += counters[name];
    }
    this.#coverage.repairs += process.host.counters.groupsRepaired;
    const reader = this.#readers.get(process);
    if (reader === undefined) return;
    judgeOrder(reader);
    this.#coverage.foreignRead += reader.received.length;
  }

  // ---------------------------------------------------------------- upkeep

  /** Of generations the leader decides, whomever it befell. */
  #maintain(machine: ReplicaMachine, what: "rotate" | "checkpoint" | "drop"): void {
    const leads = this.#machines.find(
      ({ process }) => process?.host.group(messages)?.role === "leader",
    );
    const { store } = (what === "checkpoint" ? machine : (leads ?? machine)).process ?? {};
    if (what === "rotate") return this.#upkeep(store, "rotations", (open) => open.rotate());
    if (what === "checkpoint") {
      return this.#upkeep(store, "checkpoints", (open) => open.checkpoint());
    }
    const old = this.#acked.at(-20);
    const { timeUs } = old ?? {};
    if (timeUs === undefined) return;
    this.#droppedUs = Math.max(this.#droppedUs, timeUs);
    this.#upkeep(store, "drops", (open) => open.dropUntil(timeUs));
  }

  #upkeep(
    store: LocalStore | undefined,
    name: "rotations" | "checkpoints" | "drops",
    work: (store: LocalStore) => Promise<unknown>,
  ): void {
    if (store === undefined) return;
    work(store).then(
      () => {
        this.#coverage[name]++;
      },
      (error: unknown) => {
        if (!isCodedError(error) || error.kind !== "retry") this.#fault ??= toError(error);
      },
    );
  }

  // ---------------------------------------------------------------- clients

  #client(work: Promise<void>): void {
    this.#clients++;
    work.then(
      () => {
        this.#clients--;
      },
      (error: unknown) => {
        this.#fault ??= toError(error);
      },
    );
  }

  async #write(writer: number): Promise<void> {
    const publisher = `p${writer}`;
    let openings = 0;
    // An opening of unknown fate may yet happen, and fence those of its name.
    const { name, epoch } = await this.#insist(messages, async (store) => {
      const name = `w${writer}.${++openings}`;
      return { name, epoch: await store.openWriter(name, publisher, "t") };
    });
    for (let sequence = 1; !this.#isHealing; sequence++) {
      const value = `w${writer}.${sequence}`;
      const topic = `t/${this.#random.below(6)}/${sequence % 3}`;
      const stamp = { name, epoch, sequence };
      let tries = 0;
      const outcome = await this.#insist(messages, (store) => {
        if (++tries > 1) this.#coverage.repeats++;
        const request = appendRequest(topic, value, { publisher, writer: stamp });
        return new Promise<AppendOutcome>((resolve, reject) => {
          store.append(request, (error, done) => (done ? resolve(done) : reject(error)));
        });
      });
      if (outcome.kind === "stored") this.#acked.push({ value, timeUs: outcome.timeUs });
      this.#coverage.acks++;
      if (this.#random.chance(0.3)) await this.#pause(this.#random.between(1, 20));
    }
  }

  /** Appends without a stamp at any node, several under way. What is not acked counts once or not. */
  async #forward(sender: number): Promise<void> {
    const publisher = `f${sender}`;
    const open = new Set<Promise<void>>();
    for (let number = 0; !this.#isHealing;) {
      const sinks = this.#machines.flatMap(({ process }) => process?.store ?? []);
      const store = sinks[sender % sinks.length];
      if (store !== undefined) {
        const burst = { length: this.#random.between(1, this.#shape.burstMax) };
        const sent = Array.from(burst, () => this.#send(store, publisher, ++number));
        // A process that ends tells nobody.
        const heard = this.#within(givenUpMs, Promise.all(sent)).then(() => {
          open.delete(heard);
        });
        open.add(heard);
      }
      await this.#pause(this.#random.between(1, 20));
      while (open.size * this.#shape.burstMax > 30) await Promise.race(open);
    }
    await Promise.all(open);
  }

  #send(store: LocalStore, publisher: string, number: number): Promise<void> {
    const value = `${publisher}.${number}`;
    const request = appendRequest(`t/${this.#random.below(5)}`, value, { publisher });
    return new Promise((resolve) => {
      store.append(request, (error, outcome) => {
        if (outcome?.kind === "stored") {
          this.#acked.push({ value, timeUs: outcome.timeUs });
          this.#coverage.forwardsAcked++;
        } else if (isCodedError(error) && ["retry", "limit"].includes(error.kind)) {
          this.#coverage.forwardsUnknown++;
        } else {
          this.#fault ??= toError(error);
        }
        resolve();
      });
    });
  }

  get #clientParts(): ReplicaClients {
    return {
      ...{ random: this.#random, coverage: this.#coverage, isOver: () => this.#isHealing },
      pause: (ms) => this.#pause(ms),
      insist: (group, attempt) => this.#insist(group, attempt),
      acked: (value, timeUs) => void this.#acked.push({ value, timeUs }),
    };
  }

  async #keyAcked(key: string, value: string | undefined): Promise<void> {
    if (value === undefined) this.#keys.delete(key);
    else this.#keys.set(key, value);
    if (this.#random.chance(0.2)) await this.#readAt(key, value);
  }

  /** Behind a barrier every replica has what was acked; a replica without a quorum says so. */
  async #readAt(key: string, value: string | undefined): Promise<void> {
    const store = this.#random.pick(this.#machines).process?.store;
    if (store === undefined) return;
    const read = async (): Promise<string | undefined> => {
      try {
        await store.barrier(state);
      } catch (error) {
        if (isCodedError(error) && error.kind === "retry") return "refused";
        throw error;
      }
      return (await store.state("owner").get(key))?.value.toString();
    };
    const found = await Promise.race([read(), this.#pause(patienceMs).then(() => "refused")]);
    if (found === "refused") return;
    this.#coverage.barriers++;
    if (found !== value) throw new Error(`behind a barrier ${key} is ${found}, not ${value}`);
  }

  /** Tries at one node after the other until it is done. */
  async #insist<T>(group: number, attempt: (store: LocalStore) => Promise<T>): Promise<T> {
    for (;;) {
      const open = this.#machines.filter(({ process }) => process?.store !== undefined);
      const leads = open.filter(({ process }) => process?.host.group(group)?.role === "leader");
      const machine = this.#random.pick(
        leads.length > 0 && this.#random.chance(0.3) ? leads : open,
      );
      const { process } = machine ?? {};
      const store = process?.store;
      if (store !== undefined) {
        try {
          const attempting = attempt(store).then((value) => ({ value }));
          const done = await this.#within(patienceMs, attempting);
          if (done !== undefined) {
            const isAway = process?.host.group(group)?.role !== "leader";
            if (isAway) this.#coverage.doneAway++;
            return done.value;
          }
        } catch (error) {
          const mayTryAgain = isCodedError(error) && ["retry", "conflict"].includes(error.kind);
          const isFull = ["STORE_VOLUME_LOW", "STORE_DISK_FULL"].some((code) =>
            isCodedError(error, code),
          );
          if (!mayTryAgain && !isFull) throw error;
        }
      }
      await this.#pause(this.#random.between(2, 20));
    }
  }

  #pause(ms: number): Promise<undefined> {
    return new Promise((resolve) => {
      this.#world.clock.schedule(ms, () => resolve(undefined));
    });
  }

  /** Undefined when the time is up first. */
  #within<T>(ms: number, work: Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      const cancel = this.#world.clock.schedule(ms, () => resolve(undefined));
      work.then(resolve, reject).then(cancel);
    });
  }

  // ---------------------------------------------------------------- the end

  #check(): void {
    for (const { failure, node } of this.#machines) {
      if (failure !== undefined) this.#fault ??= new Error(`node ${node}: ${failure.message}`);
    }
    if (this.#fault !== undefined) throw this.#fault;
  }

  async #heal(): Promise<void> {
    this.#note("healing");
    const { network, clock } = this.#world;
    this.#isHealing = true;
    network.mend();
    this.#faults.calm();
    const endMs = clock.elapsedMs() + healingMs;
    // What its owner has given up may still be on its way to a leader: rest is half a second without it.
    let rest = { applied: "", sinceMs: clock.elapsedMs() };
    while (clock.elapsedMs() - rest.sinceMs < restMs) {
      this.#check();
      if (clock.elapsedMs() > endMs) throw new Error("not everybody was answered");
      await clock.advance(5 * stepMs);
      const applied = this.#applied();
      const isAtRest = applied === rest.applied && this.#clients === 0 && this.#areEqual(0);
      if (!isAtRest) rest = { applied, sinceMs: clock.elapsedMs() };
    }
    this.#check();
  }

  #applied(): string {
    const groupsOf = ({ process }: ReplicaMachine) =>
      groups.map((number) => process?.host.group(number)?.appliedIndex ?? 0);
    return this.#machines.map(groupsOf).join();
  }

  /** All are open, whole, and have applied the same, to the end. */
  #areEqual(lagMax: number): boolean {
    return groups.every((number) => {
      const found = this.#machines.map(({ process }) =>
        process?.store === undefined ? undefined : process.host.group(number),
      );
      const lastIndex = Math.max(...found.map((group) => group?.lastIndex ?? 0));
      const appliedMin = Math.max(1, lastIndex - lagMax);
      return found.every((group) => isWhole(group) && group.appliedIndex >= appliedMin);
    });
  }

  #describe(): string[] {
    const lines = [`${this.#clients} clients${this.#isReplacing ? ", a member is replaced" : ""}`];
    for (const { node, process } of this.#machines) {
      const isOpen = process?.store !== undefined;
      lines.push(`node ${node}: ${process === undefined ? "down" : isOpen ? "open" : "opens"}`);
      for (const number of groups) {
        const status = process?.host.group(number)?.status();
        if (status === undefined) continue;
        const { role, term, state, commit, applied, lastIndex, configuration } = status;
        const facts = { role, term, state, commit, applied, lastIndex, ...configuration };
        lines.push(`  group ${number}: ${JSON.stringify(facts)}`);
      }
    }
    return lines;
  }

  async #judge(): Promise<string> {
    const { clock } = this.#world;
    const hashes: string[][] = [];
    const contents: string[] = [];
    for (const machine of this.#machines) {
      const { process } = machine;
      this.#countCopies(machine);
      const store = process?.store as LocalStore;
      this.#count(process as ReplicaProcess);
      const reader = new StoreReader(store, ["#"]);
      await clock.complete(reader.atTail());
      judgeOrder(reader);
      judgeAcked(reader, this.#acked, this.#droppedUs);
      const entries = await clock.complete(store.state("owner").list("", { countMax: 10_000 }));
      const found = new Map(entries.map(({ key, value }) => [key, value.toString()]));
      judgeTransfers(found);
      const keys = JSON.stringify([...found].filter(([key]) => key.startsWith("k/")).sort());
      const expected = JSON.stringify([...this.#keys].sort());
      if (keys !== expected) throw new Error(`the map holds ${keys}, not ${expected}`);
      const ofShards = groups.map((shard) => clock.complete(store.operator.logicalHash(shard)));
      hashes.push(await Promise.all(ofShards));
      contents.push(JSON.stringify(reader.received.map(({ value, timeUs }) => [value, timeUs])));
    }
    for (const [at, each] of hashes.entries()) {
      const [first] = hashes;
      if (contents[at] !== contents[0])
        throw new Error(`node ${at + 1} reads other TTVs than node 1`);
      if (each.join() === first?.join()) continue;
      throw new Error(`node ${at + 1} holds ${each.join()}, node 1 ${first?.join()}`);
    }
    return `${hashes[0]?.join()} ${this.#acked.length} ${clock.elapsedMs()}`;
  }

  #note(text: string): void {
    this.#told.push(`${Math.round(this.#world.clock.elapsedMs())} ms ${text}`);
  }
}

/** Times are a fifth of what real nodes have, and less: little is simulated of what only waits. */
const hasty: HostSettings = {
  ...{ ...quickRaft, tickMs: 30, stallMs: 100, waitTicksMax: 17 },
  raft: { ...quickRaft.raft, electionTicks: 4, snapshotTicks: 7 },
};

const isFull = (error: unknown): boolean =>
  isCodedError(error) && /_FULL$|SYNC_FAILED$/.test(error.code);
