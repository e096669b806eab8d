// The replicas of a stopped member, each with what its roster and its store say of it: the log alone
// does not know that the shard was moved away, nor that its state has run ahead.
//
// Keeps: nothing is mended here, and no row is written.

import { joinPath, silentLogger } from "../base/index.ts";
import {
  type CommandEntry,
  isBlankReplica,
  type RecoveryPlace,
  type ReplicaReport,
  replayReplica,
  surveyReplicas,
} from "../raft/index.ts";
import { listCheckpoints } from "../store/index.ts";
import type { ClusterNodeComponents } from "./cluster-node.ts";
import { decodeShardCommand } from "./core/claims.ts";
import type { Roster } from "./core/roster.ts";
import { releaseVersions } from "./core/versions.ts";
import { RosterMachine, rosterGroup } from "./roster-machine.ts";

export type SurveyComponents = Pick<ClusterNodeComponents, "disk" | "kv" | "clock" | "logger">;

export type SurveyedReplica = ReplicaReport & {
  /** As the only voter it would end in CLUSTER_LOG_SHORT; `damage` has the numbers. */
  readonly isAhead?: true;
};

export type Holdings = {
  /** By group; group 0 is the roster. */
  readonly replicas: readonly SurveyedReplica[];
  /** As far as this member has heard; undefined where its replica is missing or damaged. */
  readonly roster: Roster | undefined;
};

/** `dir`: the data directory. @throws as `surveyReplicas` and `listCheckpoints`. */
export async function surveyHoldings(
  dir: string,
  place: RecoveryPlace,
  components: SurveyComponents,
): Promise<Holdings> {
  const reports = await surveyReplicas(place, timeOf);
  const isWhole = reports.some(({ group, damage }) => group === rosterGroup && !damage);
  const roster = isWhole ? await readRoster(place, components) : undefined;
  const held = await listCheckpoints(joinPath(dir, "db"), { ...components, driver: components.kv });
  const replicas = reports.map((report) => ({
    ...report,
    // What the roster's entries say has no time.
    ...(report.group === rosterGroup && { lastTime: undefined }),
    old: whyOld(report, roster),
    ...aheadOf(report, held.get(report.group) ?? 0),
  }));
  return { replicas, roster };
}

export function isAlone({ configuration, node }: ReplicaReport): boolean {
  return configuration.voters.length === 1 && configuration.voters[0] === node;
}

function whyOld(report: ReplicaReport, roster: Roster | undefined): string | undefined {
  // It holds nothing, old or new.
  if (isBlankReplica(report)) return undefined;
  if (report.old !== undefined || isAlone(report)) return report.old;
  const placed = roster?.placements.get(report.group);
  if (placed === undefined || placed.includes(report.node)) return undefined;
  return `it was being moved to nodes ${placed.join(" ")}, which may have gone on without it`;
}

function aheadOf(report: ReplicaReport, heldIndex: number) {
  const { lastIndex, damage } = report;
  const isBlank = isBlankReplica(report);
  // A recovery appends one entry.
  const endIndex = isBlank || isAlone(report) ? lastIndex : lastIndex + 1;
  if (heldIndex <= endIndex || (damage !== undefined && !isBlank)) return {};
  const told = `its state goes up to ${heldIndex}, and its log ends at ${lastIndex}`;
  return { isAhead: true, damage: told } as const;
}

async function readRoster(place: RecoveryPlace, { clock }: SurveyComponents) {
  const nothing = async (): Promise<void> => undefined;
  const parts = {
    versions: releaseVersions,
    clock,
    logger: silentLogger,
    onEnded: () => undefined,
  };
  const machine = new RosterMachine(parts);
  machine.attach({ members: () => [], admit: nothing, forget: nothing });
  await replayReplica(place, rosterGroup, machine);
  return machine.roster;
}

/** Of a shard: when the first item of the entry was decided. */
function timeOf({ data }: CommandEntry): Date | undefined {
  const command = decodeShardCommand(data);
  if (command?.kind !== "batch" || command.payload.length < 8) return undefined;
  const { payload } = command;
  const timeUs = Buffer.from(payload.buffer, payload.byteOffset, 8).readBigUInt64BE();
  const date = new Date(Number(timeUs / 1000n));
  return Number.isNaN(date.getTime()) ? undefined : date;
}
