// Real processes of a cluster that serves MQTT, by the launcher, whose links to each other go through
// byte-level proxies.

import { type ChildProcess, spawn } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createAdminClient } from "../../src/admin/client.ts";
import { formatAddress } from "../../src/base/index.ts";
import { launcherPath } from "./broker-process.ts";
import { ProxyLinks } from "./raft-links.ts";
import { sleep } from "./raft-processes.ts";
import type { Struck } from "./strikes.ts";

/** Far more than anything takes on a machine of its own. */
const waitMsMax = 180_000;
const askMs = 2_000;
const toldCharsMax = 60_000;

type GroupView = { readonly group: number; readonly leader: number; readonly applied: number };

export type ClusterLook = {
  readonly hasMajority: boolean;
  readonly sites: ReadonlyArray<{ readonly answers: boolean }>;
  readonly groups: readonly GroupView[];
};

export class ServingProcess implements Struck {
  readonly node: number;
  readonly #config: string;
  readonly #events = new Map<string, number>();
  #child: ChildProcess | undefined;
  /** What the running process has said so far; what all said is in `told`. */
  #said = "";
  #key = "";
  /** The end of it. */
  told = "";
  /** Ends that nobody asked for. */
  readonly crashes: string[] = [];
  #isAsked = false;

  constructor(node: number, config: string) {
    this.node = node;
    this.#config = config;
  }

  get isUp(): boolean {
    return this.#child !== undefined;
  }

  /** Of its MQTT listener, since it is ready. */
  get mqttPort(): number | undefined {
    const port = this.isUp ? /^ready mqtt=\S+:(\d+) /m.exec(this.#said)?.[1] : undefined;
    return port === undefined ? undefined : Number(port);
  }

  start(): void {
    if (this.isUp) return;
    const argv = [launcherPath(), "start", "--config", this.#config];
    const env = { ...process.env, NO_COLOR: "1" };
    const child = spawn(process.execPath, argv, { stdio: ["ignore", "pipe", "pipe"], env });
    this.#child = child;
    this.#said = "";
    this.#isAsked = false;
    const take = (bytes: Buffer): void => {
      const text = bytes.toString();
      this.#said = (this.#said + text).slice(-toldCharsMax);
      this.told = (this.told + text).slice(-toldCharsMax);
      this.#key ||= /fs_\S+/.exec(this.#said)?.[0] ?? "";
      for (const [event] of text.matchAll(/\b[a-z]+\.[a-z_]+\b/g)) {
        this.#events.set(event, this.timesTold(event) + 1);
      }
    };
    child.stdout.on("data", take);
    child.stderr.on("data", take);
    child.once("exit", (code, signal) => {
      if (this.#child === child) this.#child = undefined;
      if (!this.#isAsked) this.crashes.push(`exit ${code ?? signal}: ${this.#said.slice(-3_000)}`);
    });
  }

  /** How often it has logged the event, over all its lives. */
  timesTold(event: string): number {
    return this.#events.get(event) ?? 0;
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

  get #adminPort(): string | undefined {
    return /^ready mqtt=\S+ admin=\S+:(\d+) /m.exec(this.#said)?.[1];
  }

  /** REQUIRES: it is ready. */
  get admin() {
    return createAdminClient({ url: `http://127.0.0.1:${this.#adminPort}`, key: this.#key });
  }

  /** How the cluster looks from here; undefined: it does not say. */
  async look(): Promise<ClusterLook | undefined> {
    const port = this.#adminPort;
    if (port === undefined || !this.isUp) return undefined;
    try {
      const response = await fetch(`http://127.0.0.1:${port}/api/v1/cluster`, {
        headers: { authorization: `Bearer ${this.#key}` },
        signal: AbortSignal.timeout(askMs),
      });
      return response.ok ? ((await response.json()) as ClusterLook) : undefined;
    } catch {
      // It is down, or has just been struck.
      return undefined;
    }
  }
}

export type MqttProcessesOptions = {
  readonly count?: number;
  readonly config?: object;
  readonly dirOf?: (node: number) => string;
};

export class MqttProcesses {
  readonly nodes: readonly ServingProcess[];
  readonly links: ProxyLinks;

  private constructor(nodes: readonly ServingProcess[], links: ProxyLinks) {
    this.nodes = nodes;
    this.links = links;
  }

  /** Nothing runs yet. */
  static async prepare(
    folder: string,
    {
      count = 3,
      config = {},
      dirOf = (node) => join(folder, `n${node}`),
    }: MqttProcessesOptions = {},
  ): Promise<MqttProcesses> {
    // Addresses that no outgoing connection of this machine takes its ports from.
    const port = 10_000 + (process.pid % 20_000);
    const listen = (node: number) => ({ host: `127.0.77.${node}`, port });
    const links = await ProxyLinks.open(folder, count, listen);
    const numbers = Array.from({ length: count }, (_, place) => place + 1);
    const nodes = numbers.map((node) => {
      const seedOf = (other: number): string =>
        `n${other}=${formatAddress(links.address(node, other))}`;
      const cluster = {
        ...{ name: "plant", node: `n${node}`, expect: count, seeds: numbers.map(seedOf) },
        ...{ ...listen(node), trustNetwork: true },
      };
      const settings = {
        data: { dir: dirOf(node), ballast: "0" },
        listeners: { tcp: { port: 0 } },
        admin: { port: 0 },
        ...{ ...config, cluster },
      };
      mkdirSync(dirOf(node), { recursive: true });
      const path = join(folder, `n${node}.yaml`);
      writeFileSync(path, JSON.stringify(settings));
      return new ServingProcess(node, path);
    });
    return new MqttProcesses(nodes, links);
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
      const isWell = look?.hasMajority === true && look.sites.every(({ answers }) => answers);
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
      if (groups.length > 0) return this.nodes.find((each) => each.node === pick(groups).leader);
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
      await sleep(100);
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
}
