// What a member asks of the others before it opens its store: whether it is still one of them, and
// whether its clock, its release and its kind fit theirs.
//
// Keeps: it waits for a majority without end; a member that is wrong keeps no other from starting
// while those that are right answer.

import { type Clock, type CodedError, isCodedError, type Logger, sleep } from "../base/index.ts";
import type { AgreedClock } from "./agreed-clock.ts";
import type { Roster } from "./core/roster.ts";
import type { NodeKind } from "./core/roster-codec.ts";
import { versionOf } from "./core/versions.ts";
import { clusterErrors } from "./errors.ts";
import type { ClockOffset, MemberKind, RosterClient } from "./roster-client.ts";
import { checkVersion } from "./upgrade.ts";

type Components = { readonly clock: Clock; readonly stop: AbortSignal; readonly logger: Logger };

type Own = { readonly clockOffMsMax: number; readonly kind?: NodeKind; readonly zone?: string };

type Taking = {
  readonly roster: RosterClient;
  readonly node: number;
  readonly agreed: AgreedClock;
  /** What has ended the node meanwhile. */
  readonly failure: () => Error | undefined;
};

/** Waits until the roster has this site, looks at the clock and at the others, and becomes active. */
export async function takePart(
  { clockOffMsMax, kind, zone = "" }: Own,
  { roster, node, agreed, failure }: Taking,
  { clock, stop, logger }: Components,
): Promise<void> {
  const evenUntilMs = clock.elapsedMs() + evenMs;
  let [isTold, isDisputed] = [false, false];
  for (;;) {
    if (stop.aborted) throw clusterErrors.stopped({});
    if (failure() !== undefined) throw failure();
    // No end: one that was evacuated while it was away may be taken in again.
    if (!isTold && roster.group.status().state === "removed") {
      isTold = true;
      logger.error("cluster.left_behind", { node, help: leftBehindHelp });
    }
    const site = roster.roster.sites.get(node);
    if (site === undefined) {
      await sleep(clock, rosterWaitMs);
      continue;
    }
    if (site.state === "left") throw clusterErrors.left({ node });
    try {
      const originUs = agreed.systemOriginUs;
      const offsets = await roster.clockOffsets(isDisputed ? "all" : "most");
      const { isShared, isRefuted, off } = await judgeClock(roster, offsets, clockOffMsMax);
      if (agreed.hasJumpedSince(originUs)) continue;
      if (off !== undefined && isRefuted) throw clockOff(off, clockOffMsMax);
      if (!isShared) {
        if (off !== undefined && !isDisputed) {
          isDisputed = true;
          logger.error("cluster.clock_disputed", { ...off, help: disputedHelp });
        }
        await sleep(clock, disputeWaitMs);
        continue;
      }
      agreed.agree(originUs);
      const answering = offsets.map((each) => each.node);
      await checkVersion(roster, answering);
      const others = kind === undefined ? [] : await roster.kinds(answering);
      const found = oddOf(kind, others);
      if (found?.isEven && clock.elapsedMs() < evenUntilMs) {
        await sleep(clock, rosterWaitMs);
        continue;
      }
      if (kind !== undefined && found !== undefined)
        throw kindMixed(kind, roster.roster, found.node);
      if (site.state === "joining") await activate(roster, node);
      if (zone !== "" && zone !== site.zone) await tellZone(roster, { node, zone }, logger);
      return;
    } catch (error) {
      if (!isCodedError(error, "CLUSTER_ROSTER_UNREACHED")) throw error;
      logger.warn("cluster.roster_unreached", { reason: error.message, help: unreachedHelp });
    }
  }
}

/** The roster here may be as old as the join, and the site on its way out by now. */
async function activate(roster: RosterClient, node: number): Promise<void> {
  try {
    await roster.change({ kind: "activate", node });
  } catch (error) {
    if (!isCodedError(error, "CLUSTER_CHANGE_REFUSED")) throw error;
    await roster.catchUp();
    if (roster.roster.sites.get(node)?.state === "left") throw error;
  }
}

