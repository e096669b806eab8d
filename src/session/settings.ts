// Settings and counters of the session room: plain data, every limit with its reason.

import { createCounters } from "../base/index.ts";

/** `hash_*`: by publisher or topic, as long as members stay the same and have room. */
export type SharedStrategy =
  "round_robin" | "least_inflight" | "sticky" | "hash_client" | "hash_topic";

export type SessionSettings = {
  /** Messages at QoS 1 and 2 under way to one client; the client's Receive Maximum lowers it. */
  readonly inflightMax: number;
  /** Bytes under way to one client; the last message may pass it. */
  readonly inflightBytesMax: number;
  /** Messages under way to all durable sessions, beyond a few of each: 400 bytes of heap apiece. */
  readonly inflightTotalMax: number;
  /** Filters of one client: each costs memory while the client is away. */
  readonly subscriptionsMax: number;
  /** Bytes of all filters of one client, deep levels counted dearer: one alone may have 64 KiB. */
  readonly subscriptionBytesMax: number;
  /** Durable sessions of one user, and of all anonymous clients together; beyond: refused. */
  readonly sessionsPerUserMax: number;
  /** A takeover waits so long for the last write of the old connection. */
  readonly takeoverWaitMs: number;
  /** Messages that wait for an absent client: the newest are kept at its return. */
  readonly backlogMax: number;
  /** The broker stores QoS 0 too: what comes unstored at QoS 0 may have stored ones before it. */
  readonly storeQos0: boolean;
  /** Shared groups kept for durable sessions; beyond: a filter that would make one is refused. */
  readonly sharedGroupsMax: number;
  /** Which member of a shared group gets a message. */
  readonly sharedStrategy: SharedStrategy;
  /** How long after a start absent clients' wills and expiries that fell due do not count. */
  readonly restartGraceMs: number;
  /** A changed session is written this long after its change when little else is. */
  readonly checkpointDelayMs: number;
  /** ... and at most this long after it, under load. */
  readonly checkpointDelayMsMax: number;
  /** Records a second written by checkpoints of one state shard before they begin to spread out. */
  readonly checkpointKeysPerS: number;
  /** First and longest wait before a failed write is tried again. */
  readonly retryDelayMs: number;
  readonly retryDelayMsMax: number;
  /** How far ahead of the tail "may have been sent" lies: one renewal serves that long. */
  readonly sentAheadMs: number;
  /** The same for sessions at a node by itself, where the next owner knows when the last one ended. */
  readonly sentAheadAloneMs: number;
  /** On a cluster: so long a retained put waits for room on the way to its leader. */
  readonly putWaitMs: number;
  /** Large stored messages that wait in windows; beyond, the oldest are read again. */
  readonly recentBodyBytesMax: number;
  /** Larger retained messages are not copied into in-flight records. */
  readonly retainedCopyBytesMax: number;
  /** Of such copies, by all sessions together; beyond, retained messages wait. */
  readonly retainedCopyBytesPerS: number;
  /** Retained messages read at a time for one session. */
  readonly retainedPageMax: number;
  /** Pages of retained messages kept for others who ask for the same. */
  readonly retainedCacheBytesMax: number;
  /** Those that wait for sessions without room; beyond, the oldest are read again. */
  readonly retainedHeldBytesMax: number;
  /** Topics that a job remembers as retained anew and sent live; twice that for all of a session. */
  readonly liveTopicsMax: number;
  /** Messages waiting for a window slot of an expiry-0 session; at the brim it ends with 0x97. */
  readonly memoryQueueMax: number;
  readonly memoryQueueBytesMax: number;
  /** Memory of all such queues together, those of shared groups included. */
  readonly memoryQueueTotalBytesMax: number;
  /** Sessions ended by timers at the same time. */
  readonly timerJobsMax: number;
};

export const sessionSettingsDefault: SessionSettings = {
  inflightMax: 1000,
  inflightBytesMax: 1024 * 1024,
  inflightTotalMax: 500_000,
  subscriptionsMax: 1000,
  // A kilobyte for each of them; filters in use have some dozens.
  subscriptionBytesMax: 1024 * 1024,
  // As many as connections: one user for a whole fleet is usual.
  sessionsPerUserMax: 100_000,
  takeoverWaitMs: 2000,
  backlogMax: Number.POSITIVE_INFINITY,
  storeQos0: false,
  // Each keeps 5 to 6 KB of heap with nobody connected, and is read by every start.
  sharedGroupsMax: 50_000,
  sharedStrategy: "round_robin",
  restartGraceMs: 30_000,
  checkpointDelayMs: 50,
  checkpointDelayMsMax: 1000,
  checkpointKeysPerS: 4000,
  retryDelayMs: 100,
  retryDelayMsMax: 5000,
  sentAheadMs: 2000,
  sentAheadAloneMs: 86_400_000,
  putWaitMs: 15_000,
  recentBodyBytesMax: 64 * 1024 * 1024,
  retainedCopyBytesMax: 64 * 1024,
  // The disk gets some seven times that, by log, tables and their compaction.
  retainedCopyBytesPerS: 8 * 1024 * 1024,
  retainedPageMax: 100,
  retainedCacheBytesMax: 16 * 1024 * 1024,
  retainedHeldBytesMax: 64 * 1024 * 1024,
  liveTopicsMax: 10_000,
  memoryQueueMax: 100_000,
  memoryQueueBytesMax: 16 * 1024 * 1024,
  memoryQueueTotalBytesMax: 256 * 1024 * 1024,
  timerJobsMax: 16,
};

