// What the admin room needs of the node it shows. `node` implements it; tests have their own.

import type { Slices } from "../base/index.ts";
import type { AccessAction, LivePage, TapListener, UserExpectation } from "../broker/index.ts";
import type { GroupInspector, Retained, SessionInspector } from "../session/index.ts";
import type { Alarm, OwedReaders, ShardNumber, StoreOperator, Ttv } from "../store/index.ts";
import type {
  AnswerOf,
  Check,
  ClientInfo,
  ConfigChangeInfo,
  ConfigValue,
  Doctor,
  InputOf,
  Status,
} from "./contract.ts";
import type { HistoryStore } from "./history.ts";
import type { MetricSource } from "./metrics.ts";

export type NodeState = Status["state"];

export type OutgoingMessage = {
  readonly topic: string;
  readonly payload: Uint8Array;
  readonly qos: 0 | 1 | 2;
  readonly retain: boolean;
  readonly messageExpiryS: number | undefined;
  readonly contentType: string | undefined;
  readonly responseTopic: string | undefined;
  readonly userProperties: ReadonlyArray<readonly [string, string]>;
};

/** Connected clients, from memory. */
export interface ClientsPort {
  /** In order of client id, after `after`. Looks at every connection, keeps `countMax` of them. */
  list(
    query: { readonly prefix: string; readonly after: string; readonly countMax: number },
    slices: Slices,
  ): Promise<{
    readonly clients: readonly ClientInfo[];
    readonly next: string | undefined;
    readonly total: number;
  }>;
  /** Like `list`, of those without a durable session, with what they are subscribed to. */
  live(
    query: { readonly prefix: string; readonly after: string; readonly countMax: number },
    slices: Slices,
  ): Promise<LivePage>;
  get(clientId: string): ClientInfo | undefined;
  /** Ends the connection with 0x98. False when there is none. */
  kick(clientId: string): boolean;
}

/** Where clients come in: shut while they are to go to other nodes. */
export interface DoorPort {
  readonly isShut: boolean;
  /** Clients that are connected. */
  readonly count: number;
  /** Resolves when nobody is let in any more. `isForGood`: MQTT 5 clients hear 0x9D, else 0x9C. */
  shut(isForGood: boolean): Promise<void>;
  /** It stays shut where the node leaves its cluster. */
  open(): void;
  /** Sends so many elsewhere; returns how many those were. */
  moveSome(countMax: number): number;
}

/** What connections do, while they do it. */
export interface TapPort {
  /** To all clients, or to one, which leaves the others their speed. Returns the end of it. */
  listen(listener: TapListener, clientId?: string): () => void;
}

export type UserInfo = { readonly name: string; readonly form: string; readonly sinceUs: number };

/** `topic` is a filter for `subscribe`. */
export type TopicRights = (action: AccessAction, topic: string) => boolean;

/** Users and rules in the node's store. Changes are durable when they resolve, and hold then. */
export interface AccessControl {
  /** By name. */
  users(): readonly UserInfo[];
  /** False: not as expected, and nothing has changed. @throws BROKER_USERS_INVALID. */
  putUser(
    name: string,
    password: string,
    isScram: boolean,
    expect?: UserExpectation,
  ): Promise<boolean>;
  /** False: there was none. */
  removeUser(name: string): Promise<boolean>;
  rules(): string;
  /** @throws BROKER_RULES_INVALID with the line; nothing has changed then. */
  replaceRules(text: string): Promise<void>;
  /** @throws BROKER_RULES_INVALID with the line. */
  checkRules(text: string): void;
  /** Of a user without a client id, for one request. @throws BROKER_RIGHTS_UNAVAILABLE. */
  rightsOf(user: string): Promise<TopicRights>;
}

export type ClusterView = AnswerOf<"getCluster">;
export type JoinedCluster = AnswerOf<"joinCluster">;
export type JoiningSite = InputOf<"joinCluster">["body"];

type NamedNode = { readonly node: number; readonly nodeName: string };

/** What another node has said, unchecked, or why it has said nothing. */
export type NodeReport = NamedNode & { readonly report?: unknown; readonly reason?: string };