/** First members are entered without a zone, and get their own. One that is there is not changed. */
async function tellZone(
  roster: RosterClient,
  { node, zone }: { readonly node: number; readonly zone: string },
  logger: Logger,
): Promise<void> {
  await roster.catchUp();
  const { sites, version } = roster.roster;
  const site = sites.get(node);
  if (site === undefined || site.zone === zone) return;
  if (site.zone === "" && site.state === "active" && version >= versionOf.placement) {
    await roster.change({ kind: "moved", node, address: site.address, zone });
    return;
  }
  const help = `change cluster.zone, or say \`flagstone cluster move ${node} --zone ${zone}\``;
  logger.warn("cluster.zone_differs", { configured: zone, inForce: site.zone, help });
}

/**
 * Whether a majority of the voters goes by this clock, or by another; with neither, whose is wrong is
 * not known. `off`: one that differs.
 */
async function judgeClock(roster: RosterClient, offsets: readonly ClockOffset[], maxMs: number) {
  const isOff = ({ aheadMs }: ClockOffset): boolean => Math.abs(aheadMs) > maxMs;
  const asked = offsets.map(async (each) =>
    isOff(each) ? ((await roster.agreedOffset(each.node)) ?? each) : each,
  );
  const off = (await Promise.all(asked)).filter(isOff);
  const { voters } = roster.group.status().configuration;
  const near = offsets.length - off.length + (voters.includes(roster.group.node) ? 1 : 0);
  return {
    isShared: 2 * near > voters.length,
    isRefuted: 2 * off.length > voters.length,
    off: off[0],
  };
}

/** In ms, where a majority of the voters answers within a second and goes by another clock. */
export async function aheadOfMajority(
  roster: RosterClient,
  maxMs: number,
): Promise<number | undefined> {
  const heard = await roster.heard();
  const { voters } = roster.group.status().configuration;
  const ofVoters = heard.filter(({ node }) => voters.includes(node));
  const { isRefuted, off } = await judgeClock(roster, ofVoters, maxMs);
  return isRefuted ? off?.aheadMs : undefined;
}

function clockOff({ node, aheadMs }: ClockOffset, maxMs: number): Error {
  const offMs = Math.round(Math.abs(aheadMs));
  return clusterErrors.clockOff({ offMs, which: aheadMs > 0 ? "ahead of" : "behind", node, maxMs });
}

/**
 * One of the other kind, where those of this node's are not more, of those that answer: one that is
 * wrong stops no other. Even: more may come.
 */
function oddOf(
  own: NodeKind | undefined,
  members: readonly MemberKind[],
): { readonly node: number; readonly isEven: boolean } | undefined {
  const others = members.filter(({ kind }) => kind !== own);
  const [first] = others;
  const like = members.length - others.length + 1;
  if (first === undefined || others.length < like) return undefined;
  return { node: first.node, isEven: others.length === like };
}

/** `own`: of the node that is refused, which differs from `node`. */
export function kindMixed(own: NodeKind, roster: Roster, node: number): CodedError {
  const name = roster.sites.get(node)?.name ?? "";
  const [is, other] =
    own === "store" ? ["only stores", "serves MQTT"] : ["serves MQTT", "only stores"];
  return clusterErrors.kindMixed({ is, cluster: roster.cluster, node, name, other });
}

const leftBehindHelp =
  "the cluster has gone on without this node, by an evacuation or by `flagstone cluster recover` at " +
  "another one: join with an empty directory. If that recovery was a mistake, stop all nodes and " +
  "recover the one that holds the most, which loses what the other has acked since";
const unreachedHelp =
  "if the others are up, see raft.peer_away for where they were looked for: new addresses of " +
  "members go into cluster.peers, and that of this node into cluster.address";
const disputedHelp =
  "no majority agrees on the time, and this node waits: set the clock that is wrong, or start the " +
  "nodes that are down";
const rosterWaitMs = 50;
/** As long as a peer takes to dial a node that is back. */
const disputeWaitMs = 500;
/** Those that start together are there by then. */
const evenMs = 10_000;
