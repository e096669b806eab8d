// Faults, one after the other, at a cluster of real processes under load. A test besieges two clusters
// side by side, since both wait most of the time: one behind byte-level proxies, with a small volume,
// and one in network namespaces, which is also restarted and moved. Without root that one is behind
// proxies too, and says so.
//
// FLAGSTONE_FAULTS is the number for both together; FLAGSTONE_SEED chooses victims and times;
// FLAGSTONE_TELL=1 prints each fault as it ends.

import { join } from "node:path";
import type { SeededRandom } from "../../src/base/index.ts";
import { isLong } from "./amount.ts";
import type { Pace } from "./pace.ts";
import { type Links, NamespaceLinks, type ProxyLinks } from "./raft-links.ts";
import { sleep, slowdownNow } from "./raft-processes.ts";
import {
  cutAll,
  cutOff,
  cutOne,
  cutOneWay,
  fillUp,
  holdUp,
  impair,
  isolate,
  kill,
  killAll,
  type Named,
  pause,
  SmallVolume,
  type Strike,
  type Struck,
  unplug,
} from "./strikes.ts";

export const seed = process.env.FLAGSTONE_SEED ?? "1";
export const faultsEach = Math.ceil(
  Number(process.env.FLAGSTONE_FAULTS ?? (isLong ? 500 : 40)) / 2,
);
export const grounds = ["behind proxies", "in network namespaces"] as const;
type Ground = (typeof grounds)[number];

/** What a cluster stands on: as much of its ground as can be had here. */
export type Field = Disposable & {
  readonly ground: Ground;
  /** Undefined: proxies. The cluster closes them. */
  readonly links: NamespaceLinks | undefined;
  /** Of node 1. */
  readonly volume: SmallVolume | undefined;
};

export function openField(ground: Ground, folder: string, volumeSize: string): Field {
  const isProxies = ground === "behind proxies";
  const links = isProxies ? undefined : NamespaceLinks.open();
  const volume = isProxies ? SmallVolume.mount(join(folder, "n1"), volumeSize) : undefined;
  return { ground, links, volume, [Symbol.dispose]: () => volume?.[Symbol.dispose]() };
}

/** An election takes 2 to 4 s, a client notices silence after 3 s. */
const failoverMsMax = 8_000;
/** The limit leaves room for a machine that is this busy, and grows on one that is busier. */
const slowdownMax = 2;
/** Shorter waits are not worth a word. */
const waitMsMin = 500;

/** A cluster and its load. */
export interface Besieged {
  readonly nodes: readonly Struck[];
  readonly links: Links;
  readonly pace: Pace;
  /** Of a group that is drawn. */
  anyLeader(random: SeededRandom): Promise<Struck | undefined>;
  /** Resolves when all nodes serve, and know the same leaders. */
  whole(): Promise<void>;
  /** Resolves when each publisher has been acked again. */
  served(): Promise<void>;
  /** A new node joins; this one is evacuated, and switched off when it has left. */
  replace(node: Struck): Promise<void>;
}

/** It stays away until the others have taken its work: nothing but a fail-over ends the wait. */
const killForLong: Strike<Besieged> = async (cluster, victim) => {
  await victim.stop("SIGKILL");
  await cluster.served();
  victim.start();
  return undefined;
};

const cutForLong: Strike<Besieged> = async (cluster, victim) => {
  isolate(cluster, victim);
  await cluster.served();
  cluster.links.mend();
  return undefined;
};

const restartInTurn: Strike<Besieged> = async (cluster) => {
  for (const node of cluster.nodes) {
    await node.stop("SIGTERM");
    node.start();
    await cluster.whole();
  }
  return undefined;
};

const move: Strike<Besieged> = async (cluster, victim) => {
  await cluster.replace(victim);
  return undefined;
};

/** On any ground. */
const common = {
  kill: ["kill -9", kill],
  killForLong: ["kill -9 until others serve", killForLong],
  pause: ["SIGSTOP", pause],
  cut: ["cut", cutOff],
  cutForLong: ["cut until others serve", cutForLong],
  oneWay: ["one-way cut", cutOneWay],
  oneLink: ["cut of one link", cutOne],
  restart: ["rolling restart", restartInTurn],
  moved: ["move to a new node", move],
} as const;

/** Twenty, so that CI has each of them. */
function strikesOf(links: Links, { ground, volume }: Field): ReadonlyArray<Named<Besieged>> {
  const { kill, killForLong, pause, cut, cutForLong, oneWay, oneLink, restart, moved } = common;
  if (links instanceof NamespaceLinks) {
    const unplugged = ["unplugged", unplug(links)] as const;
    const impaired = ["impaired", impair(links)] as const;
    return [
      ...[killForLong, cut, unplugged, pause, moved],
      ...[oneWay, impaired, kill, cutForLong, oneLink, restart],
      ...[unplugged, cut, pause, killForLong, oneWay, impaired, unplugged, pause, cut],
    ];
  }
  const held = ["held links", holdUp(links as ProxyLinks)] as const;
  if (ground !== "behind proxies") {
    // The move is the last: no proxy stands before the new node, so nothing would cut it off.
    return [
      ...[killForLong, cut, held, pause, oneWay, kill, cutForLong, oneLink, restart],
      ...[held, cut, pause, killForLong, oneWay, kill, held, oneLink, pause, cut, moved],
    ];
  }
  const full = volume === undefined ? kill : (["full disk", fillUp(volume)] as const);
  return [
    ...[kill, cut, pause, oneWay, killForLong, held, oneLink, ["kill -9 of all", killAll] as const],
    ...[full, pause, cutForLong, ["cut of all links", cutAll] as const],
    ...[kill, oneWay, held, pause, full, oneLink, killForLong, cut],
  ];
}