/** What the nodes of a cluster tell each other of themselves, as JSON. */
export interface ReportsPort {
  readonly own: NamedNode;
  offer(kind: string, make: () => unknown): void;
  /** One for each other node, in bounded time. Never rejects. */
  gather(kind: string): Promise<readonly NodeReport[]>;
}

/** Moves of shards, as tasks that every node of the cluster shows. @throws ADMIN_THING_NOT_FOUND. */
export interface MovesPort {
  /** Newest first. */
  list(): AnswerOf<"getTask">[];
  get(id: string): AnswerOf<"getTask">;
  /** Committed when it resolves. @throws CLUSTER_*. */
  steer(
    id: string,
    verb: "pause" | "resume" | "cancel" | "throttle",
    bytesPerSecond?: number,
  ): Promise<AnswerOf<"getTask">>;
}

/** Sites of the cluster. Changes are committed when they resolve. @throws CLUSTER_*. */
export interface ClusterPort {
  /** Undefined at a store node. */
  readonly reports?: ReportsPort | undefined;
  readonly moves?: MovesPort;
  look(): Promise<ClusterView>;
  join(site: JoiningSite): Promise<JoinedCluster>;
  steer(verb: "evacuate" | "stay" | "forget", node: number): Promise<void>;
  /** What is undefined stays as it is. */
  move(node: number, address: string | undefined, zone: string | undefined): Promise<void>;
  /** Without `placement` that stays as it is. */
  setReplicas(count: number, placement?: ClusterView["placement"]): Promise<void>;
  /** Resolves with the version that is in force then. */
  upgrade(): Promise<number>;
  /** The failure of any request, with the way out where a shard has not answered here. */
  explain(error: unknown): unknown;
}

/**
 * For an order that decides by what it reads: each resolves when all that was acked before, at any
 * node, is applied here. @throws ADMIN_BEHIND, ADMIN_NO_MAJORITY, ADMIN_NO_COPY.
 */
export interface ReachPort {
  /** Sessions and retained messages; with a client id only what its session is among. */
  states(clientId?: string): Promise<void>;
  /** Messages, generations and holds; of one database, or of all. */
  logs(database?: string): Promise<void>;
  /** Only where no database of this name is known here yet. */
  database(name: string | undefined): Promise<void>;
}

/** What there is once a node is ready. */
export type RunningParts = {
  readonly clients: ClientsPort;
  readonly door: DoorPort;
  readonly sessions: SessionInspector;
  readonly sharedGroups: GroupInspector;
  readonly retained: Retained;
  readonly store: HistoryStore;
  readonly operator: StoreOperator;
  /** Who has a backlog in these shards, at whichever node. Reads all stored sessions. */
  readonly owedIn: (shards: readonly ShardNumber[]) => Promise<OwedReaders>;
  /** Sessions count their backlog in these shards as lost. */
  readonly giveUp: (shards: readonly ShardNumber[]) => Promise<void>;
  readonly tap: TapPort;
  readonly access: AccessControl;
  /** Of a member of a cluster; what such a node does not serve throws ADMIN_NOT_SERVED. */
  readonly cluster?: ClusterPort;
  /** Of a member of a cluster. */
  readonly reach?: ReachPort;
  /** Resolves when the message is durable, where that is asked for. */
  publish(message: OutgoingMessage): Promise<void>;
};

export type StatusFacts = Omit<
  Status,
  "receivedPerS" | "deliveredPerS" | "alarms" | "tasks" | "uptimeMs"
>;

export interface AdminHost {
  state(): NodeState;
  /** Undefined while the node is not ready. */
  running(): RunningParts | undefined;
  facts(): Promise<StatusFacts>;
  checks(): Promise<readonly Check[]>;
  doctor(): Promise<Doctor>;
  alarms(): readonly Alarm[];
  metrics(): readonly MetricSource[];
  configuration(): readonly ConfigValue[];
  /** Undefined where nothing can be read again. All or nothing. @throws CONFIG_*. */
  readonly reload: ((dryRun: boolean) => Promise<readonly ConfigChangeInfo[]>) | undefined;
  /** A line on how far a start is: `replaying shard 3`. */
  progress(): string;
}

export type { Ttv };
