// The sockets of a listener of TLS or WebSocket until their handshake begins. The answer to a
// ClientHello computes for milliseconds, and a poll may bring thousands: so the first message is
// read here, and a turn answers a few (docs/decisions/182-crowds-arrive-in-turns.md).
//
// Keeps: handshakes begin in the order in which their hellos were whole, one a turn at least.
// Nothing is computed for a peer that is known to have gone, or was cut, by then.

import type net from "node:net";
import { nextTick } from "node:process";
import { setImmediate as endOfTurn } from "node:timers/promises";
import { systemClock } from "./clock.ts";
import { turnCounters } from "./node-turn.ts";
import { Queue } from "./queue.ts";

/** Of a turn. The handshake that passes it is the last. */
export const hellosMsMax = 10;

export class Hellos {
  readonly #isPart: (seen: Buffer) => boolean;
  readonly #line = new Queue<() => void>();
  #isServing = false;

  /** `isPart`: more must come, up to a bound. Not of what is no hello: the handshake says why. */
  constructor(isPart: (seen: Buffer) => boolean) {
    this.#isPart = isPart;
  }

  /** Some wait for a turn. */
  get isBehind(): boolean {
    return this.#line.size > 0;
  }

  /** Calls `begin` in its turn, with the socket paused and all that was read put back. */
  add(socket: net.Socket, begin: () => void): void {
    let seen = Buffer.alloc(0);
    const putBack = (): void => {
      if (!socket.readable) return;
      socket.unshift(seen);
      begin();
    };
    const onData = (bytes: Buffer): void => {
      seen = Buffer.concat([seen, bytes]);
      if (this.#isPart(seen)) return;
      socket.off("data", onData).pause();
      this.#line.push(putBack);
      if (!this.#isServing) void this.#serve();
    };
    socket.on("data", onData).resume();
  }

  async #serve(): Promise<void> {
    this.#isServing = true;
    try {
      while (this.isBehind) await this.#serveTurn();
    } finally {
      this.#isServing = false;
    }
  }

  async #serveTurn(): Promise<void> {
    await endOfTurn();
    const untilMs = systemClock.elapsedMs() + hellosMsMax;
    do {
      this.#line.shift()?.();
      // Node hands on what was put back in a tick of its own.
      await new Promise((resolve) => nextTick(resolve));
    } while (this.isBehind && systemClock.elapsedMs() < untilMs);
    if (this.isBehind) turnCounters.handshakeTurnsCut++;
  }
}
