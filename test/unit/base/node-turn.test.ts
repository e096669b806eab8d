// The end of a turn beside listeners that accept (docs/decisions/174).

import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import net from "node:net";
import { setImmediate as nextPass } from "node:timers/promises";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type ListenOptions, nodeNetwork, systemClock } from "../../../src/base/index.ts";
import {
  acceptPaceMs,
  acceptsPerWaitMax,
  acceptWaitMsMax,
  noteAccept,
  turnCounters,
} from "../../../src/base/node-turn.ts";
import { server } from "../../support/certificates.ts";

let nowMs = 0;

beforeEach(() => {
  // Behind all accepts of other tests.
  nowMs = Math.ceil(performance.now()) + 1000;
  vi.spyOn(performance, "now").mockImplementation(() => nowMs);
});

afterEach(async () => {
  await endOfTurn();
  vi.restoreAllMocks();
  // Else the last accept lies in the future of other tests.
  noteAccept(Infinity);
  vi.unstubAllEnvs();
});

function endOfTurn(): Promise<void> {
  return new Promise((resolve) => systemClock.soon(resolve));
}

type Crowd = { acceptMs?: number; workMs?: number; options?: ListenOptions };

/** How many of a crowd that queues at a listener the second and the third busy turn take. */
async function acceptsByTurn({ acceptMs = 0, workMs = 0, options }: Crowd) {
  const count = 110;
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
  return counts.slice(1, 3);
}

const rules = { path: "/", origins: [], isOpen: true, messageBytesMax: 99, strangerBytesMax: 99 };
const webSocket = { webSocket: rules };

// The poll before the tasks brings one more than the wait.
test.each([
  [1, 1],
  [2, 4 + 1],
  [10, 20 + 1],
  [1000, acceptsPerWaitMax + 1],
])("a turn with %i ms of work accepts %i", async (workMs, count) => {
  // Sockets are told of as they come; handles gather.
  vi.stubEnv("NODE_PENDING_DEPRECATION", "1");
  expect(await acceptsByTurn({ workMs })).toEqual([count, count]);
});

test("so do listeners on handles", async () => {
  expect(await acceptsByTurn({ workMs: 1000 })).toEqual([
    expect.closeTo(32, -1),
    expect.closeTo(32, -1),
  ]);
});

test("dearer connections need more work each", async () => {
  expect(await acceptsByTurn({ workMs: 10, options: webSocket })).toEqual([11, 11]);
  const material = { ...server, ca: undefined };
  const tls = { material, versionMin: "TLSv1.2", clientCertificate: "none" } as const;
  expect(await acceptsByTurn({ workMs: 20, options: { ...webSocket, tls } })).toEqual([6, 6]);
});

test.each([
  [10, 14],
  [1000, acceptWaitMsMax],
])("behind %i ms of work and two polls, slow polls have %i ms", async (workMs, waitMs) => {
  const counts = await acceptsByTurn({ workMs, acceptMs: 2, options: webSocket });
  // The first and the last are outside of that time.
  expect(counts[0]).toBe(2 + Math.ceil(waitMs / 2));
});

test("a single connection puts tasks off by two polls, and meets no limit", async () => {
  const [polls, cut] = [systemClock.extraPolls!(), turnCounters.acceptWaitsCut];
  noteAccept(acceptPaceMs.plain);
  await endOfTurn();
  expect([systemClock.extraPolls!(), turnCounters.acceptWaitsCut]).toEqual([polls + 2, cut]);
});

test("beside accepts without end tasks keep their order and context, and none waits twice", async () => {
  const context = new AsyncLocalStorage<number>();
  onTestFinished(() => context.disable());
  const done: unknown[] = [];
  const expected: unknown[] = [];
  const plan = (): void => {
    const id = expected.length;
    expected.push([id, id], "its promise");
    const task = (): void => {
      done.push([id, context.getStore()]);
      queueMicrotask(() => done.push("its promise"));
    };
    context.run(id, () => systemClock.soon(task));
  };
  const cutBefore = turnCounters.acceptWaitsCut;
  for (let pass = 0; pass < 100; pass++) {
    // Its immediate stands before those of the tasks.
    const next = nextPass();
    nowMs += acceptWaitMsMax / 2;
    plan();
    noteAccept(acceptPaceMs.plain);
    plan();
    await next;
    expect((expected.length - done.length) / 4, "passes behind").toBeLessThanOrEqual(5);
  }
  await endOfTurn();
  expect(done).toEqual(expected);
  expect(turnCounters.acceptWaitsCut - cutBefore).toBeGreaterThan(10);
});
