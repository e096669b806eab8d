// What the broker's own topics hold. Names and units under `$SYS` are those of mosquitto(8); what has
// no figure here that costs nothing (retained messages, stored bytes) is left out.

import type { BrokerCounters } from "./counters.ts";

export type SysFacts = {
  readonly version: string;
  readonly uptimeS: number;
  readonly counters: BrokerCounters;
  readonly connected: number;
  /** Sessions on disk, connected or not. */
  readonly durableSessions: number;
  readonly durableConnected: number;
  /** Most clients, connected or away, at any look so far. */
  readonly clientsMax: number;
  /** For want of room. What finds a connection full and waits is not among them. */
  readonly deliveriesDropped: number;
  /** Of all sessions, connected or away. */
  readonly subscriptions: number;
  readonly memoryBytes: number;
};

/** Counters that the averages are made of. */
export function loadTopics(facts: SysFacts): ReadonlyMap<string, number> {
  const { counters } = facts;
  const received = publishesReceived(counters);
  const sent = deliveries(counters);
  return new Map([
    ["publish/received", received],
    ["publish/sent", sent],
    ["publish/dropped", dropped(facts)],
    ["bytes/received", counters.bytesReceived],
    ["bytes/sent", counters.bytesSent],
    ["sockets", counters.connectionsAccepted],
    ["connections", counters.clientsConnected],
  ]);
}

export function* sysValues(facts: SysFacts): Iterable<readonly [topic: string, value: string]> {
  const { counters, connected, durableSessions, durableConnected } = facts;
  const away = Math.max(0, durableSessions - durableConnected);
  const values: Readonly<Record<string, number | string>> = {
    version: `flagstone ${facts.version}`,
    uptime: `${Math.floor(facts.uptimeS)} seconds`,
    "clients/total": connected + away,
    "clients/connected": connected,
    "clients/active": connected,
    "clients/disconnected": away,
    "clients/inactive": away,
    "clients/maximum": facts.clientsMax,
    "publish/messages/received": publishesReceived(counters),
    "publish/messages/sent": deliveries(counters),
    "publish/messages/dropped": dropped(facts),
    "messages/received": publishesReceived(counters),
    "messages/sent": deliveries(counters),
    "messages/stored": counters.publishesStored,
    "bytes/received": counters.bytesReceived,
    "bytes/sent": counters.bytesSent,
    "subscriptions/count": facts.subscriptions,
    "heap/current": facts.memoryBytes,
  };
  for (const [name, value] of Object.entries(values)) yield [`$SYS/broker/${name}`, String(value)];
  for (const [name, value] of Object.entries(counters)) {
    yield [`$flagstone/counters/broker/${name}`, String(value)];
  }
}

function publishesReceived(counters: BrokerCounters): number {
  return counters.publishesQos0 + counters.publishesQos1 + counters.publishesQos2;
}

function deliveries(counters: BrokerCounters): number {
  return counters.deliveriesQos0 + counters.deliveriesQos1 + counters.deliveriesQos2;
}

function dropped({ counters, deliveriesDropped }: SysFacts): number {
  return deliveriesDropped + counters.qos0Shed + counters.publishesDenied;
}
