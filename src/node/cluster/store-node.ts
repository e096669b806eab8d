// What a store node is assembled of: its replica of the store, and nothing of MQTT
// (docs/decisions/095-store-nodes.md). A member that serves MQTT begins with the same.
//
// The way down: leaderships are handed over, a last checkpoint, then all that was opened.

import { Closer, type CodedError, createHistogram, nodeResolver } from "../../base/index.ts";
import {
  type ClusterNode,
  type ClusterNodeComponents,
  type ClusterNodeSettings,
  discoverFounding,
  openClusterNode,
} from "../../cluster/index.ts";
import type { AppendRequest } from "../../store/index.ts";
import type { Assemble, AssembleContext, NodeParts, StoreMember } from "../assemble.ts";
import { codedError, lastCheckpoint, syncBoundsMs } from "../assembly.ts";
import { parseService } from "../config/cluster-rules.ts";
import { closeAfterFailure } from "../failed-start.ts";
import { CertificateWatch } from "../security/certificates.ts";
import type { ClientPlace } from "./client-places.ts";
import { withCommands } from "./dir-advice.ts";
import { clusterPort } from "./member-port.ts";
import { kindOf, memberNetwork, memberSettings } from "./settings.ts";

/** Longer than the hand-over of one group, and no reason to hold up a stop where nobody takes it. */
export const drainMs = 5_000;

export const assembleStoreNode: Assemble = async (context) => {
  const closer = new Closer();
  try {
    // Its channel does not begin: no client of another node has anything to wait for here.
    const { parts } = await openMember(context, closer);
    return { listeners: [], parts, close: () => closer.close() };
  } catch (error) {
    await closeAfterFailure(closer, context.components.logger);
    throw error;
  }
};

export type OpenMember = { readonly member: ClusterNode; readonly parts: NodeParts };

/** What stands on the store. */
type Above = {
  /** Runs with the map databases open, before the logs of messages are. */
  readonly prepare?: ClusterNodeComponents["prepare"];
  /** How many clients each node has, of those that answer. */
  readonly clients?: () => Promise<ReadonlyMap<number, ClientPlace>>;
};

/** The closer owns it. */
export async function openMember(
  context: AssembleContext,
  closer: Closer,
  { prepare = async () => undefined, clients }: Above = {},
): Promise<OpenMember> {
  const { settings, components } = context;
  const { clock, random, logger, disk, kv } = components;
  const syncTimes = createHistogram(syncBoundsMs);
  let isFailed = false;
  const stop = new AbortController().signal;
  const onPhase = (phase: string): void => {
    context.began(phase);
    logger.info("cluster.starting", { phase });
  };
  const refuse = (error: unknown): never => {
    throw withCommands(error, settings.data.dir);
  };
  const certificates = new CertificateWatch(clock, logger);
  closer.defer(() => certificates.close());
  const member = closer.own(
    await openClusterNode(await discoverSettings(context, { onPhase, stop }).catch(refuse), {
      disk,
      kv,
      clock,
      random,
      logger,
      syncTimes,
      network: await memberNetwork(settings, components, certificates),
      prepare,
      onFull: (full) => full && context.spendBallast(),
      onPhase,
      onFailure: (error) => {
        isFailed = true;
        context.fail(codedError(error));
      },
      stop,
    }).catch(refuse),
  );
  warnOfOtherNames(member, context);
  const { store, log } = member;
  closer.defer(() => (isFailed ? undefined : lastCheckpoint(store, clock, logger)));
  closer.defer(() => (isFailed || isAlone(member) ? undefined : member.controller.drain(drainMs)));
  const shown = { ...memberOf(member, context, clients), certificates };
  return { member, parts: { log, store, syncTimes, member: shown } };
}

/** A member is its directory, whatever it is called: but that may have been mounted by mistake. */
function warnOfOtherNames(
  { node, roster: { roster } }: ClusterNode,
  { settings: { cluster }, components }: AssembleContext,
): void {
  const configured = `${cluster.node} of ${cluster.name}`;
  const inForce = `${roster.sites.get(node)?.name} of ${roster.cluster}`;
  if (configured === inForce) return;
  const help = "if data.dir is the right one, write these names into cluster.node and cluster.name";
  components.logger.warn("cluster.names_differ", { configured, inForce, help });
}

/** With the first members that SRV records name, where the seeds are such. */
async function discoverSettings(
  { settings, dataDir, components }: AssembleContext,
  start: Pick<ClusterNodeComponents, "onPhase" | "stop">,
): Promise<ClusterNodeSettings> {
  const given = memberSettings(settings, dataDir);
  const { name: cluster, node: name, seeds, expect } = settings.cluster;
  const service = parseService(seeds);
  if (service === undefined) return given;
  const { disk, clock, logger, resolver = nodeResolver } = components;
  const founding = await discoverFounding(
    { dir: given.dir, cluster, name, service, expect },
    { disk, clock, logger, resolver, ...start },
  );
  return { ...given, founding };
}

export function isAlone({ roster, node }: ClusterNode): boolean {
  return [...roster.roster.sites.values()].every(
    (site) => site.node === node || site.state === "left",
  );
}

/** No leader speaks to a node that has yet to come or was let go, though all is well. */
export function stalledGroups({ node, host, board, roster }: ClusterNode): number[] {
  // One that is evacuated is seldom told when it has left.
  if (roster.roster.sites.get(node)?.state !== "active") return [];
  const votesIn = (group: number): boolean => {
    const own = host.group(group)?.status();
    return own?.state !== "removed" && own?.configuration.voters.includes(node) === true;
  };
  return board
    .views()
    .filter(({ group, leader }) => leader === 0 && (votesIn(group) || board.isElsewhere(group)))
    .map(({ group }) => group);
}

function memberOf(
  member: ClusterNode,
  context: AssembleContext,
  clients: Above["clients"],
): Omit<StoreMember, "certificates"> {
  const { settings, components } = context;
  const { node: name } = settings.cluster;
  const { node, roster, host, board, store, logs, channel } = member;
  return {
    name,
    label: `${name} (node ${node}) of the cluster ${roster.roster.cluster}`,
    port: clusterPort(member, { kind: kindOf(settings), clock: components.clock, clients }),
    channel,
    clock: member.clock,
    compareClocks: member.compareClocks,
    host,
    append: (request: AppendRequest) =>
      new Promise<void>((resolve, reject) => {
        store.append(request, (error: CodedError | undefined) =>
          error === undefined ? resolve() : reject(error),
        );
      }),
    leaderless: () => board.views().flatMap(({ group, leader }) => (leader === 0 ? [group] : [])),
    outOfDate: () =>
      board.views().flatMap(({ group }) => (board.isOutOfDate(group) ? [group] : [])),
    stalled: () => stalledGroups(member),
    underReplicated: () =>
      Object.entries(settings.databases)
        .filter(([, { replicationFactor }]) => replicationFactor > roster.roster.replicas)
        .map(([database]) => database),
    counters: logs.counters,
    linkCounters: member.linkCounters,
  };
}
