// Real processes of a cluster that serves MQTT, by the launcher, whose links to each other go through
// byte-level proxies, or a switch between network namespaces.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createAdminClient } from "../../src/admin/client.ts";
import { formatAddress } from "../../src/base/index.ts";
import { launcherPath, shortLived } from "./broker-process.ts";
import { runFlagstone } from "./command-line.ts";
import { type Links, ProxyLinks } from "./raft-links.ts";
import { sleep } from "./raft-processes.ts";
import type { Struck } from "./strikes.ts";

/** Far more than anything takes on a machine of its own. */
const waitMsMax = 180_000;
const askMs = 2_000;
const lookMs = 200;
const toldCharsMax = 60_000;

type GroupView = {
  readonly group: number;
  readonly leader: number;
  readonly voters: readonly number[];
  readonly learners: readonly number[];
};

export type ClusterLook = {
  readonly hasMajority: boolean;
  readonly sites: ReadonlyArray<{
    readonly node: number;
    readonly state: string;
    readonly answers: boolean;
    /** Where it is reached by the channel too, which begins up to a beat after it `answers`. */
    readonly clients?: number;
  }>;
  readonly groups: readonly GroupView[];
};

export class ServingProcess implements Struck {
  readonly node: number;
  /** Where clients and operators reach it. */
  readonly host: string;
  /** Of the release that it runs from its next start on. */
  launcher = launcherPath();
  readonly #config: string;
  readonly #before: readonly string[];
  #child: ChildProcess | undefined;
  /** What the running process has said so far; what all said is in `told`. */
  #said = "";
  #ports: { readonly mqtt: number; readonly admin: number } | undefined;
  /** Printed at the first start of its directory. */
  key = "";
  /** The end of it. */
  told = "";
  /** Ends that nobody asked for. */
  readonly crashes: string[] = [];
  #isAsked = false;

  /** `before`: what it is started with, before the program. */
  constructor(node: number, host: string, config: string, before: readonly string[]) {
    this.node = node;
    this.host = host;
    this.#before = before;
    this.#config = config;
  }

  get isUp(): boolean {
    return this.#child !== undefined;
  }

  /** Of its MQTT listener, since it is ready. */
  get mqttPort(): number | undefined {
    return this.isUp ? this.#ports?.mqtt : undefined;
  }

