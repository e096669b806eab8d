// Ends of connections, a few in each turn of the event loop. When a load balancer dies, libuv reports
// thousands in one turn, and those that stay would wait for all of them
// (docs/decisions/126-departures.md).
//
// Keeps: each end is served once, in the order they came. A connection waits in a line once at most.
// Like the loop, each line is one for the process.

import net from "node:net";
import { systemClock } from "./clock.ts";
import { Queue } from "./queue.ts";

/** Some milliseconds; and more than come in a poll, so that the line gets shorter. */
export const departuresPerTurnMax = 32;
/** Fewer where they are dear: a session gives up each of its filters, and may have a thousand. */
export const departuresMsMax = 5;

/** Calls `end`, which tells a connection's handlers, at once, unless this turn has had its share. */
export const depart = createLine();
/** The same for closing a socket or handle, which is done later in the turn, and departs then. */
export const closeInTurn = createLine();

/** The socket hears in its turn that its reads have ended or failed: Node closes it then. */
export function closeSocketInTurn(socket: net.Socket): void {
  socket.push = pushInTurn;
  socket._destroy = destroyInTurn;
}

const { push, _destroy: destroy } = net.Socket.prototype;

function pushInTurn(this: net.Socket, chunk: unknown, encoding?: BufferEncoding): boolean {
  if (chunk !== null) return push.call(this, chunk, encoding);
  endInTurn(this);
  return false;
}

function endInTurn(socket: net.Socket): void {
  closeInTurn(() => {
    push.call(socket, null);
    // A paused one tells of its end only when it is asked.
    socket.read(0);
  });
}

function destroyInTurn(this: net.Socket, ...[error, done]: Parameters<typeof destroy>): void {
  const close = (): void => destroy.call(this, error, done);
  if ((error as NodeJS.ErrnoException | null)?.syscall === "read") closeInTurn(close);
  else close();
}

function createLine(): (end: () => void) => void {
  const waiting = new Queue<() => void>();
  let servedCount = 0;
  let untilMs = 0;
  const serve = (): void => {
    while (waiting.size > 0 && servedCount < departuresPerTurnMax) {
      const nowMs = systemClock.elapsedMs();
      if (servedCount > 0 && nowMs >= untilMs) return;
      if (servedCount++ === 0) {
        untilMs = nowMs + departuresMsMax;
        setImmediate(beginTurn);
      }
      waiting.shift()?.();
    }
  };
  const beginTurn = (): void => {
    servedCount = 0;
    serve();
  };
  return (end) => {
    waiting.push(end);
    serve();
  };
}
