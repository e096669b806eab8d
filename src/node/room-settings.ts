// The configuration of a node as the settings of its rooms: names and units change hands here, and
// what no key reaches keeps the default of its room. Pure.

import type { AdminSettings } from "../admin/index.ts";
import { type DiskSpace, joinPath } from "../base/index.ts";
import { type BrokerSettings, brokerSettingsDefault } from "../broker/index.ts";
import { defaultLogSettings, type LogSettings, segmentBytesOf } from "../log/index.ts";
import { type Qos, reason, serverConnectionSettingsDefault } from "../mqtt/index.ts";
import { type SessionSettings, sessionSettingsDefault } from "../session/index.ts";
import {
  type DatabaseSpec,
  type GroupSettings,
  type StoreSettings,
  storeSettingsDefault,
} from "../store/index.ts";
import { parseTopicFilter } from "../topic/index.ts";
import { packetBytesHighest } from "./config/keys/mqtt.ts";
import type { Settings } from "./config/keys.ts";
import { rootThresholdsOf } from "./config/root-thresholds.ts";

/** Folders of a data directory (docs/formats/data-dir.md). */
export type DataPaths = { readonly log: string; readonly db: string; readonly quarantine: string };

export function dataPaths(dataDir: string): DataPaths {
  return {
    log: joinPath(dataDir, "log"),
    db: joinPath(dataDir, "db"),
    quarantine: joinPath(dataDir, "quarantine"),
  };
}

/**
 * Beside the largest packet a log record holds its topic once more, and what the same turn put into
 * the same entry before it (at most 256 KiB).
 */
const recordSpareBytes = 1024 * 1024;

/** A quarter of the least that `log.keep` takes. */
const keptSegmentStepBytes = 256 * 1024;

/** Of a member. The log goes by whole segments: in one or two, nothing of it could be kept. */
export function memberLogSettings(
  settings: Settings,
  space: DiskSpace,
  keepBytes: number,
): LogSettings {
  const log = logSettings(settings, space);
  const share = Math.floor(keepBytes / 4 / keptSegmentStepBytes) * keptSegmentStepBytes;
  return { ...log, segmentBytes: Math.min(log.segmentBytes, share) };
}

/** What the log has to fit into: it counts against quotas too. */
export function roomBytesOf(groups: Settings["groups"], { totalBytes }: DiskSpace): number {
  return Math.min(
    totalBytes,
    ...Object.values(groups).map(({ quotaBytes }) => quotaBytes || totalBytes),
  );
}

export function logSettings({ log, groups }: Settings, space: DiskSpace): LogSettings {
  // Not `mqtt.maxPacketSize`: what an earlier start or another member has let in is written too.
  const recordBytesMax = packetBytesHighest + recordSpareBytes;
  return {
    ...defaultLogSettings,
    segmentBytes: segmentBytesOf(log.segmentBytes, roomBytesOf(groups, space)),
    flushBytesMax: log.flushBytesMax,
    flushRecordsMax: log.maxItems,
    flushIntervalMs: log.flushIntervalMs,
    idleFlushIntervalMs: log.idleFlushIntervalMs,
    gather: log.gather,
    direct: log.direct,
    onDamage: log.onDamage,
    spareSegmentsMax: log.spareSegmentsMax,
    recordBytesMax,
    // Publishes stop at the store's brim; the rest is left to the progress of sessions.
    // Any record fits in there: the queue of a busy member is never empty.
    pendingBytesMax: log.pendingBytesMax + Math.max(log.pendingBytesMax, recordBytesMax),
  };
}

