// The end of a turn of the event loop. libuv accepts one connection each time that it polls, however
// long all else takes; so behind long work the end waits for more polls, which soon find little else
// (docs/decisions/174-accepts-beside-load.md). Short turns are left alone: they accept enough.
//
// Keeps: tasks run in the order of their planning, each as an immediate of its own and in the async
// context of who planned it. None waits twice. Like the loop, this is one for the process.

import { AsyncResource } from "node:async_hooks";
import { performance } from "node:perf_hooks";
import { createCounters } from "./counters.ts";

/** So much other work earns an accept: meant to exceed its cost, or a flood would earn its own. */
export const acceptPaceMs = { plain: 0.5, webSocket: 1, tls: 4 } as const;
/** The shortest wait brings nearly as many. */
const earnedAcceptsMin = 4;
/** Half of those that one address may have before their login. */
export const acceptsPerWaitMax = 32;
/** Half of a long pause. */
export const acceptWaitMsMax = 25;

export const turnCounters = createCounters({
  acceptPolls: "polls for which the end of a turn waited, to accept more connections",
  acceptWaitsCut: "such waits that ended at a limit, while connections still came",
  handshakeTurnsCut: "turns that left handshakes of TLS or WebSocket to later ones",
});

type Task = () => void;

type Wait = {
  /** Those planned before it began, and since. */
  readonly earlier: Task[];
  readonly later: Task[];
  acceptedCount: number;
  /** The paces of those together. */
  spentMs: number;
};

let wait: Wait | undefined;
/** The last accept outside of a wait, or the end of the last wait. Idle time counts as work. */
let workBeganMs = 0;

/** Runs `task` behind the IO that is ready now. */
export function atEndOfTurn(task: Task): void {
  if (wait === undefined) setImmediate(runUnlessWaiting, task);
  else wait.later.push(inContext(task));
}

/** A listener with this pace has accepted a connection, and may have more. */
export function noteAccept(paceMs: number): void {
  if (wait === undefined) {
    const nowMs = performance.now();
    if (nowMs - workBeganMs < earnedAcceptsMin * paceMs) {
      workBeganMs = nowMs;
      return;
    }
    wait = { earlier: [], later: [], acceptedCount: 0, spentMs: 0 };
    setImmediate(pollOn, wait);
  }
  wait.acceptedCount++;
  wait.spentMs += paceMs;
}

function runUnlessWaiting(task: Task): void {
  if (wait === undefined) task();
  else wait.earlier.push(inContext(task));
}

function inContext(task: Task): Task {
  const resource = new AsyncResource("flagstone.turn");
  return () => resource.runInAsyncScope(task);
}

/** Behind the poll in which the wait began: that was work too. */
function pollOn(current: Wait): void {
  const beganMs = performance.now();
  const workMs = beganMs - workBeganMs;
  const untilMs = beganMs + Math.min(workMs, acceptWaitMsMax);
  const look = (countBefore: number): void => {
    turnCounters.acceptPolls++;
    const { acceptedCount, spentMs } = current;
    if (acceptedCount === countBefore) return endWait(current);
    if (acceptedCount < acceptsPerWaitMax && spentMs < workMs && performance.now() < untilMs) {
      setImmediate(look, acceptedCount);
      return;
    }
    turnCounters.acceptWaitsCut++;
    endWait(current);
  };
  look(0);
}

function endWait({ earlier, later }: Wait): void {
  wait = undefined;
  workBeganMs = performance.now();
  for (const task of [...earlier, ...later]) setImmediate(task);
}
