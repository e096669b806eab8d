// The switch FLAGSTONE_CONFORMANCE_CLUSTER=1, 2 or 3: a launched broker is then that node of a cluster
// of three processes with one configuration, and the others are beside it for as long as it is there.

import { rm } from "node:fs/promises";
import { type BrokerProcess, startBroker } from "./broker-process.ts";
import { freePort } from "./free-port.ts";

const nodes = [1, 2, 3] as const;

/** Undefined: a node by itself. */
export function chosenNode(): number | undefined {
  const text = process.env.FLAGSTONE_CONFORMANCE_CLUSTER ?? "";
  if (text === "") return undefined;
  const node = Number(text);
  if (!nodes.some((each) => each === node)) {
    throw new Error(`FLAGSTONE_CONFORMANCE_CLUSTER is ${text}: 1, 2 or 3 was expected`);
  }
  return node;
}

export class ClusterPeers {
  /** What the node under test is started with. */
  readonly args: readonly string[];
  readonly #others: ReadonlyArray<{ readonly dataDir: string; readonly args: readonly string[] }>;
  readonly #env: Readonly<Record<string, string>>;
  #processes: readonly BrokerProcess[] = [];

  private constructor(
    argsOf: (node: number) => readonly string[],
    place: { readonly node: number; readonly dataDir: string },
    env: Readonly<Record<string, string>>,
  ) {
    this.args = argsOf(place.node);
    this.#env = env;
    this.#others = nodes
      .filter((node) => node !== place.node)
      .map((node) => ({ dataDir: `${place.dataDir}.n${node}`, args: argsOf(node) }));
  }

  /** Starts nothing: all three have to be started together. */
  static async prepare(
    place: { readonly node: number; readonly dataDir: string },
    args: readonly string[],
    env: Readonly<Record<string, string>>,
  ): Promise<ClusterPeers> {
    const ports = await freePorts(nodes.length);
    const seeds = nodes.map((node, at) => `n${node}=127.0.0.1:${ports[at]}`).join(", ");
    const argsOf = (node: number): string[] => [
      ...args,
      ...["--set", "cluster.name=conformance", "--set", `cluster.node=n${node}`],
      ...["--set", `cluster.expect=${nodes.length}`, "--set", `cluster.seeds=[${seeds}]`],
      ...["--set", `cluster.port=${ports[node - 1]}`],
    ];
    return new ClusterPeers(argsOf, place, env);
  }

  async start(readyWithinMs: number): Promise<void> {
    this.#processes = await Promise.all(
      this.#others.map((other) => startBroker({ ...other, env: this.#env, readyWithinMs })),
    );
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#processes.map((each) => each.kill()));
    if (process.env.FLAGSTONE_KEEP === "1") return;
    for (const { dataDir } of this.#others) await rm(dataDir, { recursive: true, force: true });
  }
}

function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, freePort));
}
