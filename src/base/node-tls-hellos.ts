// The sockets of a TLS listener until their handshake begins. The answer to a ClientHello computes
// for milliseconds, and a poll may bring thousands: so they are read without TLS, and a turn
// answers a few (docs/decisions/182-handshakes-in-turns.md).
//
// Keeps: handshakes begin in the order in which their first records were whole, one in each turn at
// least. Nothing is computed for a peer that has gone, or was cut, by then.

import type net from "node:net";
import { nextTick } from "node:process";
import { setImmediate as endOfTurn } from "node:timers/promises";
import { systemClock } from "./clock.ts";
import { Queue } from "./queue.ts";

/** Of a turn. The handshake that passes it is the last. */
export const hellosMsMax = 10;

/** A record: type u8 | version u16 | length u16 | so many bytes (RFC 8446, 5.1). */
const [lengthAt, headBytes, lengthMax] = [3, 5, 2 ** 14];
const handshakeType = 22;

export class Hellos {
  readonly #line = new Queue<() => void>();
  #isServing = false;

  /** Some wait for a turn. */
  get isBehind(): boolean {
    return this.#line.size > 0;
  }

  /** Calls `begin` in its turn, with the socket paused and all that was read put back. */
  add(socket: net.Socket, begin: () => void): void {
    let seen = Buffer.alloc(0);
    const putBack = (): void => {
      socket.unshift(seen);
      begin();
    };
    const onData = (bytes: Buffer): void => {
      seen = Buffer.concat([seen, bytes]);
      const wanted = firstRecordBytes(seen);
      if (wanted !== undefined && seen.length < wanted) return;
      socket.off("data", onData).pause();
      // TLS refuses it for next to nothing, and says why.
      if (wanted === undefined) return putBack();
      this.#line.push(() => {
        if (socket.readable) putBack();
      });
      if (!this.#isServing) void this.#serve();
    };
    socket.on("data", onData).resume();
  }

  async #serve(): Promise<void> {
    this.#isServing = true;
    while (this.isBehind) {
      await endOfTurn();
      const untilMs = systemClock.elapsedMs() + hellosMsMax;
      do {
        this.#line.shift()?.();
        // Node gives TLS what was put back in a tick of its own.
        await new Promise((resolve) => nextTick(resolve));
      } while (this.isBehind && systemClock.elapsedMs() < untilMs);
    }
    this.#isServing = false;
  }
}

/** As far as that is known yet. Undefined: this is no handshake. */
function firstRecordBytes(seen: Buffer): number | undefined {
  if (seen[0] !== handshakeType) return undefined;
  if (seen.length < headBytes) return headBytes;
  const length = seen.readUInt16BE(lengthAt);
  return length > lengthMax ? undefined : headBytes + length;
}