/** Moments of `performance.now()`. */
export type Span = { readonly fromMs: number; readonly toMs: number };
type Fault = Span & { readonly name: string; readonly isOutage: boolean };

export class Siege {
  readonly faults: Fault[] = [];
  readonly #told: string[] = [];
  readonly #slowdowns: number[] = [];

  /** Two thirds at a leader. `isLost` ends it early: something has gone wrong already. */
  async run(
    cluster: Besieged,
    random: SeededRandom,
    field: Field,
    isLost = (): boolean => false,
  ): Promise<void> {
    const strikes = strikesOf(cluster.links, field);
    for (let fault = 0; fault < faultsEach && !isLost(); fault++) {
      const own = random.split(`fault ${fault}`);
      const [name, strike] = strikes[fault % strikes.length] as Named<Besieged>;
      await sleep(own.between(0, 600));
      const anyone = own.pick(cluster.nodes);
      const isAimed = own.chance(0.66) || strike === killForLong;
      const victim = (isAimed ? await cluster.anyLeader(own) : undefined) ?? anyone;
      await cluster.pace.swell(0);
      const fromMs = performance.now();
      const exact = (await strike(cluster, victim, own)) ?? name;
      const struckMs = performance.now();
      this.#slowdowns.push(slowdownNow());
      await cluster.whole();
      await cluster.served();
      const toMs = performance.now();
      const isOutage = strike === killAll || strike === cutAll;
      this.faults.push({ name: exact, fromMs, toMs, isOutage });
      const times = `${Math.round(struckMs - fromMs)} ms, served ${Math.round(toMs - struckMs)} ms later`;
      this.#told.push(`fault ${fault}: ${exact} of node ${victim.node}, ${times}`);
      if (process.env.FLAGSTONE_TELL === "1") console.error(Math.round(fromMs), this.#told.at(-1));
    }
  }

  /** Of the waits of clients those that are fail-overs, while a majority was up: the shortest first. */
  failovers(waits: readonly Span[]) {
    const outages = this.faults.filter(({ isOutage }) => isOutage);
    const found = waits
      .filter((wait) => msOf(wait) > waitMsMin && !outages.some((each) => overlap(each, wait)))
      .sort((one, other) => msOf(one) - msOf(other));
    const at = (part: number): Span =>
      found[Math.min(found.length - 1, Math.floor(found.length * part))] ?? { fromMs: 0, toMs: 0 };
    const slowdowns = this.#slowdowns.toSorted((one, other) => one - other);
    const slowdown = slowdowns[Math.floor(slowdowns.length / 2)] ?? 1;
    const [median, p99, longest] = [0.5, 0.99, 1].map((part) =>
      (msOf(at(part)) / 1_000).toFixed(1),
    );
    const kills = this.faults
      .filter(({ name, isOutage }) => name.startsWith("kill -9") && !isOutage)
      .map((kill) => Math.max(0, ...found.filter((wait) => overlap(kill, wait)).map(msOf)))
      .sort((one, other) => one - other);
    const killP99Ms = kills[Math.floor(kills.length * 0.99)] ?? 0;
    const cause = this.faults.find((fault) => overlap(fault, at(1)))?.name;
    return {
      /** Of all waits, or of the longest at each kill of one node, whichever is more. */
      p99Ms: Math.max(msOf(at(0.99)), killP99Ms),
      limitMs: failoverMsMax * Math.max(1, slowdown / slowdownMax),
      told:
        `${found.length} waits, median ${median} s, p99 ${p99}, longest ${longest} (${cause}); ` +
        `longest at each of ${kills.length} kills: p99 ${(killP99Ms / 1_000).toFixed(1)}; ` +
        `${slowdown.toFixed(1)} times slowed down`,
    };
  }

  toString(): string {
    const counts = new Map<string, number>();
    for (const { name } of this.faults) counts.set(name, (counts.get(name) ?? 0) + 1);
    const kinds = [...counts].map(([name, times]) => `${times} ${name}`);
    return `${this.faults.length} faults (${kinds.join(", ")})`;
  }
}

/** Times between two acks of one publisher. */
export function gapsOf(acks: ReadonlyArray<{ readonly atMs: number; readonly publisher: string }>) {
  const last = new Map<string, number>();
  return acks.map(({ atMs, publisher }): Span => {
    const fromMs = last.get(publisher) ?? atMs;
    last.set(publisher, atMs);
    return { fromMs, toMs: atMs };
  });
}

const msOf = ({ fromMs, toMs }: Span): number => toMs - fromMs;
const overlap = (one: Span, other: Span): boolean =>
  one.fromMs < other.toMs && other.fromMs < one.toMs;
