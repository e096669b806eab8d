// A write to a map shard that is to be decided, the conditions that it may have, and where it waits.

import { type CodedError, isCodedError, Queue, SlimMap, toError } from "../../base/index.ts";
import type { MapGuard, MapWrite, WriterStamp } from "../api.ts";
import { conflictSettingsDefault } from "../core/conflicts.ts";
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

/** Decisions that wait for the disk, or behind one that does. */
export class DecisionQueue {
  readonly #queue = new Queue<Decision>();
  /** How often each key is needed or written here. */
  readonly #uses = new SlimMap<string, number>();

  get first(): Decision | undefined {
    return this.#queue.first;
  }

  /**
   * A write without conditions passes those that wait, unless they share a key: a retained put must
   * be in the log before the message that its caller appends next.
   */
  letsPass({ needs, writes, asked }: Decision): boolean {
    if (this.#queue.size === 0) return true;
    // Those of another node are decided in its order.
    if (needs.length > 0 || asked !== undefined) return false;
    return !writes.some(({ key }) => this.#uses.has(key));
  }

  push(decision: Decision): void {
    this.#queue.push(queued(decision));
    this.#useAll(decision, 1);
  }

  shift(): void {
    const first = this.#queue.shift();
    if (first !== undefined) this.#useAll(first, -1);
  }

  #useAll({ needs, writes }: Decision, delta: number): void {
    for (const key of needs) this.#use(key, delta);
    for (const { key } of writes) this.#use(key, delta);
  }

  #use(key: string, delta: number): void {
    const count = (this.#uses.get(key) ?? 0) + delta;
    if (count > 0) this.#uses.set(key, count);
    else this.#uses.delete(key);
  }
}

/** To wait in a queue. Its caller has gone on by then: what `decide` throws is its answer. */
function queued(decision: Decision): Decision {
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

/** In `meta`, without a row: a hold deletes, a drop reads (docs/decisions/201-late-orders.md). */
export const fencePrefix = "fence/";

/** A backlog comes about without a write to `meta`: the age of its look alone must stop a drop. */
export function isLateDrop({ reads, readUs }: Commit, nowUs: number): boolean {
  const isOld = nowUs - readUs > conflictSettingsDefault.windowMs * 1_000;
  return isOld && reads.keys.some((key) => key.startsWith(fencePrefix));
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