export function storeSettings(settings: Settings, paths: DataPaths): StoreSettings {
  const { databases, groups, log, store } = settings;
  const { messages, state, ...others } = databases;
  if (messages?.shards === undefined || state?.shards === undefined) {
    throw new Error("built-in databases are kept");
  }
  const { layoutOptions, retention } = messages;
  const { lts } = storeSettingsDefault;
  return {
    ...storeSettingsDefault,
    dir: paths.db,
    quarantineDir: paths.quarantine,
    shards: messages.shards,
    topics: messages.topics,
    stateShards: state.shards,
    databases: Object.entries(others).map(([name, each]) => databaseSpec(name, each)),
    checkpoint: { bytesMax: store.checkpointBytes, ageMsMax: store.checkpointAgeMs },
    groups: Object.entries(groups).map(([name, group]): GroupSettings => {
      const { databases: members, quotaBytes, onFull, fsync, workSlots } = group;
      const joined = Object.keys(databases).filter((each) => databases[each]?.group === name);
      const writeBufferBytesMax = group.writeBufferBytes;
      return {
        name,
        databases: [...new Set([...members, ...joined])],
        quotaBytes,
        onFull,
        fsync,
        flushIntervalMs: group.flushIntervalMs,
        idleFlushIntervalMs: group.idleFlushIntervalMs,
        maxItems: group.maxItems,
        writeBufferBytesMax,
        workSlots,
      };
    }),
    pendingBytesMax: log.pendingBytesMax,
    blockCacheBytesMax: store.blockCacheBytes,
    readAheadBytesMax: store.readAheadBytes,
    openSlabsMax: store.openSlabs,
    retention: { ageMs: retention.ageMs, bytes: retention.sizeBytes },
    lts: {
      ...lts,
      thresholds: [layoutOptions.rootThreshold, layoutOptions.threshold],
      ...(layoutOptions.rootThresholds.length > 0 && {
        rootThresholds: new Map(Object.entries(rootThresholdsOf(layoutOptions.rootThresholds))),
      }),
      dollarThresholds: [layoutOptions.rootThreshold, layoutOptions.threshold],
      patterns: layoutOptions.patterns.map((pattern) => parseTopicFilter(pattern)),
      bytesMax: layoutOptions.trieBytesMax,
      streamsMax: layoutOptions.streamsMax,
      cacheTopicsMax: store.topicCacheMax,
    },
  };
}

function databaseSpec(name: string, database: Settings["databases"][string]): DatabaseSpec {
  const { layout, shards, topics, retention, layoutOptions } = database;
  const { rootThreshold, threshold, patterns, streamsMax, trieBytesMax } = layoutOptions;
  const rootThresholds = rootThresholdsOf(layoutOptions.rootThresholds);
  return {
    name,
    ...(layout !== undefined && { layout }),
    ...(shards !== undefined && { shards }),
    topics,
    retention: { ageMs: retention.ageMs, bytes: retention.sizeBytes },
    layoutOptions: {
      patterns,
      streamsMax,
      trieBytesMax,
      thresholds: [rootThreshold, threshold],
      ...(Object.keys(rootThresholds).length > 0 && { rootThresholds }),
    },
  };
}

export function sessionSettings({ mqtt, sessions, cluster }: Settings): SessionSettings {
  return {
    ...sessionSettingsDefault,
    // What may have been sent at QoS 0 is dropped after a crash: as little as can be.
    ...(mqtt.storeQos0 && { sentAheadAloneMs: sessionSettingsDefault.sentAheadMs }),
    storeQos0: mqtt.storeQos0,
    sessionsPerUserMax: sessions.perUserMax,
    takeoverWaitMs: sessions.takeoverWaitMs,
    putWaitMs: publishWaitMsOf({ mqtt, cluster }),
    backlogMax: sessions.backlogMax,
    sharedGroupsMax: sessions.sharedGroupsMax,
    sharedStrategy: sessions.sharedStrategy,
    inflightMax: mqtt.inflightMax,
    inflightBytesMax: mqtt.inflightBytesMax,
    retainedCopyBytesMax: mqtt.retainedCopyBytesMax,
    retainedCopyBytesPerS: mqtt.retainedCopyRateBytes,
    inflightTotalMax: mqtt.inflightTotalMax,
    subscriptionsMax: mqtt.subscriptionsMax,
    subscriptionBytesMax: mqtt.subscriptionBytesMax,
    restartGraceMs: mqtt.restartGraceMs,
    memoryQueueMax: mqtt.memoryQueueMax,
    memoryQueueBytesMax: mqtt.memoryQueueBytesMax,
    memoryQueueTotalBytesMax: mqtt.memoryQueueTotalBytesMax,
  };
}

export function adminSettings({ admin, mqtt }: Settings): AdminSettings {
  return {
    host: admin.host,
    port: admin.port,
    hosts: admin.hosts.map((name) => name.toLowerCase()),
    openMetrics: admin.openMetrics,
    bodyBytesMax: admin.bodyBytesMax,
    requestsMax: admin.requestsMax,
    auditBytesMax: admin.auditBytesMax,
    publishLimits: mqtt,
  };
}

const denySubscribeCodes = {
  not_authorized: reason.notAuthorized,
  unspecified: reason.unspecifiedError,
};

/** An election: with less, each change of leaders would end in refusals. */
const majorityWaitMsMin = 4_000;

