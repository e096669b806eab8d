// What befalls the machines of simulated replicas, one fault at a time: ends of processes, cuts and a
// bad network, slow and full disks, steps of wall clocks, rot in log and slabs, replaced members.
//
// Which of them a seed has is drawn once. What takes data away (rot, a wiped disk) comes only when all
// members are whole: at least one intact copy of everything acked is left. Rot in the last flush, which
// nobody can tell from a tear, is among them (docs/decisions/108-last-flush.md).

import { type Cancel, isCodedError, type SeededRandom } from "../../src/base/index.ts";
import { encodeShardCommand } from "../../src/cluster/core/claims.ts";
import type { Group } from "../../src/raft/index.ts";
import { layoutOf } from "./log-layout.ts";
import { MemoryDisk } from "./memory-disk.ts";
import type { ReplicaMachine, ReplicaWorld } from "./replica-machine.ts";
import type { ReplicasCoverage } from "./replicas-coverage.ts";

export const faultNames = [
  ...(["kill", "power", "cut", "oneWay", "link", "transfer", "lossy", "rotate"] as const),
  ...(["checkpoint", "drop", "slow", "full", "clock", "rot", "wipe", "move", "away"] as const),
  ...(["behind", "stale"] as const),
];
export type FaultName = (typeof faultNames)[number];

/** They take a process or a link away; every seed has one of them at least. */
const blows: readonly FaultName[] = ["kill", "power", "cut", "oneWay", "link"];

export type FaultHost = {
  readonly world: ReplicaWorld;
  readonly random: SeededRandom;
  readonly coverage: ReplicasCoverage;
  readonly groups: readonly number[];
  machines(): readonly ReplicaMachine[];
  /** All are open and have applied the same, but for what is on its way. */
  areWhole(): boolean;
  stop(machine: ReplicaMachine, how: "kill" | "power", awayMs: number): void;
  replace(machine: ReplicaMachine, how: "wipe" | "move"): void;
  upkeep(machine: ReplicaMachine, what: "rotate" | "checkpoint" | "drop"): void;
};

/** The default of a simulated disk. */
const roomy = 2 ** 40;

export class ReplicaFaults {
  readonly #host: FaultHost;
  readonly #names: readonly FaultName[];
  readonly #blow: FaultName;
  readonly #undo = new Set<Cancel>();
  #isRotDue = false;
  /** The one machine whose slabs rot. */
  #rotting: ReplicaMachine | undefined;

  constructor(host: FaultHost) {
    this.#host = host;
    const { random } = host;
    this.#blow = random.pick(blows);
    this.#names = faultNames.filter((name) => name === this.#blow || random.chance(0.65));
  }

  /** Returns what it did, for the story of a failure. */
  disturb(): string {
    return this.#befall(this.#host.random.pick(this.#names));
  }

  /** The same, with a fault that takes a process or a link away. */
  strike(): string {
    return this.#befall(this.#blow);
  }

