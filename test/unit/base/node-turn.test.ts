// The end of a turn beside listeners that accept (docs/decisions/174).

import { once } from "node:events";
import net from "node:net";
import { setImmediate as nextPass } from "node:timers/promises";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type ListenOptions, nodeNetwork, systemClock } from "../../../src/base/index.ts";
import {
  acceptsPerTurnMax,
  acceptWaitMsMax,
  acceptWaitMsMin,
  prolongTurn,
} from "../../../src/base/node-turn.ts";

let nowMs = 0;

beforeEach(() => {
  vi.spyOn(performance, "now").mockImplementation(() => nowMs);
});

afterEach(async () => {
  // A wait that finds no more leaves nothing to the next test.
  prolongTurn();
  await endOfTurn();
  vi.restoreAllMocks();
  vi.unstubAllEnvs();
});

function endOfTurn(): Promise<void> {
  return new Promise((resolve) => systemClock.soon(resolve));
}

type Crowd = { count: number; acceptMs?: number; workMs?: number; options?: ListenOptions };

/** How many of a crowd that queues at a listener each turn takes, of a process that is never idle. */
async function acceptsByTurn({ count, acceptMs = 0, workMs = 0, options }: Crowd) {
  let accepted = 0;
  const nothing = (): void => undefined;
  const listener = await nodeNetwork.listen(
    { host: "127.0.0.1", port: 0 },
    (connection) => {
      accepted++;
      nowMs += acceptMs;
      connection.destroy();
      return { onData: nothing, onDrain: nothing, onClose: nothing };
    },
    options,
  );
  onTestFinished(() => listener.close());
  const clients = Array.from({ length: count }, () => net.connect(listener.address).resume());
  const closes = clients.map((client) => once(client, "close"));
  const counts: number[] = [];
  for (let before = 0; before < count; before = accepted) {
    await endOfTurn();
    if (accepted > before) counts.push(accepted - before);
    nowMs += workMs;
  }
  await Promise.all(closes);
  return counts;
}

/** Such a listener tells of each connection as it comes. */
const rules = { path: "/", origins: [], isOpen: true, messageBytesMax: 99, strangerBytesMax: 99 };
const webSocket = { webSocket: rules };

test.each([
  ["handles", "", {}],
  ["sockets", "1", {}],
  ["WebSocket", "", webSocket],
])("a long turn accepts a crowd, not one connection: %s", async (_, hasNoHandles, options) => {
  vi.stubEnv("NODE_PENDING_DEPRECATION", hasNoHandles);
  const counts = await acceptsByTurn({ count: 2 * acceptsPerTurnMax + 5, workMs: 100, options });
  expect(counts).toEqual([acceptsPerTurnMax, acceptsPerTurnMax, 5]);
});

test.each([
  [0, acceptWaitMsMin],
  // The poll that brings the first is work too.
  [9, 10],
  [1000, acceptWaitMsMax],
])("behind %i ms of work a queue of dear accepts has %i ms", async (workMs, waitMs) => {
  const counts = await acceptsByTurn({ count: 60, acceptMs: 1, workMs, options: webSocket });
  expect(counts.slice(0, 3)).toEqual([1 + acceptWaitMsMin, 1 + waitMs, 1 + waitMs]);
});

test("a time without connections is not taken for work", async () => {
  await acceptsByTurn({ count: 1, workMs: 1000 });
  const [first] = await acceptsByTurn({ count: 9, acceptMs: 1, options: webSocket });
  expect(first).toBe(1 + acceptWaitMsMin);
});

test("a single connection puts tasks off by one pass of the loop", async () => {
  const task = vi.fn();
  systemClock.soon(task);
  prolongTurn();
  await nextPass();
  expect(task).not.toHaveBeenCalled();
  await nextPass();
  expect(task).toHaveBeenCalledOnce();
});

test("beside accepts without end tasks run in order, each with its promises, and none starves", async () => {
  const done: number[] = [];
  const passes = 10 * acceptsPerTurnMax;
  for (let pass = 0; pass < passes; pass++) {
    // Its immediate stands before those that are put off.
    const next = nextPass();
    prolongTurn();
    systemClock.soon(() => {
      done.push(2 * pass);
      queueMicrotask(() => done.push(2 * pass + 1));
    });
    await next;
    expect(pass - done.length / 2).toBeLessThanOrEqual(2 * acceptsPerTurnMax);
  }
  await endOfTurn();
  expect(done).toEqual(Array.from({ length: 2 * passes }, (_, at) => at));
});

test("a program that fakes its timers for a while does not stop the line for good", async () => {
  vi.stubGlobal("setImmediate", () => undefined);
  const first = endOfTurn();
  vi.unstubAllGlobals();
  await expect(Promise.all([first, endOfTurn()])).resolves.toHaveLength(2);
});
