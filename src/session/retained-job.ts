// One job of retained-jobs.ts: how far the retained messages of a filter have come.

import type { Positions } from "../store/index.ts";
import { hasWildcard } from "../topic/index.ts";
import type { Subscription } from "./api.ts";
import { type JobRecord, neverUs } from "./core/records.ts";
import { ownPageBytesMax } from "./held-pages.ts";
import type { RetainedEntry, RetainedPage } from "./retained.ts";

/** Retained messages held in memory for one session, about; one is read whatever its size. */
const usualPageBytesMax = 1024 * 1024;
/** The first page is small: nothing is known of the sizes yet. */
const firstPageCount = 10;

export const noPositions: Positions = new Map();

export type Job = {
  readonly filter: string;
  /** Empty until `subscribed`: nothing counts as newer. */
  start: Positions;
  /** Its record may be in the store: its changes and its end are written. */
  hasRow: boolean;
  active: boolean;
  /** Whatever becomes of later SUBSCRIBEs: one is durable, or it has replaced the job of one. */
  isOwed: boolean;
  /** An earlier connection has begun it. */
  isRestored: boolean;
  /** A replica may lack what does not come live: on a cluster it is read behind a barrier. */
  mayLag: boolean;
  after: string | undefined;
  /** Up to this topic messages may have been sent by an owner that ended without notice. */
  inheritedDoubt: string | undefined;
  /** Last topic of the page being sent: the doubt this owner would leave. */
  pageTopic: string | undefined;
  /** What is left of it, and the page as it was read. */
  page: RetainedEntry[];
  read: RetainedPage | undefined;
  /** Of this page, for older messages of its publishers. */
  wait: Promise<void> | undefined;
  /** Ends its wait for a read, or its count among the held pages. */
  release: (() => void) | undefined;
  /** Small once a page was dropped. */
  pageBytesMax: number;
  /** The doubt of this page is durable, or need not be. */
  pageBound: boolean;
  /** Of a filter without wildcards: its last record in a checkpoint, with the topic in doubt. */
  recordAhead: JobRecord | undefined;
  /** Such a record is durable. */
  isBoundAhead: boolean;
  /** Position after the page; undefined = the end. */
  next: string | undefined;
  /** Entries to read at a time, by the size of those read before. */
  pageCount: number;
  /** Its last page was cut. */
  isSearching: boolean;
  /** Damage lies ahead: entries are read one at a time up to it. */
  isCareful: boolean;
  /** Where the shards of messages stood at the SUBSCRIBE, or when the session was resumed. */
  tail: Positions;
  /**
   * Topics of which a message with RETAIN was sent live, and how it stands to the retained one.
   * `foreign`: unknown, and brought only by other filters.
   */
  readonly sentLive: Map<string, "newer" | "unknown" | "foreign">;
  /** Once those are too many: the ones that were sent live since this page was asked for. */
  overtaken: Set<string> | "many" | undefined;
  /** Stands in for `start` then, where none is given: in memory, at a node by itself. */
  askedAt: Positions;
  /** `dropped`: its page is read again when its turn comes. */
  state: "start" | "reading" | "sending" | "dropped" | "done";
};

/** It, or a newer one of its topic, has come that way or will. */
export function comesLive(
  job: Job,
  { message, shard }: RetainedEntry,
  subscription: Subscription,
): boolean {
  const sentLive = job.sentLive.get(message.topic);
  if (sentLive === "newer") return true;
  if (job.overtaken instanceof Set && job.overtaken.has(message.topic)) return true;
  // Above QoS 0 cursor or fan-out bring what was put after the SUBSCRIBE, and the cursor what was put
  // and stored after a message that it brought.
  const isNewer = message.timeUs > (job.start.get(shard) ?? neverUs);
  const isSure = message.qos > 0 && subscription.qos > 0;
  // A client that goes by identifiers has not had it for this subscription.
  const isBrought = sentLive === "foreign" ? subscription.identifier === 0 : sentLive === "unknown";
  return isSure && (isNewer || isBrought);
}

/**
 * A newer message of this topic was sent live, and there is no room to remember that for the whole
 * job. A later read finds it, or one yet newer: so only the page at hand can be out of date.
 */
export function overtake(job: Job, topic: string, countMax: number): void {
  if (job.start.size === 0) job.start = job.askedAt;
  job.overtaken ??= new Set();
  if (job.overtaken === "many") return;
  if (job.state === "reading" && job.read === undefined) {
    if (job.overtaken.add(topic).size > countMax) job.overtaken = "many";
  } else if (job.page.some(({ message }) => message.topic === topic)) {
    job.overtaken.add(topic);
  }
}

export function clearPage(job: Job): void {
  job.release?.();
  job.release = undefined;
  job.read = undefined;
  job.wait = undefined;
  job.page.length = 0;
  job.pageTopic = undefined;
  job.pageBound = false;
}

export function dropPage(job: Job): void {
  job.pageBytesMax = ownPageBytesMax;
  job.pageCount = pageCountAfter(job);
  job.state = "dropped";
  clearPage(job);
}

/** How many entries of the size seen make a page. */
export function pageCountAfter(job: Job): number {
  const { page } = job;
  if (page.length === 0) return job.pageCount;
  let bytes = 0;
  for (const { message } of page) bytes += message.frame.length;
  return Math.max(1, Math.floor((job.pageBytesMax * page.length) / Math.max(1, bytes)));
}

export function newJob(filter: string, start: Positions): Job {
  return {
    filter,
    start,
    hasRow: true,
    active: false,
    isOwed: false,
    isRestored: false,
    mayLag: false,
    after: undefined,
    inheritedDoubt: undefined,
    pageTopic: undefined,
    page: [],
    read: undefined,
    wait: undefined,
    release: undefined,
    pageBytesMax: usualPageBytesMax,
    pageBound: false,
    recordAhead: undefined,
    isBoundAhead: false,
    next: undefined,
    pageCount: firstPageCount,
    isSearching: false,
    isCareful: false,
    tail: noPositions,
    sentLive: new Map(),
    overtaken: undefined,
    askedAt: noPositions,
    state: "start",
  };
}

export function recordOf(job: Job): JobRecord {
  const { inheritedDoubt, pageTopic } = job;
  // The further of the two: an earlier owner's page may have been longer.
  const isInPage = job.page.some(({ message }) => message.topic === inheritedDoubt);
  const doubtTopic = isInPage ? (pageTopic ?? inheritedDoubt) : (inheritedDoubt ?? pageTopic);
  return { filter: job.filter, after: job.after, doubtTopic, start: job.start };
}

/** For a checkpoint. The page of a single topic is known ahead: such jobs share one flush. */
export function collectRecord(job: Job): JobRecord {
  const { filter, after, start } = job;
  job.hasRow = true;
  if (hasWildcard(filter)) return recordOf(job);
  job.recordAhead = { filter, after, doubtTopic: filter, start };
  return job.recordAhead;
}
