// Histories of simulated clusters by seed, for `scripts/cluster-sim.mjs` and for tests: which shape a
// seed has, what each must have met, and what many must have met together (docs/testing.md).

import { type CounterHelp, hash32, toError } from "../../src/base/index.ts";
import { ChangesRun } from "./changes-run.ts";
import { changesCoverageHelp } from "./changes-world.ts";
import {
  blowsOf,
  createReplicasCoverage,
  operationsOf,
  replicasCoverageHelp,
} from "./replicas-coverage.ts";
import { ReplicasRun } from "./replicas-run.ts";
import { createTakeoverCoverage, TakeoverRun, takeoverCoverageHelp } from "./takeover-run.ts";

/** Only takeovers are slow. */
export type Weight = "rich" | "light" | "slow";

/** It resolves with what tells it from others, or throws what was broken. */
type History = { readonly coverage: Record<string, number>; run(): Promise<string> };

type Kind = {
  /** Of all counters. */
  readonly help: CounterHelp;
  weightOf(seed: number): Weight;
  create(seed: number, weight: Weight): History;
  /** What each history has so much of at least. The first are its events. */
  least(coverage: never): ReadonlyArray<readonly [what: string, has: number, min: number]>;
};

export const kinds = {
  replicas: {
    help: replicasCoverageHelp,
    weightOf: (seed) => (seed % 44 === 0 ? "rich" : "light"),
    create(seed, weight) {
      const coverage = createReplicasCoverage();
      const shape = { nodes: seed % 5 === 0 ? 5 : 3, burstMax: weight === "rich" ? 1 : 10 };
      return { coverage, run: () => new ReplicasRun(seed, coverage, shape).run() };
    },
    least: (coverage: ReturnType<typeof createReplicasCoverage>) => [
      ["operations", operationsOf(coverage), 500],
      ["ends of processes and cuts", blowsOf(coverage), 2],
    ],
  },
  takeovers: {
    help: takeoverCoverageHelp,
    weightOf: (seed) => (seed % 75 !== 0 ? "light" : seed % 2 === 0 ? "slow" : "rich"),
    create: (seed, weight) => new TakeoverRun(seed, createTakeoverCoverage(), weight),
    least: (met: ReturnType<typeof createTakeoverCoverage>) => [
      ["messages", met.acked, 200],
      ["takeovers", met.takeovers, 1],
      ["faults", met.kills + met.powerCuts + met.partitions + met.deafGroups, 1],
    ],
  },
  changes: {
    help: changesCoverageHelp,
    weightOf: () => "rich",
    create: (seed) => new ChangesRun(seed),
    least: (met: ChangesRun["coverage"]) => [
      ["messages", met.acked, 20],
      ["faults", met.deafGroups + met.crawls + met.breaks, 1],
    ],
  },
} satisfies Record<string, Kind>;

export type Played = {
  readonly events: number;
  readonly hash: number;
  readonly coverage: Readonly<Record<string, number>>;
  readonly failure: Error | undefined;
};

/** Without a weight the seed has its own. */
export async function play(
  name: keyof typeof kinds,
  seed: number,
  weight?: Weight,
): Promise<Played> {
  const kind: Kind = kinds[name];
  const history = kind.create(seed, weight ?? kind.weightOf(seed));
  const { coverage } = history;
  try {
    const hash = hash32(await history.run());
    const least = kind.least(coverage as never);
    for (const [what, has, min] of least) {
      if (has < min) throw new Error(`it has ${has} ${what}, not ${min}`);
    }
    return { events: least[0]?.[1] ?? 0, hash, coverage, failure: undefined };
  } catch (error) {
    return { events: 0, hash: 0, coverage, failure: toError(error) };
  }
}

/** Resolves with its hash. @throws what was broken, with the command that repeats it. */
export async function playWell(
  name: keyof typeof kinds,
  seed: number,
  weight: Weight,
): Promise<number> {
  const { hash, failure } = await play(name, seed, weight);
  if (failure === undefined) return hash;
  const command = `npm run cluster:sim -- ${name} --from ${seed} --seeds 1 --weight ${weight}`;
  throw new Error(`seed ${seed}: ${failure.message}\nrepeat: ${command}`, { cause: failure });
}
