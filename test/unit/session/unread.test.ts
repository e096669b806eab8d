import { expect, test, vi } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { createUnreadLook } from "../../../src/session/index.ts";
import type { MissedReport, Store, SubscriberPort } from "../../../src/store/index.ts";

const want = { filter: "m/#", shard: 6, positionUs: 1 };

/** A store whose readers get nothing but what the test tells their port. */
function rig(options = {}) {
  const clock = new SimClock();
  const close = vi.fn();
  const subscribe = vi.fn((_: { port: SubscriberPort }) => ({ atTail: false, close }));
  const interest = { noneAfter: vi.fn() };
  const store = { subscribe, interest, tail: () => new Map([[6, 9]]) } as unknown as Store;
  return { clock, close, subscribe, interest, hasUnread: createUnreadLook(store, clock, options) };
}

test("a shard that does not answer counts as unread, and holds nobody up a second time", async () => {
  const { clock, close, subscribe, hasUnread } = rig();
  expect(await clock.complete(hasUnread(want), 5_001)).toBe(true);
  expect(await hasUnread(want)).toBe(true);
  expect([subscribe.mock.calls.length, close.mock.calls.length]).toEqual([1, 1]);
});

test("what was lost on the way counts as unread, whichever shard reaches its tail", async () => {
  const { subscribe, hasUnread } = rig();
  const told = hasUnread(want);
  const { port } = subscribe.mock.calls[0]![0];
  port.reachedTail?.(4);
  port.missed({ shard: 6 } as MissedReport);
  port.reachedTail?.(6);
  expect(await told).toBe(true);
});

test.each([
  { reason: "expired", isUnread: false, noneAfterUs: 5 },
  { reason: "damaged", isUnread: true, noneAfterUs: Number.POSITIVE_INFINITY },
])("a quota passes only what was dropped, and readers are still told: $reason", async (row) => {
  const { subscribe, interest, hasUnread } = rig({ passesDropped: true });
  const told = hasUnread(want);
  const { port } = subscribe.mock.calls[0]![0];
  port.missed({ shard: 6, toUs: 5, reason: row.reason } as MissedReport);
  port.reachedTail?.(6);
  expect(await told).toBe(row.isUnread);
  expect(interest.noneAfter.mock.calls).toEqual([["m/#", 6, row.noneAfterUs]]);
});