  #befall(name: FaultName): string {
    const machine = this.#host.random.pick(this.#host.machines());
    this.#apply(name, machine);
    return `${name} at node ${machine.node}`;
  }

  /** The end of what lasts. */
  calm(): void {
    for (const undo of [...this.#undo]) undo();
  }

  #apply(name: FaultName, machine: ReplicaMachine): void {
    const { random, coverage, upkeep, stop } = this.#host;
    switch (name) {
      case "kill":
      case "power":
        return stop(machine, name, random.between(20, 800));
      case "away":
        return stop(machine, "power", random.between(800, 1_800));
      case "behind":
        return this.#leaveBehind(machine);
      case "stale":
        return this.#enterStale();
      case "cut":
        return this.#partition(machine);
      case "oneWay":
        return this.#cutOneWay(machine);
      case "link":
        return this.#cutLink(machine);
      case "transfer":
        return this.#transfer(machine);
      case "lossy":
        return this.#loseFrames();
      case "slow":
        return this.#slow(machine);
      case "full":
        return this.#fill(machine);
      case "clock":
        coverage.clockSteps++;
        machine.wallOffsetUs += random.between(-120_000_000, 120_000_000);
        return;
      case "rot":
        return random.chance(0.3) ? this.#rotBlock(machine) : this.#rot(machine);
      case "wipe":
      case "move":
        if (this.#mayLose()) this.#host.replace(machine, name);
        return;
      default:
        return upkeep(machine, name);
    }
  }

  /** Ends by itself, or when all is calmed. */
  #for(ms: number, undo: () => void): void {
    const end = (): void => {
      this.#undo.delete(end);
      undo();
    };
    this.#undo.add(end);
    this.#host.world.clock.schedule(ms, () => {
      if (this.#undo.has(end)) end();
    });
  }

  /** Away for long with a sealed slab and part of the next; its copy is cut off once. */
  #leaveBehind(machine: ReplicaMachine): void {
    const { world, random, upkeep, stop } = this.#host;
    upkeep(machine, "rotate");
    const steps = [
      () => upkeep(machine, "checkpoint"),
      () => stop(machine, "power", random.between(800, 1_400)),
      ...[1, 2, 3].map(() => () => {
        for (const other of this.#others(machine)) upkeep(other, "checkpoint");
      }),
    ];
    const cancels = steps.map((step, at) => world.clock.schedule(60 * (at + 1), step));
    this.#for(400, () => {
      for (const cancel of cancels) cancel();
    });
    let left = random.between(1, 8);
    machine.onPhase = (name) => {
      if (name.startsWith("copy.") && --left === 0) stop(machine, "power", random.between(20, 100));
    };
  }

  /**
   * A batch of a claim gone by, which a leader that is deposed in time never proposes. It is no entry
   * of a shard: a replica that applied it would fail.
   */
  #enterStale(): void {
    const { machines, groups, random } = this.#host;
    const number = random.pick(groups);
    for (const { process } of machines()) {
      const group = process?.host.group(number);
      if (group?.role !== "leader") continue;
      const fence = { epoch: group.epoch, term: group.status().term - 1, claimIndex: 0 };
      const payload = Buffer.from("stale");
      const data = encodeShardCommand({ kind: "batch", fence, entryKind: 1, payload });
      try {
        group.enter([{ version: 1, data }]).applied.catch(() => undefined); // another may lead by then
      } catch (error) {
        if (!isCodedError(error)) throw error; // it hands over
      }
    }
  }

  /** Symmetric: the machine is cut off both ways, of five or more at times together with another. */
  #partition(machine: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    const rest = this.#others(machine);
    const side = [machine];
    if (rest.length > 3 && random.chance(0.5)) {
      coverage.splits++;
      side.push(...rest.splice(random.below(rest.length), 1));
    }
    this.#cut([side, rest], [rest, side]);
  }

  /** Nobody hears the machine, or it hears nobody. */
  #cutOneWay(machine: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    const isMute = random.chance(0.5);
    coverage[isMute ? "mutes" : "deafs"]++;
    const rest = this.#others(machine);
    this.#cut(isMute ? [[machine], rest] : [rest, [machine]]);
  }

  /** Asymmetric: two do not reach each other, and the rest reach both. */
  #cutLink(machine: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    coverage.linkCuts++;
    const [one, other] = [[machine], [random.pick(this.#others(machine))]];
    this.#cut([one, other], [other, one]);
  }

  #cut(...ways: ReadonlyArray<readonly [from: ReplicaMachine[], to: ReplicaMachine[]]>): void {
    const { world, random, coverage } = this.#host;
    coverage.cuts++;
    for (const [senders, receivers] of ways) {
      for (const from of senders)
        for (const to of receivers) world.network.cut(from.siteId, to.siteId);
    }
    this.#for(random.between(60, 1_200), () => world.network.mend());
  }

  #others(machine: ReplicaMachine): ReplicaMachine[] {
    return this.#host.machines().filter((other) => other !== machine);
  }

  #transfer(to: ReplicaMachine): void {
    const { coverage, groups, machines } = this.#host;
    for (const { process } of machines()) {
      for (const group of groups.map((number) => process?.host.group(number))) {
        if (group?.role !== "leader" || group.node === to.node) continue;
        coverage.transfers++;
        try {
          group.transfer(to.node);
        } catch (error) {
          if (!isCodedError(error)) throw error; // one is under way
        }
      }
    }
  }

  #loseFrames(): void {
    const { world, random, coverage } = this.#host;
    const lossyMs = random.between(100, 600);
    coverage.lossyMs += lossyMs;
    world.network.faults = {
      ...{ lossPerMille: 80, repeatPerMille: 40, damagePerMille: 5, delayMsMax: 40 },
    };
    this.#for(lossyMs, () => {
      world.network.faults = {
        ...{ lossPerMille: 0, repeatPerMille: 0, damagePerMille: 0, delayMsMax: 1 },
      };
    });
  }

  #slow({ disk }: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    coverage.slowDisks++;
    const delayMs = random.between(10, 300);
    const rule = { on: "fdatasync", delayMs, times: Number.POSITIVE_INFINITY } as const;
    this.#for(random.between(100, 800), disk.inject(rule));
  }

  #fill(machine: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    const { disk, kv } = machine;
    coverage.fullDisks++;
    disk.setCapacity(roomy - disk.freeBytes + random.between(0, 4_096));
    const times = Number.POSITIVE_INFINITY;
    const calls = [random.pick(["write", "sync"] as const), "open"] as const;
    const rules = calls.map((on) => kv.inject({ on, fails: "ENOSPC", times }));
    this.#for(random.between(100, 600), () => {
      disk.setCapacity(roomy);
      for (const cancel of rules) cancel();
    });
  }

  /** One bit of a block of messages, at any time. */
  #rotBlock(machine: ReplicaMachine): void {
    const { random, coverage } = this.#host;
    this.#rotting ??= machine;
    const { kv } = this.#rotting;
    const blocks = kv.paths
      .filter((path) => path.endsWith("/blocks"))
      .flatMap((path) => kv.peek(path).map(([key, value]) => ({ path, key, value })));
    if (blocks.length === 0) return;
    const { path, key, value } = random.pick(blocks);
    coverage.blockRots++;
    kv.flipBit(path, key, random.below(8 * value.length));
  }

  /** One bit of the log of a machine without power. */
  #rot(machine: ReplicaMachine): void {
    const { random, stop } = this.#host;
    if (machine.process === undefined || !this.#mayLose()) return;
    if (random.chance(0.5)) return this.#rotLast(machine);
    stop(machine, "power", random.between(60, 400));
    void logOf(machine).then((files) => {
      if (files.size === 0) return;
      const [path, bytes] = random.pick([...files]);
      // Most of a segment is zeros that nobody reads.
      const written = [...bytes.keys()].filter((at) => bytes[at] !== 0);
      if (written.length > 0) this.#flip(machine, path, random.pick(written));
    });
  }

  /**
   * The worst of rot: in a last flush that only a bare majority has; and then those who lack it are
   * left alone with the machine.
   */
  #rotLast(machine: ReplicaMachine): void {
    const { world, random, coverage, stop } = this.#host;
    const holders = this.#others(machine);
    const take = () => holders.splice(random.below(holders.length), 1);
    const behind = Array.from({ length: Math.floor(holders.length / 2) }, take).flat();
    const rest = [machine, ...holders];
    this.#cut([behind, rest], [rest, behind]);
    this.#isRotDue = true;
    const cancel = world.clock.schedule(random.between(10, 60), () => {
      if (machine.process === undefined) return;
      stop(machine, "power", random.between(20, 100));
      world.network.mend();
      const lacking = [machine, ...behind];
      this.#cut([holders, lacking], [lacking, holders]);
      void logOf(machine).then(async (files) => {
        const last = (await layoutOf(new MemoryDisk(files))).at(-1);
        if (last === undefined) return;
        coverage.lastRots++;
        this.#flip(machine, last.path, random.between(last.from, last.to - 1));
      });
    });
    this.#for(61, () => {
      cancel();
      this.#isRotDue = false;
    });
  }

  #flip(machine: ReplicaMachine, path: string, at: number): void {
    this.#host.coverage.rots++;
    machine.disk.flipBit(path, 8 * at + this.#host.random.below(8));
  }

  #mayLose(): boolean {
    return !this.#isRotDue && this.#host.areWhole();
  }
}

/** Up, and sure of all that it has acknowledged. */
export function isWhole(group: Group | undefined): group is Group {
  const status = group?.status();
  return status?.state === "up" && !status.doubting;
}

async function logOf({ disk }: ReplicaMachine): Promise<Map<string, Buffer>> {
  const names = (await disk.list("data/log")).filter(({ name }) => !name.endsWith(".free"));
  const paths = names.map(({ name }) => `data/log/${name}`);
  return new Map(paths.map((path) => [path, Buffer.from(disk.peek(path))]));
}
