// A node of a cluster up to its store: member of the cluster, log, Raft host, roster, store, forwarder.
//
// Keeps: nothing is taken from peers before this start of the directory is counted; the first members
// form together, and later starts go on as the same member; what was opened is closed in reverse
// order. The owner holds the directory's lock, and ends the process after a failure.

import {
  type Clock,
  Closer,
  type Disk,
  type Histogram,
  isCodedError,
  joinPath,
  type ListenAddress,
  type Logger,
  type Network,
  parentDir,
  type Random,
} from "../base/index.ts";
import type { KvDriver } from "../kv/index.ts";
import { type LogSettings, openLog, type WriteAheadLog } from "../log/index.ts";
import {
  beginLife,
  bindLog,
  defaultStreamSettings,
  formCluster,
  type Group,
  type HostSettings,
  type Identity,
  lossMarks,
  type Member,
  MemberTable,
  type OwnLife,
  openRaftHost,
  type RaftHost,
  readIdentity,
  type StateMachine,
  type StreamComponents,
  StreamTransport,
} from "../raft/index.ts";
import {
  type LocalStore,
  openStore,
  type StoreSettings,
  storeSettingsDefault,
} from "../store/index.ts";
import { AgreedClock } from "./agreed-clock.ts";
import { Board } from "./board.ts";
import { catchUpAll } from "./catching-up.ts";
import { Controller } from "./controller.ts";
import { Flaps } from "./core/flaps.ts";
import { defaultForwardSettings } from "./core/forward-queue.ts";
import type { KeepSettings } from "./core/kept-log.ts";
import { copyRateOf } from "./core/moves.ts";
import { type RosterCommand, servingSites } from "./core/roster.ts";
import type { NodeKind } from "./core/roster-codec.ts";
import { releaseVersions, type Versions, versionOf } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import { Forwarder, formatWriterName } from "./forwarder.ts";
import { expectedOf, type Founding, identityOf, raftDirOf } from "./founding.ts";
import { Guests } from "./guests.ts";
import { checkEmpty, hasJoinedAgain, isMemberDir } from "./joining.ts";
import { MemberChannel, type NodeChannel } from "./node-channel.ts";
import { RaftLogs } from "./raft-logs.ts";
import type { CopySettings } from "./remote-copy.ts";
import { watchRoom } from "./room-watch.ts";
import { RosterClient } from "./roster-client.ts";
import { RosterMachine, rosterGroup } from "./roster-machine.ts";
import { ShardGroups } from "./shard-groups.ts";
import { Spread } from "./spread.ts";
import { aheadOfMajority, takePart } from "./taking-part.ts";

export type ClusterNodeSettings = {
  /** Held by the owner's lock. */
  readonly dir: string;
  /** Of this node, among the first members. */
  readonly name: string;
  /** Undefined at a node that joined later: its directory says whom it belongs to. */
  readonly founding: Founding | undefined;
  /** Members of one cluster are of one kind; undefined: nobody is told, and nobody asked. */
  readonly kind?: NodeKind;
  /** Entered in the roster at a start, where that has none for this node. */
  readonly zone?: string;
  /** Versions of a cluster that this node speaks. Default: all of this release. */
  readonly versions?: Versions;
  /** A clock further off those of a majority refuses a start, and later is not followed. 10 s. */
  readonly clockOffMsMax?: number;
  readonly listen: ListenAddress;
  /** Where the other members reach this node, for those that do not find it where they look. */
  readonly address?: ListenAddress | undefined;
  /** By the names of members: where they are looked for, beside where the roster has them. */
  readonly peers?: ReadonlyMap<string, ListenAddress> | undefined;
  readonly raft: HostSettings;
  /** Log that is kept for members that are away. */
  readonly keep?: KeepSettings | undefined;
  /** How this node copies what the log no longer has. */
  readonly copies?: CopySettings | undefined;
  /** How long a write waits for its leader's answer; then its fate is unknown. Default 15 s. */
  readonly writeWaitMs?: number;
  readonly log: LogSettings;
  readonly store: Partial<Omit<StoreSettings, "dir" | "quarantineDir">>;
};

