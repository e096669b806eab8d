// Ends of connections, a few in each turn of the event loop. When a load balancer dies, libuv reports
// thousands in one turn, and those that stay would wait for all of them
// (docs/decisions/126-departures.md).
//
// Keeps: each end is served once, in the order they came. A connection waits here once at most. Like
// the loop, the line is one for the process.

import { Queue } from "./queue.ts";

/** Some milliseconds; and more than come in a turn, so that the line gets shorter. */
export const departuresPerTurnMax = 32;

const waiting = new Queue<() => void>();
let servedCount = 0;

/** Calls `end` at once, unless this turn has had its share. */
export function depart(end: () => void): void {
  waiting.push(end);
  serve();
}

function serve(): void {
  while (waiting.size > 0 && servedCount < departuresPerTurnMax) {
    if (servedCount++ === 0) setImmediate(beginTurn);
    waiting.shift()?.();
  }
}

function beginTurn(): void {
  servedCount = 0;
  serve();
}
