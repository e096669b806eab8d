// What the roster holds, and the commands that change it (`roster.ts`, `moves.ts`).

import type { ListenAddress } from "../../base/index.ts";
import type { NodeId, Uuid } from "../../raft/index.ts";

/**
 * - `joining`: taken in, and holds nothing yet.
 * - `active`: shards are placed on it.
 * - `evacuating`: shards move away from it.
 * - `left`: nothing of it is taken any more. For ever.
 */
export type SiteState = "joining" | "active" | "evacuating" | "left";

export type Site = {
  readonly node: NodeId;
  readonly siteId: Uuid;
  readonly diskId: Uuid;
  readonly name: string;
  readonly address: ListenAddress;
  /** 0: first members have it from their configurations; grows with each other one told since. */
  readonly addressNumber: number;
  /** Replicas of a shard go to different zones where there are several; "" is one as well. */
  readonly zone: string;
  readonly state: SiteState;
};

export type Roster = {
  /** Its name; "" before it is founded. */
  readonly cluster: string;
  /** What nodes may write and say to each other; it only grows. 0 before it is founded. */
  readonly version: number;
  /** Replicas that each shard needs. */
  readonly replicas: number;
  readonly sites: ReadonlyMap<NodeId, Site>;
  /** Which nodes shall hold a shard, sorted. */
  readonly placements: ReadonlyMap<number, readonly NodeId[]>;
  /** `on`: a shard of messages lies on `replicas` sites, else on all. `off`: it has been on. */
  readonly spread: "never" | "on" | "off";
  /** Oldest first. */
  readonly moves: readonly Move[];
};

export const emptyRoster: Roster = {
  cluster: "",
  version: 0,
  replicas: 0,
  sites: new Map(),
  placements: new Map(),
  spread: "never",
  moves: [],
};

export type NewSite = Omit<Site, "node" | "state" | "addressNumber">;

export type RosterCommand =
  | {
      readonly kind: "found";
      readonly cluster: string;
      readonly version: number;
      readonly replicas: number;
      readonly sites: ReadonlyArray<NewSite & Pick<Site, "node">>;
    }
  | { readonly kind: "join"; readonly site: NewSite }
  | { readonly kind: "activate" | "evacuate" | "stay" | "leave" | "forget"; readonly node: NodeId }
  | {
      readonly kind: "moved";
      readonly node: NodeId;
      readonly address: ListenAddress;
      readonly zone: string;
    }
  /** `nodes` have said that they speak it. */
  | { readonly kind: "raise"; readonly version: number; readonly nodes: readonly NodeId[] }
  | { readonly kind: "replicas"; readonly count: number }
  | { readonly kind: "spread"; readonly count: number; readonly isSpread: boolean }
  | SteerMove
  | { readonly kind: "place"; readonly shard: number; readonly nodes: readonly NodeId[] }
  | { readonly kind: "unplace"; readonly shard: number };

export const moveCauses = ["join", "evacuate", "stay", "forget", "zone", "replicas"] as const;
export const moveStates = ["running", "paused", "done", "cancelled"] as const;
/** `begin` and `end` are the words of the roster's leader, the others an operator's. */
export const moveVerbs = ["begin", "end", "pause", "resume", "cancel", "throttle"] as const;

export type Move = {
  readonly number: number;
  readonly cause: (typeof moveCauses)[number];
  /** 0 where it is about no single site. */
  readonly node: NodeId;
  readonly state: (typeof moveStates)[number];
  /** Wall clock; 0 until its shards are placed, and until it has ended. */
  readonly startedMs: number;
  readonly endedMs: number;
  /** Of each shard that is copied; 0: as the node that copies is configured. */
  readonly bytesPerSecondMax: number;
  /** Those that were placed anew for it. */
  readonly shards: readonly number[];
  /** What a cancel goes back to. */
  readonly before: { readonly replicas: number; readonly isSpread: boolean; readonly zone: string };
};

export type SteerMove = {
  readonly kind: "steer";
  readonly move: number;
  readonly verb: (typeof moveVerbs)[number];
  /** Bytes a second of `throttle`; else the wall clock in ms. */
  readonly value: number;
};