export type ClusterNodeComponents = {
  readonly disk: Disk;
  readonly kv: KvDriver;
  readonly clock: Clock;
  readonly random: Random;
  /** Of members: mutual TLS, or a network that must be trusted. */
  readonly network: Network;
  readonly logger: Logger;
  /** Of the log's syncs. */
  readonly syncTimes?: Histogram;
  /** The log has no room to go on, or has again. */
  readonly onFull?: (full: boolean) => void;
  /** With the map databases open, before the logs of messages are. */
  readonly prepare?: (
    opened: Pick<ClusterNode, "store" | "channel" | "host" | "roster" | "board" | "clock">,
  ) => Promise<void>;
  /** How far the start is. */
  readonly onPhase?: (phase: string) => void;
  /** Told once: nothing is acknowledged any more. */
  readonly onFailure: (error: Error) => void;
  /** Gives up waiting for other members, and closes. */
  readonly stop: AbortSignal;
};

export type ClusterNode = {
  readonly identity: Identity;
  /** The number of this node. */
  readonly node: number;
  /** For all that stands on this node. */
  readonly clock: AgreedClock;
  /**
   * Asks the others for their time. By how many ms the system's clock is ahead (below 0: behind) where
   * a majority differs from it, so that a start would be refused; else undefined. Never rejects.
   */
  readonly compareClocks: () => Promise<number | undefined>;
  readonly host: RaftHost;
  readonly log: WriteAheadLog;
  readonly logs: RaftLogs;
  readonly linkCounters: StreamTransport["counters"];
  /** Sites of the cluster, and changes of them. */
  readonly roster: RosterClient;
  readonly controller: Controller;
  /** How all groups stand, whether this node votes in them or not. */
  readonly board: Board;
  /** Words to the other nodes; whoever owns this node lets it begin. */
  readonly channel: NodeChannel & Pick<MemberChannel, "begin">;
  /** Writes go to whoever leads their shard, reads are of what is here, or at a replica. */
  readonly store: LocalStore;
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
};

/** What is heard of other members at any moment, and ends all else. */
const refusalCodes = ["CLUSTER_RELEASE_TOO_OLD", "CLUSTER_DIR_COPIED"];

/**
 * Opens a node; resolves when its store serves. At the first start it waits for all first members, and
 * at every start for a majority.
 * @throws CLUSTER_FOUNDING_INVALID, RAFT_HOST_CLOSED after `stop`, and what `formCluster`, `openLog`,
 *   `openRaftHost` and `openStore` refuse.
 */
export async function openClusterNode(
  settings: ClusterNodeSettings,
  components: ClusterNodeComponents,
): Promise<ClusterNode> {
  const closer = new Closer();
  let refusal: Error | undefined;
  const onFailure = (error: Error): void => {
    if (isCodedError(error) && refusalCodes.includes(error.code)) refusal = error;
    components.onFailure(error);
  };
  try {
    return await openInto(closer, settings, { ...components, onFailure });
  } catch (error) {
    await closer.close();
    // Whatever else has failed did so for this reason.
    throw refusal ?? error;
  }
}

