// The cluster as its members' HTTP interface sees it.

import type { ClusterPort, ClusterView, JoinedCluster } from "../../admin/index.ts";
import { type Clock, formatAddress, type ListenAddress } from "../../base/index.ts";
import {
  type ClusterNode,
  checkShrinking,
  checkStaying,
  clusterErrors,
  isSameAddress,
  isUnderWay,
  kindMixed,
  membersOf,
  type NodeKind,
  raiseVersion,
  rosterGroup,
  versionOf,
  versionRefusal,
} from "../../cluster/index.ts";
import { parseHostPort } from "../config/cluster-rules.ts";
import { nodeErrors } from "../errors.ts";
import type { ClientPlace } from "./client-places.ts";
import { movesPort } from "./move-tasks.ts";
import { NodeReports } from "./node-reports.ts";
import { withWayOut } from "./refusals.ts";
import { checkDialable } from "./settings.ts";

type Shown = {
  readonly kind: NodeKind;
  readonly clock: Clock;
  readonly clients: (() => Promise<ReadonlyMap<number, ClientPlace>>) | undefined;
};

/** Of a site that does not say what it speaks. */
const unsaid = { min: versionOf.first, max: versionOf.first };

export function clusterPort(member: ClusterNode, { kind, clock, clients }: Shown): ClusterPort {
  const { roster, node } = member;
  return {
    // The channel of a node without clients does not begin.
    reports: clients && new NodeReports(member),
    moves: movesPort(member, clock),
    look: async () => {
      const [view, places] = await Promise.all([look(member), clients?.()]);
      return { ...view, sites: view.sites.map((site) => ({ ...site, ...shown(places, site) })) };
    },
    join: async (site) => {
      const { address, kind: asked = kind, speaks = unsaid, ...rest } = site;
      if (asked !== kind) throw kindMixed(asked, roster.roster, node);
      await roster.catchUp();
      const refusal = versionRefusal(speaks, roster.roster.version);
      if (refusal !== undefined) throw refusal;
      await checkAddressFree(member, address, site.siteId);
      checkRepeat(member, site);
      await roster.change({ kind: "join", site: { ...rest, address: addressOf(address) } });
      return joined(member, site.siteId);
    },
    steer: async (verb, node) => {
      if (verb === "stay") await checkStaying(member, node);
      else await checkShrinking(member, { kind: verb, node });
      await roster.change({ kind: verb, node });
    },
    move: (node, address, zone) => move(member, node, { address, zone }),
    explain: (error) => withWayOut(member, error),
    upgrade: () => raiseVersion(roster),
    setReplicas: (count, placement) => setReplicas(member, count, placement),
  };
}

/**
 * A new site would never be reached where a member listens. One that does not answer may be replaced
 * at its address. @throws CLUSTER_CHANGE_REFUSED.
 */
async function checkAddressFree({ roster, host }: ClusterNode, text: string, siteId: string) {
  const address = addressOf(text);
  const holders = host
    .members()
    .filter((each) => !each.removed && each.siteId !== siteId)
    .filter((each) => isSameAddress(address, each.address));
  if (holders.length === 0) return;
  const answering = await roster.answering();
  const holder = holders.find(({ node }) => answering.includes(node));
  if (holder === undefined) return;
  const reason = `node ${holder.node} is reached at ${text}: give the new node an address of its own`;
  throw clusterErrors.refused({ reason });
}

/**
 * The roster answers a second join of a directory as the first, and takes nothing from it.
 * @throws CLUSTER_CHANGE_REFUSED where it says another address or zone.
 */
function checkRepeat(
  { roster, host }: ClusterNode,
  { diskId, address, zone }: Parameters<ClusterPort["join"]>[0],
): void {
  const known = host.members().find((each) => each.diskId === diskId && !each.removed);
  if (known === undefined) return;
  const refuse = (where: string, option: string): never => {
    const fault = `this directory is node ${known.node} already, ${where}`;
    const way = `say \`flagstone cluster move ${known.node} ${option}\` and join again`;
    throw clusterErrors.refused({ reason: `${fault}: ${way}, or configure it as before` });
  };
  if (!isSameAddress(addressOf(address), known.address)) {
    refuse(`at ${formatAddress(known.address)}`, `--address ${address}`);
  }
  // Without one in its configuration it has what `move` gave it.
  if (zone !== "" && zone !== roster.roster.sites.get(known.node)?.zone) {
    refuse(`not in the zone ${zone}`, `--zone ${JSON.stringify(zone)}`);
  }
}

/**
 * What is not given stays as it is.
 * @throws CLUSTER_VERSION_LOW: there a zone alone would put the roster's address above `seeds`.
 */
async function move(
  { roster, host }: ClusterNode,
  node: number,
  to: { readonly address: string | undefined; readonly zone: string | undefined },
): Promise<void> {
  const address = to.address === undefined ? undefined : addressOf(to.address);
  await roster.catchUp();
  const [{ version, sites }, needed] = [roster.roster, versionOf.placement];
  const site = sites.get(node);
  if (site === undefined) {
    throw clusterErrors.refused({ reason: `there is no node ${node} in this cluster` });
  }
  if (address === undefined && version < needed) {
    throw clusterErrors.versionLow({ what: "zones count", needed, version });
  }
  // Of a first member that the seeds have moved, the roster has the former address.
  for (const other of host.members()) {
    const isTaken = address !== undefined && isSameAddress(address, other.address);
    if (!isTaken || other.node === node || other.removed) continue;
    const way = "move that one first; if the two swap, to any free address for the moment";
    const reason = `node ${other.node} is reached at ${to.address}: ${way}`;
    throw clusterErrors.refused({ reason });
  }
  const zone = to.zone ?? site.zone;
  await roster.change({ kind: "moved", node, address: address ?? site.address, zone });
}

