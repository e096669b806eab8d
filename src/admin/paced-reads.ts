// Node's parser of HTTP goes through all that it is given, also of a connection that is cut at the
// sixth of two thousand requests, and is given up to 2 MiB of each in a turn. Here it gets slices, and
// all connections together a share of each turn (docs/decisions/164-floods.md).
//
// Keeps: nothing is parsed while Node has paused the socket, which it asserts. It pauses only as it
// parses, so the end of a wait never undoes a pause of its own. The line moves whatever comes, and
// nobody is passed for ever. Who stands in it is paused, so it holds two reads at most.

import type { Socket } from "node:net";
import { type Clock, PlannedTask } from "../base/index.ts";

/** Requests and chunks are what costs, and each takes two lines; a body without any goes whole. */
const sliceLinesMax = 64;
const lineFeed = 0x0a;
/** For all connections: half of what the clients of MQTT have. */
export const turnMsMax = 8;
/** For each: what a client of MQTT has among floods. */
export const shareMs = 2;
/** Readers that are called out of the line in one turn; so many plain requests take all of its time. */
const callsMax = 32;
/** So many are served in four turns, and as they came: beside a busy broker honest ones wait too. */
const shortLineMax = 16;

type Reader = {
  readonly socket: Socket;
  /** The last turn in which it was read; `untilMs` is when its share of that turn ends. */
  turn?: number;
  untilMs: number;
  /** Its place in line, in the time of `#servedMs`: the least is called first. */
  dueMs?: number;
};

export class PacedReads {
  readonly #clock: Clock;
  readonly #onWait: () => void;
  readonly #turnEnd: PlannedTask;
  /** While it is planned, nobody is called. */
  readonly #hold: PlannedTask;
  readonly #line = new Set<Reader>();
  #turn = 0;
  /** When this turn is used up. Time in the parser is not summed: handlers behind it take most. */
  #untilMs: number | undefined;
  /** From when on arrivals hold the line up no longer. */
  #holdUntilMs: number | undefined;
  /** What all calls have taken. */
  #servedMs = 0;
  #plannedCallCount = 0;
  #called: Reader | undefined;
  #calledMs = 0;

  constructor(clock: Clock, onWait: () => void) {
    this.#clock = clock;
    this.#onWait = onWait;
    this.#turnEnd = new PlannedTask(clock, () => this.#endTurn());
    this.#hold = new PlannedTask(clock, () => undefined);
  }

  get waitingCount(): number {
    return this.#line.size;
  }

  /**
   * A connection was taken or dropped. The loop takes one in a turn, and a probe may be behind
   * hundreds: turns that take one are left short, for as long as a full one lasts.
   */
  noteArrival(): void {
    if (this.#line.size <= shortLineMax) return;
    const nowMs = this.#clock.elapsedMs();
    this.#holdUntilMs ??= nowMs + turnMsMax;
    if (nowMs < this.#holdUntilMs) this.#hold.plan();
  }

  /** REQUIRES: the server has just taken the socket, and nobody else listens for its data or end. */
  add(socket: Socket): void {
    const parse = socket.listeners("data").at(-1) as (bytes: Buffer) => void;
    const finish = socket.listeners("end").at(-1) as () => void;
    const reader: Reader = { socket, untilMs: 0 };
    socket.off("data", parse).on("data", (bytes: Buffer) => {
      let rest = bytes;
      while (rest.length > 0 && !socket.destroyed) {
        if (!this.#admit(reader, rest)) return socket.pause().unshift(rest);
        const slice = sliceOf(rest);
        rest = rest.subarray(slice.length);
        parse(slice);
      }
    });
    // Node answers nothing behind the end, which follows bytes that were put back before any promise.
    socket.off("end", finish).on("end", () => {
      this.#clock.soon(() => {
        if (!socket.destroyed) finish();
      });
    });
    socket.once("close", () => this.#line.delete(reader));
    this.noteArrival();
  }

  /** False: it stands in line, or Node will resume it. */
  #admit(reader: Reader, bytes: Buffer): boolean {
    if (reader.socket.isPaused() || this.#line.has(reader)) return false;
    if ((this.#line.size === 0 || reader === this.#called) && this.#hasTime(reader)) return true;
    // Who begins with more than a slice is taken for a flood until it was timed.
    reader.dueMs ??= this.#dueBehind(sliceOf(bytes).length < bytes.length ? shareMs : 0);
    this.#onWait();
    this.#line.add(reader);
    this.#planCalls();
    return false;
  }

  #hasTime(reader: Reader): boolean {
    const nowMs = this.#clock.elapsedMs();
    this.#untilMs ??= nowMs + turnMsMax;
    this.#turnEnd.plan();
    if (reader.turn !== this.#turn) reader.untilMs = nowMs + shareMs;
    reader.turn = this.#turn;
    return nowMs < Math.min(this.#untilMs, reader.untilMs);
  }

  #endTurn(): void {
    this.#turn++;
    this.#untilMs = undefined;
  }

  /** Twice what all in line would take at this pace: who takes little comes before every flood. */
  #dueBehind(spentMs: number): number {
    const { size } = this.#line;
    return this.#servedMs + (size <= shortLineMax ? 0 : 2 * spentMs * size);
  }

  /** Two tasks for each call: the handlers of what it has parsed run between them. */
  #planCalls(): void {
    for (; this.#plannedCallCount < Math.min(this.#line.size, callsMax); this.#plannedCallCount++) {
      this.#clock.soon(this.#beginCall);
      this.#clock.soon(this.#endCall);
    }
  }

  readonly #beginCall = (): void => {
    if (this.#hold.isPlanned) return;
    this.#holdUntilMs = undefined;
    this.#calledMs = this.#clock.elapsedMs();
    if (this.#untilMs !== undefined && this.#calledMs >= this.#untilMs) return;
    const reader = firstDue(this.#line);
    if (reader === undefined) return;
    this.#line.delete(reader);
    this.#called = reader;
    reader.untilMs = this.#calledMs + shareMs;
    reader.socket.resume();
  };

  readonly #endCall = (): void => {
    if (this.#called !== undefined) {
      // More may be a pause of the process, which shall cost nobody more than a flood's wait.
      const spentMs = Math.min(this.#clock.elapsedMs() - this.#calledMs, shareMs);
      this.#servedMs += spentMs;
      this.#called.dueMs = this.#dueBehind(spentMs);
      this.#called = undefined;
      // Else the time of MQTT would use up the share, and all that comes next stand in line again.
      if (this.#line.size === 0) this.#endTurn();
    }
    this.#plannedCallCount--;
    this.#planCalls();
  };
}

function firstDue(line: ReadonlySet<Reader>): Reader | undefined {
  let first: Reader | undefined;
  for (const reader of line) {
    if (first === undefined || (reader.dueMs ?? 0) < (first.dueMs ?? 0)) first = reader;
  }
  return first;
}

function sliceOf(bytes: Buffer): Buffer {
  let end = 0;
  for (let lines = 0; lines < sliceLinesMax; lines++) {
    end = bytes.indexOf(lineFeed, end) + 1;
    if (end === 0) return bytes;
  }
  return bytes.subarray(0, end);
}