async function openInto(
  closer: Closer,
  settings: ClusterNodeSettings,
  components: ClusterNodeComponents,
): Promise<ClusterNode> {
  const { disk, kv, random, logger, stop } = components;
  const { dir, kind, versions = releaseVersions, clockOffMsMax = 10_000 } = settings;
  const clock = new AgreedClock(components.clock, clockOffMsMax, logger);
  closer.defer(() => clock.close());
  const membership = await beMember(settings, components);
  const { identity, life, own, voters } = membership;
  const { node } = own;
  // What an earlier start of this node opened or said is another's.
  const start = life?.mark ?? random.bytes(16).toString("hex");

  let host: RaftHost | undefined;
  let failure: Error | undefined;
  const fail = (error: Error): void => {
    if (failure !== undefined || isCodedError(error, "RAFT_HOST_CLOSED")) return;
    failure = error;
    host?.fail(error);
    components.onFailure(error);
  };
  const shared = { disk, clock, random, logger };
  const marks = lossMarks(disk, raftDirOf(dir));
  const log = closer.own(
    await openLog(
      settings.log,
      { ...shared, ...watchersOf(components), ...marks, onFailure: fail },
      joinPath(dir, "log"),
    ),
  );
  const { keep, copies } = settings;
  const machine = new RosterMachine({ versions, clock, logger, onEnded: fail });
  const foldsNames = (): boolean => machine.roster.version >= versionOf.foldedNames;
  const logs = new RaftLogs(
    { node, voters, keep, copies },
    { clock, log, logger, foldsNames, copyRateOf: (shard) => copyRateOf(machine.roster, shard) },
  );
  const machineOf = (group: number): StateMachine =>
    group === rosterGroup ? machine : logs.machineOf(group);
  const bond = await bindLog(shared, raftDirOf(dir), life, log);
  const onCopy = ({ name }: Member): void => fail(clusterErrors.dirCopied({ dir, node, name }));
  const self = { node, name: own.name, address: settings.address ?? own.address };
  let guests: Guests | undefined;
  const onGuest = (guest: Member): void => guests?.receive(guest);
  const isGuest = (peer: Member): boolean => host?.isGuest(peer.node) === true;
  const parts = { identity, ...bond, onCopy, self, onGuest, isGuest };
  const transport = createTransport(settings, components, parts);
  host = closer.own(
    await openRaftHost(
      settings.raft,
      { ...shared, log, transport, machineOf, onFailure: fail },
      { dir: raftDirOf(dir) },
    ),
  );
  await host.admit(membership.moved);
  logs.attach(host);
  machine.attach(host);
  // Whoever waits for a majority below is told that the groups have ended.
  const leave = (): void => {
    machine.stop();
    void host?.close();
  };
  stop.addEventListener("abort", leave);
  closer.defer(() => stop.removeEventListener("abort", leave));
  if (stop.aborted) leave();

  const group = await openRosterGroup(host, node, voters);
  const roster = new RosterClient({
    host,
    machine,
    group,
    clock: components.clock,
    agreed: clock,
    logger,
    kind,
    versions,
  });
  closer.defer(() => roster.close());
  guests = new Guests({ host, roster, clock, logger, onFailure: fail });
  closer.defer(() => guests?.close());
  const founding = foundCommand(settings, host.members());
  let replicas: ShardGroups | undefined;
  const isGone = (shard: number): boolean => replicas?.isGone(shard) === true;
  const board = new Board({ node, host, logs, machine, clock, logger });
  closer.defer(() => board.close());
  const spread = new Spread({ node, host, board, logs, machine, clock, logger });
  let isOpen = false;
  const isLog = (shard: number): boolean => spread.isLog(shard);
  const isHung = (): boolean => isOpen && store.operator.isHung();
  const flaps = new Flaps();
  const isFlapping = (peer: number): boolean => flaps.has(peer, clock.elapsedMs());
  const shards = { isGone, isLog, isHung, isFlapping, isOpen: () => isOpen, board };
  const controller = new Controller({ host, roster, clock, logger, founding, ...shards });
  closer.defer(() => controller.close());
  components.onPhase?.("waiting for a majority of the cluster");
  const taking = { roster, node, agreed: clock, failure: () => failure };
  await takePart({ ...settings, clockOffMsMax }, taking, components);
  clock.watch(roster, fail);
  components.onPhase?.("opening the store");

  await makeFolder(disk, joinPath(dir, "db"));
  const channel = createChannel({ node, start, host, machine, logs }, components);
  closer.defer(() => channel.close());
  watchFlaps(flaps, { channel, machine }, components);
  const forwarder = createForwarder(settings, { node, start, logs, roster }, components);
  replicas = new ShardGroups({ host, log, logs, roster, forwarder, board, clock });
  const store = closer.own(
    await openStore(
      {
        ...storeSettingsDefault,
        ...settings.store,
        dir: joinPath(dir, "db"),
        quarantineDir: joinPath(dir, "quarantine"),
      },
      {
        disk,
        kv,
        log,
        clock,
        logger,
        onFailure: fail,
        shardLogs: logs,
        fronts: forwarder,
        replicas,
        whereabouts: spread,
      },
    ),
  );
  spread.attach(store);
  closer.defer(() => spread.close());
  closer.defer(() => forwarder.close());
  closer.defer(watchRoom({ node, host, machine, clock, room: store.room }));
  await components.prepare?.({ store, channel, host, roster, board, clock });
  await store.start();
  await spread.begin();
  isOpen = true;
  const closing = new AbortController();
  closer.defer(() => closing.abort());
  catchUpAll(host, clock, closing.signal).then((isLevel) => isLevel && roster.beReady(), fail);
  const close = (): Promise<void> => closer.close();
  return {
    identity,
    node,
    clock,
    compareClocks: () => aheadOfMajority(roster, clockOffMsMax),
    host,
    log,
    logs,
    linkCounters: transport.counters,
    roster,
    controller,
    board,
    channel,
    store,
    close,
    [Symbol.asyncDispose]: close,
  };
}

