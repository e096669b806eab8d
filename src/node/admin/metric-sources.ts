// Every number of a node that `/metrics` shows. Counters come from the rooms as they are; what is not
// counted but looked up (depths, sizes, times) is a gauge here.

import type { MetricSource } from "../../admin/index.ts";
import { turnCounters } from "../../base/index.ts";
import { readMemory } from "../proc.ts";
import { version } from "../version.ts";
import type { ReadyParts, Viewed } from "./view.ts";

type Read = Extract<MetricSource, { read: unknown }>["read"];

const gauge = (name: string, help: string, read: Read): MetricSource => ({
  kind: "gauge",
  name,
  help,
  read,
});

const states = ["starting", "ready", "draining", "failed"] as const;
const severities = ["warning", "critical"] as const;

export function metricSources(view: Viewed): MetricSource[] {
  const { ready } = view;
  return [...processSources(view), ...(ready === undefined ? [] : readySources(view, ready))];
}

function processSources(view: Viewed): MetricSource[] {
  return [
    gauge("build_info", "1, with the version as a label", () => [
      { labels: { version, node: process.versions.node }, value: 1 },
    ]),
    gauge("node_state", "1 for the state the node is in", () =>
      states.map((state) => ({ labels: { state }, value: view.state() === state ? 1 : 0 })),
    ),
    gauge(
      "process_resident_memory_bytes",
      "resident memory of the process",
      () => readMemory().rss,
    ),
    gauge("process_heap_used_bytes", "JavaScript heap in use", () => readMemory().heapUsed),
    gauge("process_external_memory_bytes", "memory of buffers", () => readMemory().external),
    gauge("process_uptime_seconds", "time since the process began", () => process.uptime()),
    {
      kind: "counter",
      name: "process_cpu_seconds_total",
      help: "processor time used, by kind",
      read: () =>
        Object.entries(process.cpuUsage()).map(([kind, us]) => ({
          labels: { kind },
          value: us / 1e6,
        })),
    },
    {
      kind: "histogram",
      name: "event_loop_delay_seconds",
      help: "by how much a timer of 20 ms came late",
      histogram: view.loopDelay,
    },
    { kind: "counters", room: "event_loop", counters: turnCounters },
  ];
}

function readySources(view: Viewed, ready: ReadyParts): MetricSource[] {
  const { broker, log, store, syncTimes } = ready;
  return [
    ...(broker === undefined ? [] : brokerSources(broker)),
    ...optionalCounters("cluster", ready.member?.counters),
    ...optionalCounters("cluster_link", ready.member?.linkCounters),
    ...optionalCounters("cluster_raft", ready.member?.host.counters),
    { kind: "counters", room: "log", counters: log.counters },
    { kind: "counters", room: "store", counters: store.counters },
    ...Object.values(store.partCounters).flatMap((counters) => optionalCounters("store", counters)),
    {
      kind: "histogram",
      name: "log_sync_duration_seconds",
      help: "how long write and fdatasync of the log took, with two waits for the event loop",
      histogram: syncTimes,
    },
    gauge("log_pending_bytes", "bytes queued and not synced yet", () => log.pendingBytes),
    gauge("log_size_bytes", "bytes of all log files", () => log.sizeBytes),
    gauge("log_full", "1 while the log has no room to go on", () => (log.full ? 1 : 0)),
    gauge("log_gaps", "spans of records that were lost", () => log.gaps.length),
    gauge("store_refusing", "1 while new messages are refused", () =>
      store.refusal === undefined ? 0 : 1,
    ),
    gauge("store_readers", "readers of shards, by pool", () => {
      const { tail, behind } = store.pools();
      return [
        { labels: { pool: "realtime" }, value: tail },
        { labels: { pool: "catch_up" }, value: behind },
      ];
    }),
    gauge("store_readers_stuck", "readers without room for what waits, for a minute", () => {
      return store.pools().stuck;
    }),
    gauge("store_reader_lag_seconds", "how far the last reader is behind, in commit time", () => {
      return store.pools().lagUsMax / 1e6;
    }),
    gauge(
      "store_block_sharing_ratio",
      "part of block reads that another reader had paid for",
      () => store.blockCache.sharingRatio,
    ),
    gauge("alarms", "alarms now, by severity", () =>
      severities.map((severity) => ({
        labels: { severity },
        value: view.alarms().filter((alarm) => alarm.severity === severity).length,
      })),
    ),
    gauge("certificate_expiry_timestamp_seconds", "when a listener's certificate ends", () =>
      ready.certificates().map(({ listener, expiresMs }) => ({
        labels: { listener },
        value: expiresMs / 1000,
      })),
    ),
    gauge("tasks_active", "tasks running or paused", () => view.activeTasks),
    ...groupSources(view),
  ];
}

function brokerSources(broker: NonNullable<ReadyParts["broker"]>): MetricSource[] {
  return [
    { kind: "counters", room: "broker", counters: broker.counters },
    ...optionalCounters("session", (broker.sessions as { counters?: unknown }).counters),
    gauge("clients_connected", "connections now", () => broker.counts().connections),
    gauge("sessions_durable", "durable sessions", () => broker.sessions.counts().durable),
    gauge(
      "session_memory_queues_bytes",
      "what waits in memory for sessions and groups, as mqtt.memoryQueueTotalBytesMax counts it",
      () => broker.sessions.totals.memoryQueues.sizeBytes,
    ),
    gauge(
      "session_unacked_copies_bytes",
      "what shared groups in memory keep of unacked messages, up to mqtt.memoryQueueTotalBytesMax",
      () => broker.sessions.totals.unackedCopies.sizeBytes,
    ),
    gauge(
      "session_inflight_messages",
      "what clients have not acknowledged, as mqtt.inflightTotalMax counts it",
      () => broker.sessions.totals.inFlightTotal.count,
    ),
    gauge(
      "broker_outbound_bytes",
      "what waits for the network, as mqtt.outboundTotalBytesMax counts it",
      () => broker.outboundBytes,
    ),
    gauge("live_filters", "filters served by direct fan-out", () => broker.counts().liveFilters),
  ];
}

function optionalCounters(room: string, counters: unknown): MetricSource[] {
  if (typeof counters !== "object" || counters === null) return [];
  return [{ kind: "counters", room, counters: counters as Record<string, number> }];
}

/** Groups are named in the configuration: as many labels as that has. */
function groupSources(view: Viewed): MetricSource[] {
  const groups = () => {
    try {
      return view.running()?.operator.groups() ?? [];
    } catch {
      // A store without groups has nothing to show here.
      return [];
    }
  };
  const each = (read: (group: ReturnType<typeof groups>[number]) => number) => () =>
    groups().map((group) => ({ labels: { group: group.name }, value: read(group) }));
  return [
    gauge(
      "group_quota_bytes",
      "quota of a group",
      each((group) => finite(group.quotaBytes)),
    ),
    gauge(
      "group_physical_bytes",
      "bytes of a group on disk",
      each((group) => group.physicalBytes),
    ),
    gauge(
      "group_write_buffer_bytes",
      "memory of a group not written to slabs yet",
      each((group) => group.writeBufferBytes),
    ),
  ];
}

function finite(value: number): number {
  return Number.isFinite(value) ? value : 0;
}
