// The named checks of `/readyz`: each a state and a sentence. `failed` means that the node should get
// no new clients; `warning` that somebody should look.

import type { Check } from "../../admin/index.ts";
import { type Clock, type DiskSpace, describeSize } from "../../base/index.ts";
import type { Alarm } from "../../store/index.ts";
import type { Viewed } from "./view.ts";

const mib = 2 ** 20;
/** Free room at which to look, when also little of the volume is left. */
const freeBytesLow = 2 * 1024 * mib;
const freeShareLow = 0.1;
const alarmsShownMax = 5;

export async function nodeChecks(view: Viewed): Promise<Check[]> {
  const { ready } = view;
  if (ready === undefined) {
    return [{ name: "start", state: "failed", message: `not yet: ${view.progress()}` }];
  }
  const { log, store, listeners, broker, member } = ready;
  return [
    ...(member === undefined ? [] : [clusterCheck(member, ready.rulesAlarms?.()[0])]),
    ...(member !== undefined && broker === undefined ? [] : [listenerCheck(listeners, broker)]),
    diskCheck(await view.volume.read()),
    logCheck(log),
    storeCheck(store.refusal),
    clockCheck(view.clock),
    alarmCheck(view),
  ];
}

type Ready = NonNullable<Viewed["ready"]>;

function listenerCheck(listeners: Ready["listeners"], broker: Ready["broker"]): Check {
  if (broker?.isDoorShut === true) {
    const why = broker.isLeaving
      ? "this one is leaving the cluster"
      : "`flagstone clients admit` ends that";
    const message = `clients are sent to other nodes: ${why}`;
    return { name: "listeners", state: "failed", message };
  }
  return {
    name: "listeners",
    state: listeners.length > 0 ? "ok" : "warning",
    message: listeners.map(({ name, port }) => `${name} on port ${port}`).join(", ") || "none",
  };
}

function clusterCheck(member: NonNullable<Ready["member"]>, unconfirmed?: Alarm): Check {
  const groups = member.leaderless();
  if (groups.length > 0) {
    const message = `${member.label}: no leader of groups ${groups.join(", ")}, nothing is acked there`;
    return { name: "cluster", state: "failed", message };
  }
  const outOfDate = member.outOfDate().join(", ");
  if (outOfDate !== "") {
    const message = `${member.label}: no current copy of groups ${outOfDate}; see \`flagstone tasks\``;
    return { name: "cluster", state: "failed", message };
  }
  if (unconfirmed !== undefined) {
    return { name: "cluster", state: "failed", message: `${member.label}: ${unconfirmed.message}` };
  }
  const lacking = member.underReplicated().join(", ");
  if (lacking === "") return { name: "cluster", state: "ok", message: member.label };
  const message = `${member.label}: fewer replicas than the replicationFactor of ${lacking}; see \`flagstone cluster replicas\``;
  return { name: "cluster", state: "warning", message };
}

export function diskCheck(space: DiskSpace | undefined): Check {
  if (space === undefined) {
    return { name: "disk", state: "failed", message: "the volume does not answer" };
  }
  const { freeBytes, totalBytes, type } = space;
  const isLow = freeBytes < freeBytesLow && freeBytes < totalBytes * freeShareLow;
  const free = `${describeSize(freeBytes)} free of ${describeSize(totalBytes)}`;
  if (type === "tmpfs" || type === "ramfs") {
    return { name: "disk", state: "warning", message: `${free}, in memory: lost at a reboot` };
  }
  return { name: "disk", state: isLow ? "warning" : "ok", message: free };
}

type Log = NonNullable<Viewed["ready"]>["log"];

function logCheck(log: Log): Check {
  const name = "log";
  if (log.failure !== undefined) return { name, state: "failed", message: log.failure.message };
  if (log.full) {
    return { name, state: "warning", message: "no room on the volume: publishes wait, then fail" };
  }
  if (log.damage.length > 0) {
    const message = `${log.damage.length} damaged places were set aside at the start`;
    return { name, state: "warning", message };
  }
  return { name, state: "ok", message: `${describeSize(log.sizeBytes)}, writes are synced` };
}

function storeCheck(refusal: Error | undefined): Check {
  return refusal === undefined
    ? { name: "store", state: "ok", message: "takes messages" }
    : { name: "store", state: "warning", message: refusal.message };
}

/** 2024: a clock before it was never set. */
const wallUsMin = 1_704_067_200_000_000;

export function clockCheck(clock: Clock): Check {
  const wallUs = clock.wallUs();
  return wallUs < wallUsMin
    ? { name: "clock", state: "warning", message: "the wall clock is years behind: set it (NTP)" }
    : { name: "clock", state: "ok", message: new Date(wallUs / 1000).toISOString() };
}

function alarmCheck(view: Viewed): Check {
  const alarms = view.alarms();
  if (alarms.length === 0) return { name: "alarms", state: "ok", message: "none" };
  const shown = alarms.slice(0, alarmsShownMax).map((alarm) => `${alarm.name} (${alarm.subject})`);
  const rest = alarms.length > shown.length ? `, ${alarms.length - shown.length} more` : "";
  return { name: "alarms", state: "warning", message: `${shown.join(", ")}${rest}` };
}
