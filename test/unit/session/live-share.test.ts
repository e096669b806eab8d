// What the shared groups of a cluster hold while they wait for a barrier.

import { expect, test, vi } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import type { SessionContext } from "../../../src/session/context.ts";
import { MemoryQueues } from "../../../src/session/core/memory-queues.ts";
import { UnackedCopies } from "../../../src/session/core/unacked-copies.ts";
import { GroupRows } from "../../../src/session/dealing/group-rows.ts";
import { LiveShare } from "../../../src/session/dealing/live-share.ts";
import type { Member } from "../../../src/session/groups/member.ts";
import { createSessionCounters, sessionSettingsDefault } from "../../../src/session/settings.ts";
import { FanOut, subscription } from "../../support/session-world.ts";

/** Its barriers pass when they are told to, and find no group stored. */
function createNode(rows = new GroupRows()) {
  const clock = new SimClock();
  const barriers: Array<() => void> = [];
  const barrier = () => new Promise<void>((resolve) => barriers.push(resolve));
  const store = { state: () => ({ barrier, get: async () => undefined }), shardOf: () => 1 };
  const settings = { ...sessionSettingsDefault, memoryQueueTotalBytesMax: 100_000 };
  const [memoryQueues, counters] = [new MemoryQueues(settings), createSessionCounters()];
  const totals = { memoryQueues, unackedCopies: new UnackedCopies(settings, counters) };
  const context = { store, clock, settings, ...totals, counters, live: new FanOut() };
  const dealt: string[] = [];
  const deal: Member["deal"] = ({ message }) => {
    dealt.push(message.topic);
    return "taken";
  };
  const createGroup = (name: string) => {
    const filter = `$share/${name}/#`;
    const group = new LiveShare(context as unknown as SessionContext, rows, filter);
    group.connect({ clientId: name, deal } as Member, subscription(filter, { qos: 1 }));
    return (topic: string, sizeBytes: number): void => {
      const facts = { topic, publisher: "p", form: "raw", qos: 1, retain: false } as const;
      const frame = Buffer.alloc(sizeBytes);
      group.deliver({ ...facts, timeUs: 1, expiryUs: 0, expiryOffset: 0, frame }, [], true);
    };
  };
  const passBarriers = async (): Promise<void> => {
    for (const pass of barriers.splice(0)) pass();
    await clock.advance(1);
  };
  return { memoryQueues, counters, dealt, createGroup, passBarriers };
}

test("what waits for barriers counts against the limit of all queues, until it is dealt", async () => {
  const { memoryQueues, counters, dealt, createGroup, passBarriers } = createNode();
  for (let n = 0; n < 10; n++) createGroup(`g${n}`)("t", 30_000);
  expect(counters.groupMessagesDropped).toBe(8);
  await passBarriers();
  expect([dealt.length, memoryQueues.sizeBytes]).toEqual([2, 0]);
});

test.each([
  ["some", 30_000, ["first", "second"]],
  ["all", 80_000, []],
])(
  "what comes after %s that waited gave way is not dealt on the barrier of those",
  async (_what, sizeBytes, left) => {
    const { dealt, createGroup, passBarriers } = createNode();
    const publish = createGroup("g");
    publish("opens", 1);
    publish("first", sizeBytes);
    publish("second", 1);
    if (sizeBytes < 50_000) publish("third", 50_000);
    await passBarriers();
    publish("overflows", 50_000);
    publish("late", 1);
    await passBarriers();
    const before = ["opens", ...left];
    expect(dealt).toEqual(before);
    await passBarriers();
    expect(dealt).toEqual([...before, "late"]);
  },
);

test("what the cursor is known to bring does not wait behind a barrier, to ask for the next", () => {
  const rows = new GroupRows();
  const { memoryQueues, createGroup } = createNode(rows);
  const publish = createGroup("g");
  publish("waits", 1);
  const { sizeBytes } = memoryQueues;
  vi.spyOn(rows, "start").mockReturnValue(new Map());
  publish("passes", 1);
  expect(memoryQueues.sizeBytes).toBe(sizeBytes);
});
