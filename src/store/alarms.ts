// What an operator has to know and to act on, as a list made from the state of groups, volume and
// shards. An alarm is there for as long as its cause.

import { describeSize } from "../base/index.ts";
import type { Overdue } from "./checkpointer.ts";
import type { Databases } from "./databases.ts";
import type { Failures } from "./errands.ts";
import type { Groups } from "./groups.ts";
import type { Hang } from "./hang-watch.ts";
import type { Alarm } from "./operator-api.ts";

export function alarmsOf(
  groups: Groups,
  databases: Databases,
  hang: Hang | undefined,
  overdue: Overdue | undefined,
  retention: Failures | undefined,
): Alarm[] {
  const hung = hang === undefined ? [] : [hangAlarm(hang)];
  const late = overdue === undefined ? [] : [overdueAlarm(overdue)];
  const looks = groups.keeper?.failing;
  return [
    ...hung,
    ...groupAlarms(groups),
    ...volumeAlarms(groups),
    ...late,
    ...(retention === undefined ? [] : [retentionAlarm(retention)]),
    ...(looks === undefined ? [] : [looksAlarm(looks)]),
    ...leftAlarms(databases),
    ...shardAlarms(databases),
  ];
}

function overdueAlarm({ shards, sinceMs }: Overdue): Alarm {
  return {
    name: "checkpoints_overdue",
    subject: shards.length === 1 ? `shard ${shards[0]}` : `${shards.length} shards`,
    severity: "warning",
    sinceMs,
    message: "no checkpoint comes about: nothing is lost, but the log grows, and a start with it",
    help: "Look at the volume; `store.checkpoint_failed` or `store.slab_reopen_failed` in the log says why.",
  };
}

function retentionAlarm({ sinceMs, reason }: Failures): Alarm {
  return {
    name: "retention_fails",
    subject: "generations",
    severity: "warning",
    sinceMs,
    message: `generations are not ended or dropped (${reason}): what is too old stays, and takes room`,
    help: "Look at the volume, its permissions and the limit of open files; it is tried again by itself.",
  };
}

function looksAlarm({ sinceMs, reason }: Failures): Alarm {
  return {
    name: "quota_looks_fail",
    subject: "quotas",
    severity: "warning",
    sinceMs,
    message: `room is not measured or freed (${reason}): a full group may stay full, and the volume may fill unseen`,
    help: "Look at the volume and its permissions; it is tried again by itself.",
  };
}

function leftAlarms(databases: Databases): Alarm[] {
  const times = databases.list.flatMap(({ shards }) =>
    shards.flatMap(({ log }) => log?.generations.troubles.leftSinceMs ?? []),
  );
  if (times.length === 0) return [];
  return [
    {
      name: "slabs_left",
      subject: "volume",
      severity: "warning",
      sinceMs: Math.min(...times),
      message:
        "folders of dropped or packed generations were not removed: they take room until a start",
      help: "`store.slab_close_incomplete` in the log says why. Mend that, and restart the node.",
    },
  ];
}

function hangAlarm({ what, path, sinceMs }: Hang): Alarm {
  return {
    name: "slab_hangs",
    subject: "volume",
    severity: "critical",
    sinceMs,
    message: `a call to ${what} ${path} does not end: clients of this node may wait or be refused`,
    help: "Look at the volume of the data directory. On a cluster, stop this node if it lasts.",
  };
}

function groupAlarms(groups: Groups): Alarm[] {
  return groups.list.flatMap((group): Alarm[] => {
    if (group.state === "open") return [];
    const isFull = group.state === "full";
    const used = `${describeSize(group.physicalBytes)} of ${describeSize(group.quotaBytes)}`;
    return [
      {
        name: isFull ? "quota_full" : "quota_near",
        subject: `group ${group.name}`,
        severity: isFull ? "critical" : "warning",
        sinceMs: group.changedAtMs,
        message: isFull
          ? `the quota is used up (${used}): new messages are refused`
          : `the quota is nearly used up (${used}): what nobody needs is being dropped`,
        help: "Let sessions read what waits for them, drop old generations, or raise the quota.",
      },
    ];
  });
}

function volumeAlarms(groups: Groups): Alarm[] {
  const space = groups.keeper?.space;
  const { lack } = groups.blockRoom;
  if (space === undefined || (space.state === "roomy" && lack === undefined)) return [];
  const effects = [
    ...(space.state === "roomy" ? [] : ["new messages are refused"]),
    ...(lack === undefined ? [] : [`checkpoints wait for ${describeSize(lack.neededBytes)}`]),
  ];
  return [
    {
      name: space.state === "critical" ? "volume_critical" : "volume_low",
      subject: "volume",
      severity: "critical",
      sinceMs: space.state === "roomy" ? (lack?.sinceMs ?? 0) : space.sinceMs,
      message: `${describeSize(space.freeBytes)} are free: ${effects.join(", and ")}`,
      help: "Free space on the volume of the data directory; writing resumes by itself.",
    },
  ];
}

const messagesLost = {
  message: "some of what was stored could not be read, and is lost",
  help: "Look into the quarantine folder, check the device, and run `flagstone verify`; readers are told.",
};

const rowsLost = {
  message: "rows may be lost or out of date: of sessions, retained messages, or what else it keeps",
  help: "Look into the quarantine folder and check the device. Clients are not told, and `flagstone verify` reads only messages.",
};

function shardAlarms(databases: Databases): Alarm[] {
  return databases.list.flatMap(({ record, shards }) =>
    shards.flatMap((open): Alarm[] => {
      const { shard, log } = open;
      const lostUs = Math.max(
        log?.generations.dropped.lastUs("damaged") ?? 0,
        log?.generations.troubles.blockLostUs ?? 0,
        ...shard.recoveries.map(({ toUs }) => toUs),
      );
      // Nobody misses any more what would have been dropped by now.
      const pastUs =
        "pastLossUs" in open ? open.pastLossUs : open.log.generations.dropped.lastUs("expired");
      if (lostUs === 0 || lostUs <= pastUs) return [];
      return [
        {
          name: "data_damaged",
          subject: `shard ${shard.number} of ${record.name}`,
          severity: "warning",
          sinceMs: Math.round(lostUs / 1_000),
          ...(log === undefined ? rowsLost : messagesLost),
        },
      ];
    }),
  );
}