export function publishWaitMsOf({ mqtt, cluster }: Pick<Settings, "mqtt" | "cluster">): number {
  return Math.max(mqtt.publishWaitMs, cluster.name === "" ? 0 : majorityWaitMsMin);
}

export function brokerSettings({ mqtt, protection, devices, cluster }: Settings): BrokerSettings {
  return {
    ...brokerSettingsDefault,
    ...(cluster.name === "" ? {} : drainSettings(cluster)),
    mqtt: {
      ...serverConnectionSettingsDefault,
      maxPacketSize: mqtt.maxPacketSizeBytes,
      preAuthPacketBytesMax: mqtt.preAuthBytes,
      // One more packet of that size may come behind CONNECT.
      heldBytesMax: 2 * mqtt.preAuthBytes,
      connectTimeoutMs: mqtt.preAuthTimeMs,
      receiveMaximum: mqtt.receiveMaximum,
      topicAliasMaximum: mqtt.topicAliasMaximum,
      aliasedTopicBytesMax: mqtt.aliasedTopicBytesMax,
      topicAliasMaximumOut: mqtt.topicAliasMaximum,
      keepAliveMaxS: keepAliveSeconds(mqtt.keepAliveMsMax),
      userPropertiesMax: mqtt.userPropertiesMax,
      topicLevelsMax: mqtt.topicLevelsMax,
      filtersMax: mqtt.filtersMax,
      refuseControlCharacters: mqtt.refuseControlCharacters,
      maximumQos: mqtt.maximumQos as Qos,
      retainAvailable: mqtt.retainAvailable,
      responseInformation: mqtt.responseInformation,
    },
    serverReference: mqtt.serverReference,
    denySubscribeCode: denySubscribeCodes[mqtt.denySubscribeCode],
    sessionExpiryMaxS: Math.floor(mqtt.sessionExpiryMsMax / 1000),
    publishWaitMs: publishWaitMsOf({ mqtt, cluster }),
    hookTimeoutMs: mqtt.hookTimeoutMs,
    subscribeWaitMs: mqtt.subscribeWaitMs,
    connectWaitMs: mqtt.connectWaitMs,
    storeQos0: mqtt.storeQos0,
    outboundBufferBytesMax: mqtt.outboundBufferBytesMax,
    publishBytesMax: mqtt.publishBytesMax,
    inboundTotalBytesMax: mqtt.inboundTotalBytesMax,
    outboundTotalBytesMax: mqtt.outboundTotalBytesMax,
    publishesMax: mqtt.publishesMax,
    connectionsMax: mqtt.connectionsMax,
    preAuthSocketsPerAddress: mqtt.preAuthSocketsPerAddress,
    clientIdBytesMax: mqtt.clientIdBytesMax,
    filterBytesMax: mqtt.filterBytesMax,
    connectionsPerAddressMax: protection.connectionsPerAddress,
    connectsPerS: protection.connectRate,
    connectsPerSPerAddress: protection.connectRatePerAddress,
    messagesPerS: protection.messageRate,
    bytesPerS: protection.byteRateBytes,
    messagesPerSPerAddress: protection.messageRatePerAddress,
    bytesPerSPerAddress: protection.byteRatePerAddressBytes,
    overload: { lagMsMax: protection.overloadLagMs, memoryBytesMax: protection.memoryBytesMax },
    throttle: {
      ...brokerSettingsDefault.throttle,
      failedPerNameMax: protection.failedLogins,
      failedPerAddressMax: protection.failedLoginsPerAddress,
    },
    flapping: {
      ...brokerSettingsDefault.flapping,
      takeoversMax: protection.flappingTakeovers,
      unhurriedMax: protection.flappingSlowdown,
    },
    devices: Object.values(devices).map(({ clientIds, packetBytesMax, messageRate }) => ({
      clientIds,
      packetBytesMax,
      messagesPerS: messageRate,
    })),
    sysIntervalMs: protection.sysIntervalMs,
  };
}

const drainPaceMs = 100;

/** Clients of a member go to the others, which take so many at a time. */
function drainSettings({ moveRate, drainTimeMs }: Settings["cluster"]) {
  return {
    closeBatchMax: Math.ceil((moveRate * drainPaceMs) / 1_000),
    closePaceMs: drainPaceMs,
    closeMsMax: drainTimeMs,
  };
}

/** The broker's "any" is 0. */
function keepAliveSeconds(keepAliveMsMax: number): number {
  return Number.isFinite(keepAliveMsMax) ? Math.floor(keepAliveMsMax / 1000) : 0;
}