function watchFlaps(
  flaps: Flaps,
  { channel, machine }: { readonly channel: MemberChannel; readonly machine: RosterMachine },
  { clock, logger }: ClusterNodeComponents,
): void {
  channel.onPeersChanged((node, isReached) => {
    const start = channel.startOf(node);
    if (!isReached) flaps.lost(node, clock.elapsedMs());
    else if (start !== undefined && flaps.reached(node, start, clock.elapsedMs())) {
      logger.warn("cluster.link_flaps", { node, peer: machine.roster.sites.get(node)?.name ?? "" });
    }
  });
}

function watchersOf({ syncTimes, onFull }: ClusterNodeComponents) {
  return {
    ...(syncTimes === undefined ? {} : { syncTimes }),
    ...(onFull === undefined ? {} : { onFull }),
  };
}

type Membership = {
  readonly identity: Identity;
  readonly life: OwnLife | undefined;
  readonly own: Member;
  /** Of groups that are made here; none where the node joined later. */
  readonly voters: readonly number[];
  /** First members that the configuration gives another address than the directory. */
  readonly moved: readonly Member[];
};

const noBirths = "a copy of this directory is told only by members that have heard the original";

/** The directory is, or becomes, that of a member. */
async function beMember(
  settings: ClusterNodeSettings,
  components: ClusterNodeComponents,
): Promise<Membership> {
  const { disk, clock, random, logger, stop } = components;
  const { dir, founding: list, name } = settings;
  const raftDir = raftDirOf(dir);
  const isMember = await isMemberDir(disk, dir);
  const isBack = isMember && list !== undefined && (await hasJoinedAgain(disk, settings, list));
  const founding = isBack ? undefined : list;
  if (!isMember && founding === undefined) throw clusterErrors.notMember({ dir });
  if (!isMember) await checkEmpty(disk, dir);
  const identity =
    founding === undefined
      ? await readIdentity(disk, raftDir)
      : await identityOf(disk, { dir, name, random }, founding);
  const life = await beginLife(disk, raftDir, random);
  if (life?.birthMs === undefined) logger.info("cluster.births_unknown", { dir, effect: noBirths });
  const expected = founding === undefined ? [] : expectedOf(founding);
  if (!isMember) {
    const transport = createTransport(settings, components, { identity, life });
    components.onPhase?.("waiting for all first members of the cluster");
    await formCluster({ disk, clock, logger, transport }, raftDir, expected, stop);
  }
  // The rename that made it one may have been the last act of a process.
  if (isMember) await disk.syncDir(dir);
  const members = (await MemberTable.open(disk, raftDir)).all();
  const own = members.find(({ diskId }) => diskId === identity.diskId);
  if (own === undefined) throw clusterErrors.notMember({ dir });
  for (const peer of settings.peers?.keys() ?? []) {
    if (members.some((member) => member.name === peer)) continue;
    logger.warn("cluster.peer_unknown", { peer, members: members.map((each) => each.name).join() });
  }
  const moved = members.flatMap((member) => {
    const address = expected.find(({ node }) => node === member.node)?.address;
    const isSame = JSON.stringify(address) === JSON.stringify(member.address);
    return address === undefined || isSame || member.removed ? [] : [{ ...member, address }];
  });
  const voters = expected.map(({ node }) => node);
  return { identity, life, own, voters, moved };
}