  start(): void {
    if (this.isUp) return;
    const program = [process.execPath, ...shortLived, this.launcher];
    const [file = "", ...argv] = [...this.#before, ...program, "start", "--config", this.#config];
    const env = { ...process.env, NO_COLOR: "1" };
    const child = spawn(file, argv, { stdio: ["ignore", "pipe", "pipe"], env });
    this.#child = child;
    this.#said = "";
    this.#ports = undefined;
    this.#isAsked = false;
    const take = (bytes: Buffer): void => {
      const text = bytes.toString();
      this.#said = (this.#said + text).slice(-toldCharsMax);
      this.told = (this.told + text).slice(-toldCharsMax);
      if (this.#ports !== undefined) return;
      const ready = /^ready mqtt=\S+:(\d+) admin=\S+:(\d+) /m.exec(this.#said);
      if (ready === null) return;
      this.#ports = { mqtt: Number(ready[1]), admin: Number(ready[2]) };
      this.key ||= /fs_\S+/.exec(this.#said)?.[0] ?? "";
    };
    child.stdout.on("data", take);
    child.stderr.on("data", take);
    child.once("exit", (code, signal) => {
      if (this.#child === child) this.#child = undefined;
      if (!this.#isAsked) this.crashes.push(`exit ${code ?? signal}: ${this.#said.slice(-3_000)}`);
    });
  }

  async stop(signal: NodeJS.Signals): Promise<void> {
    const child = this.#child;
    if (child === undefined) return;
    this.#isAsked = true;
    const gone = new Promise((resolve) => child.once("exit", resolve));
    child.kill(signal);
    await gone;
  }

  signal(signal: NodeJS.Signals): void {
    this.#child?.kill(signal);
  }

  /** Resolves with what the command prints; it has this node's configuration. */
  command(...words: string[]): Promise<string> {
    return this.#run([...words, "--config", this.#config]);
  }

  /** The same of a command that asks this node. REQUIRES: it is ready. */
  ask(...words: string[]): Promise<string> {
    return this.#run([...words, "--url", this.#url, "--key", this.key]);
  }

  async #run(words: string[]): Promise<string> {
    const options = { launcher: this.launcher, withinMs: waitMsMax };
    const { code, stdout, stderr } = await runFlagstone(words, options);
    if (code !== 0) throw new Error(`${words.join(" ")}: exit ${code}: ${stderr}`);
    return stdout;
  }

  /** Its empty directory becomes that of a member. */
  async join(by: ServingProcess): Promise<void> {
    await this.command("cluster", "join", "--url", by.#url, "--key", by.key);
  }

  get #url(): string {
    return `http://${this.host}:${this.#ports?.admin}`;
  }

  /** REQUIRES: it is ready. */
  get admin() {
    return createAdminClient({ url: this.#url, key: this.key });
  }

  /** How the cluster looks from here; undefined: it does not say. */
  async look(): Promise<ClusterLook | undefined> {
    if (this.mqttPort === undefined) return undefined;
    try {
      const response = await fetch(`${this.#url}/api/v1/cluster`, {
        headers: { authorization: `Bearer ${this.key}` },
        signal: AbortSignal.timeout(askMs),
      });
      return response.ok ? ((await response.json()) as ClusterLook) : undefined;
    } catch {
      // It is down, or has just been struck.
      return undefined;
    }
  }
}

/** Clusters of this process so far: each has loopback addresses of its own. */
let clusters = 0;

/** For three first members; those that come later are reached directly. */
export function openProxies(folder: string): Promise<ProxyLinks> {
  // Addresses that no outgoing connection of this machine takes its ports from.
  const [net, port] = [77 + (clusters++ % 100), 10_000 + (process.pid % 20_000)];
  return ProxyLinks.open(folder, 3, (node) => ({ host: `127.0.${net}.${node}`, port }));
}

export class MqttProcesses {
  readonly nodes: ServingProcess[] = [];
  /** Those that were replaced. */
  readonly gone: ServingProcess[] = [];
  readonly links: Links;
  readonly #folder: string;
  readonly #config: object;

  /** It has no nodes yet. Those of node 1 are the data in `n1` of the folder, and so on. */
  constructor(folder: string, links: Links, config: object) {
    this.#folder = folder;
    this.links = links;
    this.#config = config;
  }

  /** Three first members; nothing runs yet. */
  static async prepare(folder: string, config: object, links?: Links): Promise<MqttProcesses> {
    const cluster = new MqttProcesses(folder, links ?? (await openProxies(folder)), config);
    const numbers = [1, 2, 3];
    for (const node of numbers) {
      const seedOf = (other: number): string =>
        `n${other}=${formatAddress(cluster.links.address(node, other))}`;
      // Told where a node listens, its peers would go round a proxy that is cut.
      const nowhere = cluster.links instanceof ProxyLinks ? { address: "127.0.0.1:1" } : {};
      cluster.add({ expect: numbers.length, seeds: numbers.map(seedOf), ...nowhere });
    }
    return cluster;
  }

  /** A node of the next number, not started; `more` are further keys of `cluster`. */
  add(more: object = {}): ServingProcess {
    const node = this.nodes.length + this.gone.length + 1;
    const listen = this.links.listen(node);
    const before = this.links.command(node);
    const host = before.length > 0 && "host" in listen ? listen.host : "127.0.0.1";
    const dir = join(this.#folder, `n${node}`);
    const settings = {
      data: { dir, ballast: "0" },
      listeners: { tcp: { host, port: 0 } },
      admin: { host, port: 0 },
      ...this.#config,
      cluster: { name: "plant", node: `n${node}`, ...listen, trustNetwork: true, ...more },
    };
    mkdirSync(dir, { recursive: true });
    const path = `${dir}.yaml`;
    writeFileSync(path, JSON.stringify(settings));
    const added = new ServingProcess(node, host, path, before);
    this.nodes.push(added);
    return added;
  }

  /** A new node joins; this one is evacuated while that is still being filled, and then stopped. */
  async replace(old: Struck): Promise<void> {
    const by = this.nodes.find((node) => node !== old) as ServingProcess;
    // Behind proxies the others tell an address at which nobody listens.
    const peers = this.nodes.map(
      ({ node }) => `n${node}=${formatAddress(this.links.listen(node))}`,
    );
    const heir = this.add(this.links instanceof ProxyLinks ? { peers } : {});
    await heir.join(by);
    heir.start();
    const stateOf = async ({ node }: Struck) =>
      (await by.look())?.sites.find((site) => site.node === node)?.state;
    await this.until("joined", async () => (await stateOf(heir)) === "active");
    await by.admin.steerSite({ params: { node: old.node, verb: "evacuate" } });
    await this.until("left", async () => (await stateOf(old)) === "left");
    await old.stop("SIGTERM");
    const place = this.nodes.indexOf(old as ServingProcess);
    this.gone.push(...this.nodes.splice(place, 1));
    await this.untilAllVote();
  }

  untilAllVote(): Promise<void> {
    const voters = this.nodes.map(({ node }) => node).join();
    return this.until(`voted by ${voters}`, async () => {
      const look = await this.nodes[0]?.look();
      return look?.groups.every((group) => group.voters.join() === voters) === true;
    });
  }

  /** Waits until each shard rests at one position everywhere. @throws where its replicas differ. */
  async compareReplicas(): Promise<void> {
    const { items } = await this.nodes[0]!.admin.listShards({ query: {} });
    for (const { number: shard } of items) {
      await this.until(`at rest: shard ${shard}`, async () => {
        const asked = this.nodes.map(({ admin }) => admin.hashShard({ params: { shard } }));
        const all = await Promise.all(asked);
        const [first] = all;
        if (all.some((each) => !each.hash || each.appliedIndex !== first?.appliedIndex))
          return false;
        if (all.every(({ hash }) => hash === first?.hash)) return true;
        throw new Error(`the replicas of shard ${shard} differ: ${JSON.stringify(all)}`);
      });
    }
  }

  /** Starts those that are down, and waits until all serve. */
  async start(): Promise<void> {
    for (const node of this.nodes) node.start();
    await this.until("whole", () => this.isWhole());
  }

  /** Everybody serves, reaches everybody, and knows the same leaders. */
  async isWhole(): Promise<boolean> {
    // Each look is passed on to all: they would take their time from the one that is starting.
    if (this.nodes.some(({ mqttPort }) => mqttPort === undefined)) return false;
    const looks = await Promise.all(this.nodes.map((node) => node.look()));
    const leaders = looks.map((look) => {
      const isWell =
        look?.hasMajority === true &&
        look.sites.every(
          ({ answers, clients, state }) => (answers && clients !== undefined) || state === "left",
        );
      return isWell ? look.groups.map(({ group, leader }) => `${group}:${leader}`).join() : "";
    });
    return leaders[0] !== "" && leaders.every((each) => each === leaders[0]);
  }

  /** The leader of a group, as one of them knows it. */
  async leader(
    pick: (groups: readonly GroupView[]) => GroupView,
  ): Promise<ServingProcess | undefined> {
    for (const node of this.nodes) {
      const groups = (await node.look())?.groups ?? [];
      if (groups.length === 0) continue;
      const { leader } = pick(groups);
      return this.nodes.find((each) => each.node === leader);
    }
    return undefined;
  }

  /** Resolves when `isDone`; else fails with what the nodes said last. */
  async until(
    what: string,
    isDone: () => Promise<boolean> | boolean,
    more = (): string => "",
    withinMs = waitMsMax,
  ): Promise<void> {
    const endMs = performance.now() + withinMs;
    while (!(await isDone())) {
      if (performance.now() > endMs) {
        const looks = await Promise.all(this.nodes.map((node) => node.look()));
        const groups = looks.map((look) => JSON.stringify(look?.groups)).join("\n");
        throw new Error(`not ${what}: ${more()}\n${groups}\n${this.told()}`);
      }
      await sleep(lookMs);
    }
  }

  told(): string {
    return this.nodes
      .map(
        ({ node, isUp, told }) => `node ${node}, ${isUp ? "up" : "ended"}:\n${told.slice(-6_000)}`,
      )
      .join("\n");
  }

  async close(): Promise<void> {
    for (const node of this.nodes) {
      node.signal("SIGCONT");
      await node.stop("SIGKILL");
    }
    this.links.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
