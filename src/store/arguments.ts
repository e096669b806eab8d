// What callers ask to have written, looked at before anything is decided about it. Programs without
// types may give anything, and what the log takes must be read again as it was meant: by every later
// start, and beside the TTVs of others in one block.
//
// Every message passes here: no check allocates unless it refuses.

import type { CodedError } from "../base/index.ts";
import { topicLimitsHighest } from "../topic/index.ts";
import type { AppendRequest, AppendRun, PublisherClaim, RunExpiry } from "./api.ts";
import { storeErrors } from "./errors.ts";

/** The seconds left are four bytes in the frame. */
const secondsBytes = 4;
const packetIdMax = 0xffff;

/** Half a surrogate pair has no UTF-8: it would come back as another text. */
export function isText(value: unknown): value is string {
  return typeof value === "string" && value.isWellFormed();
}

/** What is learned of topics is walked by recursion. */
const topicLevelsMax = topicLimitsHighest.levelsMax;

function isTopic(value: unknown): boolean {
  if (!isText(value)) return false;
  return value.length < topicLevelsMax || levelsOf(value) <= topicLevelsMax;
}

function levelsOf(topic: string): number {
  let levels = 1;
  for (let at = topic.indexOf("/"); at >= 0; at = topic.indexOf("/", at + 1)) levels++;
  return levels;
}

export function isWhole(value: unknown): value is number {
  return Number.isSafeInteger(value) && (value as number) >= 0;
}

export function invalid(argument: string, wanted: keyof typeof wants): CodedError {
  return storeErrors.argumentInvalid({ argument, wanted: wants[wanted] });
}

const wants = {
  text: "a string without half a surrogate pair",
  topic: "a string of 1,024 levels at most, without half a surrogate pair",
  whole: "a whole number from 0 to 2^53 - 1",
  positive: "a number above 0",
  amount: "a number of at least 0",
  running: "used before the body of its transaction has ended",
  bytes: "a Buffer or Uint8Array",
  flag: "true or false",
  form: '"raw", "v4" or "v5"',
  qos: "0, 1 or 2",
  offset: "0, or the offset of four bytes in the frame",
  evidence: "undefined, or whole numbers for incarnation, ownerEpoch and packetId",
  writer: "undefined, or a name with whole numbers for epoch and sequence",
  runEvidence: "undefined, or whole numbers for incarnation, ownerEpoch and each topic's packet id",
  positions: "a Map of whole numbers: commit times by shard",
  topics: "a list of one or more",
  noted: "undefined, or an object with the text of each topic",
  starts: "ascending offsets in the bytes, one more than there are topics",
  expiry: "undefined, or for each topic a time above 0 and an offset as `expiryOffset`",
};

/** The store reads a request until it is applied; its caller may fill the same objects anew. */
export function ownRequest(given: AppendRequest): AppendRequest {
  const { evidence, writer } = given;
  const request = { ...given };
  if (evidence) request.evidence = { ...evidence };
  if (writer) request.writer = { ...writer };
  return request;
}

/** Why it can never be appended; undefined when it can. */
export function appendError(request: AppendRequest): CodedError | undefined {
  const { frame, expiryOffset, evidence, writer } = request;
  if (!isTopic(request.topic)) return invalid("topic", "topic");
  if (!(frame instanceof Uint8Array)) return invalid("frame", "bytes");
  if (typeof request.keep !== "boolean") return invalid("keep", "flag");
  if (!isWhole(request.expiryUs)) return invalid("expiryUs", "whole");
  if (!isExpiryOffset(expiryOffset, frame.length)) return invalid("expiryOffset", "offset");
  if (evidence !== undefined && !isEvidence(evidence)) return invalid("evidence", "evidence");
  if (writer !== undefined && !isStamp(writer)) return invalid("writer", "writer");
  return originError(request);
}

/** The same for a run, which is refused as a whole. */
export function runError(run: AppendRun): CodedError | undefined {
  const { topics, noted, bytes, starts, expiry } = run;
  if (topics.length === 0) return invalid("topics", "topics");
  if (!(bytes instanceof Uint8Array)) return invalid("bytes", "bytes");
  let from = starts?.[0];
  if (!isWhole(from)) return invalid("starts", "starts");
  for (let at = 0; at < topics.length; at++) {
    const to: unknown = starts[at + 1];
    if (!isWhole(to) || to < from || to > bytes.length) return invalid("starts", "starts");
    const topic = topics[at];
    const known = noted?.[at];
    if (noted !== undefined && known?.text !== topic) return invalid("noted", "noted");
    const isChecked = known?.note !== undefined || (at > 0 && topic === topics[at - 1]);
    if (!isChecked && !isTopic(topic)) return invalid("topic", "topic");
    if (expiry !== undefined && !isExpiry(expiry, at, to - from))
      return invalid("expiry", "expiry");
    from = to;
  }
  if (!isRunEvidence(run)) return invalid("evidence", "runEvidence");
  return originError(run);
}

function originError({ publisher, form, qos }: AppendRequest | AppendRun): CodedError | undefined {
  if (!isText(publisher)) return invalid("publisher", "text");
  if (form !== "raw" && form !== "v4" && form !== "v5") return invalid("form", "form");
  return qos === 0 || qos === 1 || qos === 2 ? undefined : invalid("qos", "qos");
}

function isExpiry(expiry: RunExpiry, index: number, frameBytes: number): boolean {
  const timeUs = expiry?.timesUs?.[index];
  return isWhole(timeUs) && timeUs > 0 && isExpiryOffset(expiry.offsets?.[index], frameBytes);
}

function isExpiryOffset(offset: unknown, frameBytes: number): boolean {
  return offset === 0 || (isWhole(offset) && offset + secondsBytes <= frameBytes);
}

function isEvidence(evidence: AppendRequest["evidence"]): boolean {
  return isPacketId(evidence?.packetId) && isClaim(evidence);
}

function isRunEvidence({ evidence, topics }: AppendRun): boolean {
  if (evidence === undefined) return true;
  const ids = evidence?.packetIds;
  if (!Array.isArray(ids) || ids.length !== topics.length) return false;
  for (const packetId of ids) if (!isPacketId(packetId)) return false;
  return isClaim(evidence);
}

function isPacketId(value: unknown): value is number {
  return isWhole(value) && value <= packetIdMax;
}

function isClaim({ incarnation, ownerEpoch }: PublisherClaim): boolean {
  return isWhole(incarnation) && isWhole(ownerEpoch);
}

function isStamp(stamp: AppendRequest["writer"]): boolean {
  return isText(stamp?.name) && isWhole(stamp.epoch) && isWhole(stamp.sequence);
}
