// What befalls one of several processes under test, and is over when the promise resolves.

import { spawnSync } from "node:child_process";
import { closeSync, mkdirSync, openSync, rmSync, writeSync } from "node:fs";
import { join } from "node:path";
import type { SeededRandom } from "../../src/base/index.ts";
import { goWithout } from "./privileges.ts";
import type { Links, NamespaceLinks, ProxyLinks } from "./raft-links.ts";
import { sleep } from "./raft-processes.ts";

/** A process that can be struck. */
export interface Struck {
  readonly node: number;
  readonly isUp: boolean;
  /** Nothing, where it is up. */
  start(): void;
  stop(signal: NodeJS.Signals): Promise<void>;
  signal(signal: NodeJS.Signals): void;
}

/** May resolve with a more exact name of what it did. */
export type Strike<Cluster> = (
  cluster: Cluster,
  victim: Struck,
  random: SeededRandom,
) => Promise<string | undefined>;

export type Named<Cluster> = readonly [name: string, strike: Strike<Cluster>];

type Linked = { readonly nodes: readonly Struck[]; readonly links: Links };

export const kill: Strike<unknown> = async (_cluster, victim, random) => {
  await victim.stop("SIGKILL");
  await sleep(random.between(0, 1_500));
  victim.start();
  return undefined;
};

export const killAll: Strike<Linked> = async ({ nodes }) => {
  await Promise.all(nodes.map((node) => node.stop("SIGKILL")));
  for (const node of nodes) node.start();
  return undefined;
};

export const pause: Strike<unknown> = async (_cluster, victim, random) => {
  victim.signal("SIGSTOP");
  await sleep(random.between(500, 4_000));
  victim.signal("SIGCONT");
  return undefined;
};

export function isolate({ nodes, links }: Linked, victim: Struck): void {
  for (const { node } of nodes) {
    links.cut(victim.node, node);
    links.cut(node, victim.node);
  }
}

async function mendAfter(links: Links, ms: number): Promise<undefined> {
  await sleep(ms);
  links.mend();
  return undefined;
}

export const cutOff: Strike<Linked> = (cluster, victim, random) => {
  isolate(cluster, victim);
  return mendAfter(cluster.links, random.between(500, 4_000));
};

export const cutOneWay: Strike<Linked> = ({ nodes, links }, victim, random) => {
  for (const { node } of nodes) links.cut(victim.node, node);
  return mendAfter(links, random.between(500, 4_000));
};

/** Only one of the links of a node. */
export const cutOne: Strike<Linked> = ({ nodes, links }, victim, random) => {
  const other = random.pick(nodes.filter((node) => node !== victim));
  isolate({ nodes: [other], links }, victim);
  return mendAfter(links, random.between(500, 5_000));
};

export const cutAll: Strike<Linked> = (cluster, _victim, random) => {
  for (const node of cluster.nodes) isolate(cluster, node);
  return mendAfter(cluster.links, random.between(500, 3_000));
};

/** Links stand still, and all that was sent meanwhile arrives late. */
export const holdUp =
  (links: ProxyLinks): Strike<Linked> =>
  ({ nodes }, victim, random) => {
    for (const { node } of nodes) {
      links.hold(victim.node, node);
      links.hold(node, victim.node);
    }
    return mendAfter(links, random.between(500, 5_000));
  };

export const unplug =
  (links: NamespaceLinks): Strike<unknown> =>
  (_cluster, victim, random) => {
    links.unplug(victim.node);
    return mendAfter(links, random.between(500, 4_000));
  };

export const impair =
  (links: NamespaceLinks): Strike<Linked> =>
  async ({ nodes }, victim, random) => {
    const done = links.impair(victim.node);
    links.impair(random.pick(nodes).node);
    await mendAfter(links, random.between(1_000, 4_000));
    return done;
  };

/** A tmpfs at a folder of its own. */
export class SmallVolume {
  readonly #path: string;

  private constructor(path: string) {
    this.#path = path;
  }

  /** Makes the folder; undefined without root, as `goWithout` has it, and it is a plain one. */
  static mount(path: string, size: string): SmallVolume | undefined {
    mkdirSync(path);
    const words = ["-t", "tmpfs", "-o", `size=${size}`, "tmpfs", path];
    if (process.getuid?.() !== 0) return goWithout("a tmpfs", "not root");
    const { status, error, stderr } = spawnSync("mount", words, { encoding: "utf8" });
    return status === 0 ? new SmallVolume(path) : goWithout("a tmpfs", error?.message ?? stderr);
  }

  /** Somebody else writes until it takes no more. */
  fill(): void {
    const file = openSync(this.#filler, "w");
    try {
      for (;;) writeSync(file, Buffer.alloc(64 * 1024));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOSPC") throw error;
    } finally {
      closeSync(file);
    }
  }

  free(): void {
    rmSync(this.#filler);
  }

  [Symbol.dispose](): void {
    spawnSync("umount", [this.#path]);
  }

  // Not `ballast`: a node would take it for its own, and remove it.
  get #filler(): string {
    return join(this.#path, "filler");
  }
}

/** Of whoever has its data there. @throws where a node has ended: each has to wait for room. */
export const fillUp =
  (volume: SmallVolume): Strike<Linked> =>
  async ({ nodes }, _victim, random) => {
    volume.fill();
    await sleep(random.between(1_000, 4_000));
    volume.free();
    const ended = nodes.find(({ isUp }) => !isUp);
    if (ended !== undefined) throw new Error(`node ${ended.node} has ended on a full disk`);
    return undefined;
  };
