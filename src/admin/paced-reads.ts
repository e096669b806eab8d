// Node's parser of HTTP goes through all that it is given, also of a connection that is cut at the
// sixth of two thousand requests, and is given up to 2 MiB in a turn. Here it gets slices, for a share
// of each turn (docs/decisions/164-floods.md).
//
// Keeps: nothing is parsed while Node has paused the socket, which it asserts. It pauses only as it
// parses, so the end of a wait never undoes a pause of its own.

import type { Socket } from "node:net";
import type { Clock } from "../base/index.ts";

/** Requests and chunks are what costs, and each takes two lines; a body without any goes whole. */
const sliceLinesMax = 64;
const lineFeed = 0x0a;
/** What a client of MQTT has among floods. */
const shareMs = 2;

/** REQUIRES: the server has just taken the socket, and nobody else listens for its data or end. */
export function paceReads(socket: Socket, clock: Clock, onWait: () => void): void {
  const parse = socket.listeners("data").at(-1) as (bytes: Buffer) => void;
  const finish = socket.listeners("end").at(-1) as () => void;
  /** Undefined: nothing has come in this turn. */
  let untilMs: number | undefined;
  let isWaiting = false;
  const endTurn = (): void => {
    untilMs = undefined;
    if (isWaiting) socket.resume();
    isWaiting = false;
  };
  const mayParse = (): boolean => {
    if (socket.isPaused()) return false;
    if (untilMs === undefined) {
      untilMs = clock.elapsedMs() + shareMs;
      clock.soon(endTurn);
    } else if (!isWaiting && clock.elapsedMs() >= untilMs) {
      isWaiting = true;
      onWait();
    }
    return !isWaiting;
  };
  socket.off("data", parse).on("data", (bytes: Buffer) => {
    let rest = bytes;
    while (rest.length > 0 && !socket.destroyed) {
      if (!mayParse()) return socket.pause().unshift(rest);
      const slice = sliceOf(rest);
      rest = rest.subarray(slice.length);
      parse(slice);
    }
  });
  // Node answers nothing behind the end, which follows bytes that were put back before any promise.
  socket.off("end", finish).on("end", () => {
    clock.soon(() => {
      if (!socket.destroyed) finish();
    });
  });
}

function sliceOf(bytes: Buffer): Buffer {
  let end = 0;
  for (let lines = 0; lines < sliceLinesMax; lines++) {
    end = bytes.indexOf(lineFeed, end) + 1;
    if (end === 0) return bytes;
  }
  return bytes.subarray(0, end);
}