async function openRosterGroup(
  host: RaftHost,
  node: number,
  voters: readonly number[],
): Promise<Group> {
  const first = voters.length === 0 ? {} : { configuration: { voters, learners: [] } };
  const group = await host.ensureGroup({ group: rosterGroup, node, ...first });
  // Nobody else stands, and nobody's vote is waited for.
  if (group.status().configuration.voters.join() === String(node)) group.campaign();
  return group;
}

function foundCommand(
  { founding, versions = releaseVersions }: ClusterNodeSettings,
  members: readonly Member[],
): (RosterCommand & { kind: "found" }) | undefined {
  if (founding === undefined) return undefined;
  const sites = expectedOf(founding).flatMap(({ node, address }) => {
    const member = members.find((each) => each.node === node);
    if (member === undefined) return [];
    const { siteId, diskId, name } = member;
    return [{ node, siteId, diskId, name, address, zone: "" }];
  });
  // Two members are no safer than one.
  const replicas = sites.length - (sites.length % 2 === 0 ? 1 : 0);
  return { kind: "found", cluster: founding.cluster, version: versions.max, replicas, sites };
}

function createTransport(
  { listen, address, peers }: ClusterNodeSettings,
  { network, clock, logger }: ClusterNodeComponents,
  parts: Omit<StreamComponents, "network" | "clock" | "logger">,
): StreamTransport {
  return new StreamTransport(
    { ...defaultStreamSettings, listen, address, peers },
    { network, clock, logger, ...parts },
  );
}

function createForwarder(
  { writeWaitMs: waitMs = defaultForwardSettings.waitMs }: ClusterNodeSettings,
  opened: Pick<ClusterNode, "node" | "roster"> & {
    readonly start: string;
    readonly logs: RaftLogs;
  },
  { clock, logger }: ClusterNodeComponents,
): Forwarder {
  const { node, start, logs, roster } = opened;
  const forwarder = new Forwarder({
    peers: logs,
    clock,
    logger,
    counters: logs.counters,
    name: formatWriterName(node, start),
    version: () => roster.roster.version,
    settings: { ...defaultForwardSettings, waitMs },
  });
  logs.onTold = (shard, from, bytes) => forwarder.receive(shard, from, bytes);
  return forwarder;
}

function createChannel(
  opened: {
    readonly node: number;
    readonly start: string;
    readonly host: RaftHost;
    readonly machine: RosterMachine;
    readonly logs: RaftLogs;
  },
  { clock, logger }: ClusterNodeComponents,
): MemberChannel {
  const { node, start, host, machine, logs } = opened;
  const channel = new MemberChannel({
    node,
    start,
    clock,
    logger,
    counters: logs.counters,
    members: () => servingSites(machine.roster),
    send: (to, bytes) => host.tell(rosterGroup, to, bytes),
  });
  machine.onChannel = (from, bytes) => channel.receive(from, bytes);
  return channel;
}

/** Durable, so that what is made in it is. */
async function makeFolder(disk: Disk, path: string): Promise<void> {
  if (await disk.exists(path)) return;
  await disk.makeDir(path);
  await disk.syncDir(parentDir(path));
}
