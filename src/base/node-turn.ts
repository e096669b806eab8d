// The end of a turn of the event loop, which waits while connections queue at a listener
// (docs/decisions/174-accepts-beside-load.md). libuv accepts one each time that it polls, however long
// all else takes. While answers and planned work wait, polls soon find little else, and are short.
//
// Keeps: tasks run in the order of their planning, each as an immediate of its own. Between two waits
// comes an end of a turn. Like the loop, this is one for the process.

import { performance } from "node:perf_hooks";
// Not the global one, which tests of a program may fake: one that got lost would put all off by one.
import { setImmediate } from "node:timers";
import { Queue } from "./queue.ts";

/** Half of those that one address may have before their login. */
export const acceptsPerTurnMax = 32;
/** Of a wait. While the queue outlasts them, each may take what the work before it took. */
export const acceptWaitMsMin = 2;
/** Half of a long pause. */
export const acceptWaitMsMax = 25;

const tasks = new Queue<() => void>();
let acceptedCount = 0;
let isWaiting = false;
/** When the last wait ended, unless it found no more to accept. */
let cutShortAtMs: number | undefined;

/** Runs `task` behind the IO that is ready now. */
export function atEndOfTurn(task: () => void): void {
  tasks.push(task);
  setImmediate(runNext);
}

/** A listener has accepted a connection, and may have more. */
export function prolongTurn(): void {
  // The wait begins with a task.
  if (acceptedCount++ === 0) atEndOfTurn(() => undefined);
}

function runNext(): void {
  if (acceptedCount === 0) return tasks.shift()?.();
  // First: what is put off runs behind the look that ends the wait.
  if (!isWaiting) beginWait();
  setImmediate(runNext);
}

function beginWait(): void {
  isWaiting = true;
  const nowMs = performance.now();
  const workMs = nowMs - (cutShortAtMs ?? nowMs);
  const waitMs = Math.min(Math.max(workMs, acceptWaitMsMin), acceptWaitMsMax);
  setImmediate(look, acceptedCount, nowMs + waitMs);
}

function look(countBefore: number, untilMs: number): void {
  const nowMs = performance.now();
  const mayHaveMore = acceptedCount > countBefore;
  if (mayHaveMore && acceptedCount < acceptsPerTurnMax && nowMs < untilMs) {
    setImmediate(look, acceptedCount, untilMs);
    return;
  }
  isWaiting = false;
  acceptedCount = 0;
  cutShortAtMs = mayHaveMore ? nowMs : undefined;
}
