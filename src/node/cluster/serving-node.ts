// What a member of a cluster that serves MQTT is assembled of: its replica of the store, and on it what
// a node by itself has (docs/decisions/093-sessions-across-nodes.md).
//
// The way down: leaderships are handed over while clients are still served, then they go to other
// nodes; listeners, clients, sessions; then as a store node.

import { assertPresent, Closer, sleep } from "../../base/index.ts";
import { LiveRoutes, type LiveRoutesParts } from "../../broker/peers/live-routes.ts";
import {
  type ClusterNode,
  type ClusterNodeComponents,
  servingSites,
  versionOf,
} from "../../cluster/index.ts";
import { Across } from "../../session/across/across.ts";
import { ClusterGroups } from "../../session/dealing/cluster-groups.ts";
import type { Assemble, AssembleContext, Assembled } from "../assemble.ts";
import { closeAfterFailure } from "../failed-start.ts";
import { prepareServing, type Serving } from "../serving.ts";
import { type ClientPlace, ClientPlaces } from "./client-places.ts";
import { Leaving } from "./leaving.ts";
import { NodeReports } from "./node-reports.ts";
import { RulesLease, type RulesLeaseParts } from "./rules-lease.ts";
import { sessionNodes } from "./session-nodes.ts";
import { openMember } from "./store-node.ts";
import { sysOfNodes } from "./sys-of-nodes.ts";

type Opened = Parameters<NonNullable<ClusterNodeComponents["prepare"]>>[0];

export const assembleServingNode: Assemble = async (context) => {
  const closer = new Closer();
  try {
    return await assembleServing(context, closer);
  } catch (error) {
    await closeAfterFailure(closer, context.components.logger);
    throw error;
  }
};

async function assembleServing(context: AssembleContext, closer: Closer): Promise<Assembled> {
  const { components } = context;
  let serving: Serving | undefined;
  let routes: LiveRoutes | undefined;
  let places: ClientPlaces | undefined;
  let lease: RulesLease | undefined;
  const prepare = async (opened: Opened): Promise<void> => {
    const references = new ClientPlaces(opened.channel, components.clock, context.settings);
    places = references;
    const peers = (of: LiveRoutesParts): LiveRoutes => {
      const maySendRuns = () => opened.roster.roster.version >= versionOf.runs;
      routes = new LiveRoutes(opened.channel, { ...of, maySendRuns });
      return routes;
    };
    lease = leaseOf(context, opened, async () => serving?.rules.revision());
    closer.defer(() => lease?.close());
    const agreed = { ...context, components: { ...components, clock: opened.clock } };
    serving = await prepareServing(agreed, closer, {
      ...opened,
      peers,
      references,
      members: lease,
      sysOfNodes: sysOfNodes(new NodeReports(opened)),
      nodes: sessionNodes(opened),
      createAcross: (of) => new Across(of),
      createGroups: (of, nodes) => new ClusterGroups(of, nodes),
      isStuck: () => opened.board.views().some(({ leader }) => leader === 0),
    });
  };
  const clients = async () => places?.look() ?? new Map<number, ClientPlace>();
  const { member, parts } = await openMember(context, closer, { prepare, clients });
  member.channel.begin();
  await othersHeard(context, member, assertPresent(routes, "the broker has made it"));
  await assertPresent(lease, "it was prepared").begin();
  const { parts: served, ...rest } = await assertPresent(serving, "it was prepared").begin();
  const broker = assertPresent(served.broker, "it is served");
  assertPresent(places, "it was prepared").serve(broker);
  closer.own(new Leaving(context, member, broker));
  const rulesAlarms = () => lease?.alarms() ?? [];
  return { ...rest, parts: { ...parts, ...served, rulesAlarms }, close: () => closer.close() };
}

function leaseOf(
  { settings, components }: AssembleContext,
  opened: Opened,
  revision: RulesLeaseParts["revision"],
): RulesLease {
  const { store, channel, roster } = opened;
  const { clock, logger } = components;
  const members = async (): Promise<number[]> => {
    await roster.catchUp();
    const sites = [...roster.roster.sites.values()];
    return sites.filter(({ state }) => state !== "left").map(({ node }) => node);
  };
  const usesRules = settings.authorization.sources.includes("rules");
  return new RulesLease({ meta: store.meta, channel, members, revision, clock, logger, usesRules });
}

/**
 * What this node's clients publish shall reach whoever is subscribed at another node, from the first
 * message on. A member that is not reached is not waited for long.
 */
async function othersHeard(
  { components: { clock, logger } }: AssembleContext,
  { roster, node }: ClusterNode,
  routes: LiveRoutes,
): Promise<void> {
  const endMs = clock.elapsedMs() + othersMsMax;
  const isHeard = (other: number): boolean => other === node || routes.knows(other);
  while (!servingSites(roster.roster).every(isHeard) && clock.elapsedMs() < endMs) {
    await sleep(clock, othersLookMs);
  }
  // What their clients want is not known, so what they miss cannot be counted.
  for (const other of servingSites(roster.roster)) {
    if (!isHeard(other)) logger.warn("broker.peer_unheard", { node: other });
  }
}

/** As long as silence takes to be noticed. */
const othersMsMax = 2_000;
const othersLookMs = 20;
