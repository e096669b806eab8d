// A member whose cluster lost its majority for good: what it holds, and how it goes on alone.
//
// Keeps: nothing is changed before the operator has typed what will be, but that damage within a log is
// marked, as a start does; a log that is not there is not begun anew. All replicas of the member go
// on or none is begun with; whoever is cut off in between repeats it. Each group gets a new epoch, so
// that nobody of before is led by what goes on here. What was acked and is on lost disks alone is lost.
// Where shards are spread, some of them may go on by themselves; with the whole member, those that were
// moved away from it begin empty, and no member of before ends it by calling it a copy. The words name
// replicas that are known to be old; one that would not start is refused.

import { type Disk, joinPath, type Random } from "../base/index.ts";
import { openLog } from "../log/index.ts";
import {
  findLifeFault,
  forceBeginning,
  forceRecovery,
  isBlankReplica,
  isLogBehind,
  isVoter,
  type LifeFault,
  lossMarks,
  MemberTable,
  type RecoveryPlace as Place,
  type ReplicaReport,
  readFormerNodeMax,
  readIdentity,
  recoveryConfirmation,
  reviveLife,
} from "../raft/index.ts";
import { listLogShards } from "../store/index.ts";
import type { ClusterNodeComponents, ClusterNodeSettings } from "./cluster-node.ts";
import { clusterErrors } from "./errors.ts";
import { raftDirOf } from "./founding.ts";
import { isMemberDir } from "./joining.ts";
import { rosterGroup } from "./roster-machine.ts";
import { isAlone, type SurveyedReplica, surveyHoldings } from "./survey.ts";

export type RecoverySettings = Pick<ClusterNodeSettings, "dir" | "log"> & {
  /** The name of the cluster, for the words to type. */
  readonly cluster: string;
  /** Only these, of a cluster that goes on. */
  readonly shards?: readonly number[] | undefined;
};

export type RecoveryComponents = Pick<
  ClusterNodeComponents,
  "disk" | "kv" | "clock" | "random" | "logger"
>;

/** What a stopped member holds. */
export type MemberSurvey = {
  readonly cluster: string;
  readonly node: number;
  readonly name: string;
  /** By group; group 0 is the roster. */
  readonly replicas: readonly SurveyedReplica[];
  /** Shards that lie at other nodes: they would begin anew, without their messages. */
  readonly empty: readonly number[];
  /** What must be typed, word for word, to go on with this member alone. */
  readonly confirmation: string;
  /** Why it cannot go on alone; undefined when it can. */
  readonly fault: string | undefined;
};

/**
 * REQUIRES: the directory is locked by the caller, and no node has it open.
 * @throws CLUSTER_NOT_MEMBER, CLUSTER_RECOVERY_REFUSED without a log, and what log and Raft directory
 *   refuse to open with.
 */
export function surveyMember(
  settings: RecoverySettings,
  components: RecoveryComponents,
): Promise<MemberSurvey> {
  return withLog(settings, components, (place) => survey(settings, place, components));
}

/**
 * Makes this member the only voter of all its groups. May be repeated when it was cut off.
 * @throws CLUSTER_RECOVERY_REFUSED, and as `surveyMember`.
 */
export function recoverMember(
  settings: RecoverySettings,
  typed: string,
  components: RecoveryComponents,
): Promise<MemberSurvey> {
  return withLog(settings, components, async (place) => {
    const { confirmation, fault, replicas, empty } = await survey(settings, place, components);
    const refuse = (reason: string): Error =>
      clusterErrors.recoveryRefused({ dir: settings.dir, reason });
    if (fault !== undefined) throw refuse(fault);
    if (typed !== confirmation) throw refuse(`it takes the words "${confirmation}"`);
    const epoch = nextEpoch(replicas);
    for (const report of replicas) {
      if (isAlone(report)) continue;
      if (empty.includes(report.group)) await forceBeginning(place, report.group, epoch);
      else await forceRecovery(place, report.group, recoveryConfirmation(report));
    }
    // Last: a copy that still votes with the others must heed them.
    if (settings.shards === undefined) await leaveMembersBehind(place, components.random);
    return survey(settings, place, components);
  });
}

async function leaveMembersBehind(place: Place, random: Random): Promise<void> {
  await reviveLife(place.disk, place.dir, random, await nodeMaxOf(place));
}

/** A recovery of the whole member has not come to its last step. */
async function isCutOff(place: Place, replicas: readonly ReplicaReport[]): Promise<boolean> {
  if (!replicas.some(({ group, isForced }) => group === rosterGroup && isForced)) return false;
  return (await readFormerNodeMax(place.disk, place.dir)) < (await nodeMaxOf(place));
}

async function nodeMaxOf({ disk, dir }: Place): Promise<number> {
  return Math.max(...(await MemberTable.open(disk, dir)).all().map(({ node }) => node));
}

async function withLog<T>(
  { dir, log: settings }: RecoverySettings,
  components: RecoveryComponents,
  run: (place: Place) => Promise<T>,
): Promise<T> {
  const { disk } = components;
  if (!(await isMemberDir(disk, dir))) throw clusterErrors.notMember({ dir });
  let failure: Error | undefined;
  const onFailure = (error: Error): void => {
    failure ??= error;
  };
  const logDir = joinPath(dir, "log");
  // A new log puts all replicas into repair for good, and the old one may only be mislaid.
  const refuse = async (): Promise<never> => {
    const way = `if it is only mislaid or not mounted, bring it back before any start; else ${elsewhere}`;
    throw clusterErrors.recoveryRefused({ dir, reason: `there is no log in ${logDir}; ${way}` });
  };
  if (!(await disk.exists(logDir))) await refuse();
  const marks = { ...lossMarks(disk, raftDirOf(dir)), beforeFirst: refuse };
  const log = await openLog(settings, { ...components, ...marks, onFailure }, logDir);
  try {
    const result = await run({ disk, dir: raftDirOf(dir), log });
    if (failure !== undefined) throw failure;
    return result;
  } finally {
    await log.close();
  }
}