/** @throws CLUSTER_VERSION_LOW: an older release could not read the command. */
async function setReplicas(
  { roster }: ClusterNode,
  count: number,
  placement: ClusterView["placement"],
): Promise<void> {
  if (placement !== undefined) await roster.catchUp();
  const [{ version }, needed] = [roster.roster, versionOf.placement];
  const isSpread = placement === "spread";
  if (version < needed && isSpread) {
    throw clusterErrors.versionLow({ what: "shards are spread", needed, version });
  }
  const isPlain = placement === undefined || version < needed;
  await roster.change(isPlain ? { kind: "replicas", count } : { kind: "spread", count, isSpread });
}

function shown(places: ReadonlyMap<number, ClientPlace> | undefined, { node }: { node: number }) {
  const place = places?.get(node);
  return place === undefined ? {} : { clients: place.clients, takesClients: place.isTaking };
}

/** @throws NODE_ARGUMENT_INVALID. */
function addressOf(text: string): ListenAddress {
  const address = parseHostPort(text);
  if (address !== undefined) {
    checkDialable(address);
    return address;
  }
  const reason = `${JSON.stringify(text)} is no host and port such as node1.example.org:7400`;
  throw nodeErrors.argumentInvalid({ what: "address", reason });
}

async function look(member: ClusterNode): Promise<ClusterView> {
  const { roster, host, board, store, identity, node } = member;
  const heard = new Map((await roster.heard()).map((each) => [each.node, each.aheadMs]));
  const answering = [node, ...heard.keys()];
  const [status, spoken, ...readies] = await Promise.all([
    viewsOf(member, [...heard.keys()]),
    roster.spoken(answering),
    ...answering.map((each) => roster.isReady(each)),
  ]);
  const { cluster, version, replicas, sites, spread, placements } = roster.roster;
  const databases = new Map(
    store.operator.shards().map(({ number, database }) => [number, database]),
  );
  return {
    name: cluster,
    clusterId: identity.clusterId,
    node,
    version,
    replicas,
    placement: spread === "on" ? "spread" : "everywhere",
    isMoving: roster.roster.moves.some(isUnderWay),
    hasMajority: status.every(({ leader }) => leader !== 0),
    sites: [...sites.values()].map((site) => {
      const aheadMs = heard.get(site.node);
      const said = spoken.get(site.node);
      const isReady = readies[answering.indexOf(site.node)];
      return {
        node: site.node,
        name: site.name,
        zone: site.zone,
        state: site.state,
        address: formatAddress(site.address),
        answers: site.node === node || aheadMs !== undefined,
        ...(aheadMs === undefined ? {} : { aheadMs: -Math.round(aheadMs) }),
        ...(isReady === undefined ? {} : { isReady }),
        ...(said === undefined ? {} : { speaks: { min: said.min, max: said.max } }),
        leads: status.filter(({ leader }) => leader === site.node).length,
      };
    }),
    groups: status
      .map(({ group, leader, commit, configuration }) => {
        const own = host.group(group)?.status();
        const isMember = [...configuration.voters, ...configuration.learners].includes(node);
        const isHere = own !== undefined && (isMember || !board.isElsewhere(group));
        const placed = placements.get(group);
        const database = group === rosterGroup ? undefined : databases.get(group);
        return {
          group,
          ...(database === undefined ? {} : { database }),
          leader,
          state: isHere ? own.state : ("elsewhere" as const),
          applied: isHere ? own.applied : 0,
          commit,
          voters: [...configuration.voters],
          learners: [...configuration.learners],
          ...(placed === undefined ? {} : { placed: [...placed] }),
        };
      })
      .sort((one, other) => one.group - other.group),
  };
}

/**
 * A replica without a vote never finds out that its leader has gone, and no leader speaks to one that
 * has yet to come or was taken out: there the others that answer are asked what they lead.
 */
async function viewsOf({ roster, board, node }: ClusterNode, others: readonly number[]) {
  const isActive = roster.roster.sites.get(node)?.state === "active";
  const views = board.views().map((view) => {
    const { leader, configuration } = view;
    const votes = configuration.voters.includes(node);
    // One that is evacuated is not always told when it is taken out.
    const isSure = leader === node || others.includes(leader) || (votes && isActive);
    return { view, isSure };
  });
  const leaders = await roster.leaders(views.every(({ isSure }) => isSure) ? [] : others);
  return views.map(({ view, isSure }) =>
    isSure ? view : { ...view, leader: leaders.get(view.group) ?? 0 },
  );
}

/** Behind the roster's own word: what was committed before is applied here. */
async function joined({ roster }: ClusterNode, siteId: string): Promise<JoinedCluster> {
  await roster.group.read();
  const members = membersOf(roster.roster).map((each) => {
    return { ...each, address: formatAddress(each.address) };
  });
  const node = members.find((each) => each.siteId === siteId)?.node ?? 0;
  return { node, members };
}