export function createSessionCounters() {
  return createCounters({
    sessionsCreated: "durable sessions created",
    sessionsResumed: "durable sessions resumed",
    sessionsTakenOver: "connections ended because their client id connected again",
    takeoversUnanswered: "takeovers that went on without the last write of the old connection",
    claimsUnknown: "claims of sessions whose fate was not known and was looked up",
    claimsLost: "connects that another node was faster with, and began anew",
    ordersGivenUp: "changes of sessions by an operator that failed as the client kept connecting",
    peersUnanswered: "nodes that did not say in time which client ids they use",
    sessionsExpired: "durable sessions removed because their expiry passed",
    sessionsRemoved: "durable sessions removed, for whatever reason",
    backlogPassesWaited: "clients whose pass for backlogMax waited for those of others",
    largeSessionsWaited: "connects and ends of sessions with many filters that waited for others",
    usersRefused: "connections refused because the client id belongs to another user",
    sessionsOfUserFull: "durable sessions not made because their user has too many",
    delivered: "messages handed to connections",
    resent: "messages sent again after a reconnect",
    inflightTotalFull: "times that a window was kept smaller because all together hold much",
    inflightCuts: "connections ended because they held much of inflightTotalMax",
    expiredDropped: "messages dropped because their expiry had passed",
    tooLargeDropped:
      "messages above the Maximum Packet Size of a client, or of all in a shared group who may get them",
    deniedDropped:
      "messages that a rule or a hook kept from a client, or from a whole shared group",
    qos0Dropped:
      "QoS 0 messages dropped at a full connection, or while they waited for stored ones",
    bodiesDropped: "large bodies that waited to be sent, and were let go until their turn",
    bodyGone: "in-flight messages whose body had been removed when it was read again",
    missed: "messages that retention or damage removed before a session got them",
    backlogDropped: "messages dropped by backlogMax when their client came back",
    groupsFull: "subscriptions refused because they would make a group beyond sharedGroupsMax",
    groupsClaimed: "times that this node of a cluster began to deal for a shared group",
    groupLooks: "times that this node of a cluster looked whether a shared group needs something",
    groupMessagesDealt: "messages of shared groups given to a member",
    groupMessagesReturned: "messages of shared groups taken back from members that left",
    groupBodiesDropped: "bodies of messages to be dealt again that were let go before their turn",
    groupCopiesDropped: "unacked messages of shared groups in memory of which no copy is kept",
    groupMessagesDropped:
      "messages of shared groups that nobody was left to take, or that no memory was left for",
    groupTurnsMissed: "times that a slow member kept room for a shared group, and nothing came",
    memoryQueuesBegun: "times that messages began to wait in memory for a session or group",
    memoryQueueTaken: "messages that waited in memory for a session or group, and had their turn",
    memoryQueueFull: "expiry-0 sessions ended because their queue was full",
    subscriptionsRefused:
      "subscriptions refused by subscriptionsMax, subscriptionBytesMax or quota",
    liveTopicsFull:
      "topics retained anew that were not remembered as sent live during a retained job",
    retainedExpired: "retained messages deleted because their expiry had passed",
    retainedCopiesSpared:
      "records of retained messages in flight written without a copy: little room",
    retainedCopiesWaited: "times that a retained message waited for retainedCopyRate",
    retainedTurnsWaited:
      "times that a retained message waited for a later turn, behind many others",
    retainedPutsHeld: "retained messages that waited for room on the way to their leader",
    retainedWaitsOver: "times that new retained messages waited 3 s for older ones, and no longer",
    retainedPagesDropped: "pages of retained messages let go while their sessions had no room",
    retainedPagesCut: "pages of retained messages that ended because much was read in vain",
    retainedReadsHeld:
      "reads of retained messages, or copies, that waited for others of their state shard",
    retainedLevelsFull: "levels of retained topics with more words than a shard keeps for searches",
    retainedShardsSkipped: "state shards whose retained messages a job passed over for damage",
    retainedFiltersFull: "times that a shard's kept pages were given up for too many filters",
    retainedShapesFull: "look-ups of filters whose pages any change of their branch gives up",
    checkpointWrites: "writes made for session state",
    checkpointKeys: "keys written by checkpoints of sessions",
    writesFailed: "writes of session state that failed and are tried again",
    recordsCorrupt: "stored records that could not be read and were passed over or discarded",
    sessionsFenced: "sessions ended because another owner had claimed them",
    willsPublished: "wills published",
    willsUnkept: "sessions in memory that were let in before their will was stored",
    willsFailed: "wills that could not be published and are tried again",
    willWritersLeft: "writers of published wills that could not be closed",
    willsDropped: "wills refused for good, or in memory only and given up",
  });
}

export type SessionCounters = ReturnType<typeof createSessionCounters>;
