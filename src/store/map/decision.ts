// A write to a map shard that is to be decided, and the conditions that it may have.

import { type CodedError, isCodedError, toError } from "../../base/index.ts";
import type { MapGuard, MapWrite, WriterStamp } from "../api.ts";
import { storeErrors } from "../errors.ts";
import type { Decided, ShardRequest } from "../verdict.ts";
import type { Commit } from "./transaction.ts";
import type { Version } from "./value.ts";

/** The newest version of a key, proposed ones included. */
export type Newest = (key: string) => Version;

/** A write that waits for its turn to be decided. */
export type Decision = {
  /** Keys whose newest version must be known before `decide` runs. */
  readonly needs: readonly string[];
  readonly decide: (newest: Newest) => CodedError | undefined;
  readonly writes: readonly MapWrite[];
  readonly done: (error: CodedError | undefined, timeUs: number) => void;
  /** Asked for by another node: decided once under its stamp, whatever comes of it. */
  readonly asked?: Asked;
};

export type Asked = {
  readonly stamp: WriterStamp;
  readonly request: ShardRequest;
  readonly decided: Decided;
};

/** To wait: their caller may use the memory of the values again, unless it has given them. */
export function withOwnValues(writes: readonly MapWrite[]): MapWrite[] {
  return writes.map((write) =>
    write.value === undefined || write.isGiven === true
      ? write
      : { ...write, value: Buffer.from(write.value), isGiven: true },
  );
}

/** To wait in a queue. Its caller has gone on by then: what `decide` throws is its answer. */
export function queued(decision: Decision): Decision {
  const decide = (newest: Newest): CodedError | undefined => {
    try {
      return decision.decide(newest);
    } catch (fault) {
      return failureOf(fault);
    }
  };
  return { ...decision, decide, writes: withOwnValues(decision.writes) };
}

export function failureOf(fault: unknown): CodedError {
  return isCodedError(fault)
    ? fault
    : storeErrors.failed({ reason: toError(fault).message }, fault);
}

/** Whether it needs, or writes, one of these keys. */
export function touches({ needs, writes }: Decision, keys: ReadonlySet<string>): boolean {
  return needs.some((key) => keys.has(key)) || writes.some(({ key }) => keys.has(key));
}

export function guardsError(guards: readonly MapGuard[], newest: Newest): CodedError | undefined {
  for (const { key, timeUs } of guards) {
    const version = newest(key);
    const holds =
      timeUs === undefined
        ? version.value === undefined
        : version.value !== undefined && version.timeUs === timeUs;
    if (holds) continue;
    return storeErrors.guardFailed({ key });
  }
  return undefined;
}

export function preconditionsError(commit: Commit, newest: Newest): CodedError | undefined {
  for (const key of commit.present) {
    if (newest(key).value !== undefined) continue;
    return storeErrors.preconditionFailed({ key, expected: "present" });
  }
  for (const key of commit.absent) {
    if (newest(key).value === undefined) continue;
    return storeErrors.preconditionFailed({ key, expected: "absent" });
  }
  return undefined;
}