async function survey(
  settings: RecoverySettings,
  place: Place,
  components: RecoveryComponents,
): Promise<MemberSurvey> {
  const { dir, cluster, shards } = settings;
  const { node, name } = await selfOf(place.disk, dir);
  const { replicas: all, roster } = await surveyHoldings(dir, place, components);
  const replicas = all.filter(({ group }) => shards?.includes(group) ?? true);
  const ofMessages = await listLogShards(place.disk, joinPath(dir, "db"));
  const isAway = (each: ReplicaReport) => ofMessages.has(each.group) && isBlankReplica(each);
  const empty = shards === undefined ? replicas.filter(isAway).map(({ group }) => group) : [];
  const held = replicas.filter(({ group }) => !empty.includes(group));
  const last = replicas.find(({ group }) => group === (shards?.[0] ?? rosterGroup));
  const what = shards === undefined ? cluster : `shards ${shards.join(" ")} of ${cluster}`;
  const at = `${last?.lastTerm ?? 0}/${last?.lastIndex ?? 0}`;
  const without = empty.length === 0 ? "" : `, shards ${empty.join(" ")} empty`;
  const epoch = nextEpoch(replicas);
  // So is that of a backup whose files were copied one after the other: it may be all there is.
  const isShort = await isLogBehind(place.disk, place.dir, place.log);
  const lacks = isShort ? `${without}, without the end of its log` : without;
  const old = held.filter((each) => each.old !== undefined).map(({ group }) => group);
  const aged = old.length === 0 ? "" : `, with old replicas of groups ${old.join(" ")}`;
  const confirmation = `recover ${what} from node ${node} at ${at} as epoch ${epoch}${lacks}${aged}`;
  const isHeld = (shard: number) => held.some((each) => each.group === shard && !isAway(each));
  const lacking = shards?.find((shard) => !ofMessages.has(shard) || !isHeld(shard));
  const hasRoster = all.some(({ group }) => group === rosterGroup);
  const lifeFault = await findLifeFault(place.disk, place.dir);
  const barred = (lifeFault && startFaults[lifeFault]) ?? (isShort ? logShort : undefined);
  const isForced = empty.length === 0 && held.every((each) => isAlone(each));
  const isDone = !barred && isForced && !(await isCutOff(place, replicas));
  const fault =
    (hasRoster ? undefined : `it has no replica of the roster; ${elsewhere}`) ??
    (lacking === undefined ? undefined : `it holds no shard ${lacking} of messages`) ??
    (shards === undefined ? undefined : barred) ??
    (shards !== undefined && roster?.spread === "never" ? neverSpread : undefined) ??
    (shards !== undefined && roster === undefined ? rosterDamaged : undefined) ??
    aheadFault(replicas) ??
    faultOf(held, node) ??
    (isDone ? "it is the only voter of all its groups: start it" : undefined);
  return { cluster, node, name, replicas, empty, confirmation, fault };
}

/** What keeps it from starting, and is mended by a recovery of the whole member. */
const startFaults: Record<LifeFault, string> = {
  retired: "it was called a copy, and would not start",
  displaced:
    "it is a copy, and would not start; if it was only moved, say `flagstone cluster adopt`",
  damaged: "its raft/starts is damaged, and it would not start",
};

const logShort = "its log has lost its end, and a start would put it into repair";

const rosterDamaged =
  "its replica of the roster is damaged or in repair: start it, let the others repair that, and " +
  "stop it again";

/** Only leaders of shards that are spread tell the other nodes of a new epoch. */
const neverSpread =
  "as far as it has heard, the shards of this cluster were never spread, and the other nodes would " +
  "not follow one that is recovered by itself; where a majority is lost for good, stop all that " +
  "are left and say the same without --shard";

function nextEpoch(replicas: readonly ReplicaReport[]): number {
  return 1 + Math.max(0, ...replicas.map((each) => each.epoch - (isAlone(each) ? 1 : 0)));
}

async function selfOf(disk: Disk, dir: string): Promise<{ node: number; name: string }> {
  const { diskId } = await readIdentity(disk, raftDirOf(dir));
  const members = (await MemberTable.open(disk, raftDirOf(dir))).all();
  const own = members.find((member) => member.diskId === diskId);
  if (own === undefined || own.removed) throw clusterErrors.notMember({ dir });
  return own;
}

const elsewhere = "say `flagstone cluster recover` at another node that is left, or on a backup";

/** Also of one that would begin empty: it was giving up its state. */
function aheadFault(replicas: readonly SurveyedReplica[]): string | undefined {
  const ahead = replicas.find(({ isAhead }) => isAhead);
  if (ahead === undefined) return undefined;
  const cause = "log/ is older than db/, or it was just taking or giving up a copy";
  const way = `${elsewhere} that was made of a stopped node`;
  return `its replica of group ${ahead.group} would not start, for ${ahead.damage} (${cause}); ${way}`;
}

function faultOf(replicas: readonly ReplicaReport[], node: number): string | undefined {
  const damaged = replicas.find(({ damage }) => damage !== undefined);
  if (damaged !== undefined)
    return `its replica of group ${damaged.group} is damaged; ${elsewhere}`;
  const learner = replicas.find(({ configuration }) => !isVoter(configuration, node));
  if (learner === undefined) return undefined;
  const why = "it was taken out, or was still being copied";
  return `its replica of group ${learner.group} is old: ${why}; ${elsewhere}`;
}
