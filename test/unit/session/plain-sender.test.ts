// Rows of plain messages in flight: their ids, their acks, and what a checkpoint keeps of them.

import { expect, test, vi } from "vitest";
import { InFlightTable } from "../../../src/session/core/in-flight.ts";
import type { Outlet } from "../../../src/session/core/outlet.ts";
import { PacketIds } from "../../../src/session/core/packet-ids.ts";
import { PlainSender } from "../../../src/session/core/plain-sender.ts";
import { Window } from "../../../src/session/core/window.ts";
import type { TtvRun } from "../../../src/store/index.ts";

function open() {
  const outlet = { publishRun: () => true, changed: vi.fn(), count: vi.fn() } as unknown as Outlet;
  const [ids, table, window] = [new PacketIds(), new InFlightTable(1), new Window(65_535, 1e9)];
  const sender = new PlainSender({ outlet, ids, window, table, durable: true });
  /** A run of shard 1, from 100 µs on; returns how many have left. */
  const send = (count: number, subscriptionIds: number[] = []): number => {
    const ref = { shard: 1, generation: 1, stream: 1 };
    const run = { count, ref, frameStart: (at: number) => at, timeUs: (at: number) => 100 + at };
    return sender.sendOwed(run as TtvRun, { dup: false, subscriptionIds }, count);
  };
  return { sender, ids, table, send };
}

test.each([
  ["in the ring", false],
  ["with a record", true],
])("ids that have come round make no row over one that is in flight %s", (_, isRecorded) => {
  const { sender, ids, send } = open();
  send(3);
  sender.ackedEach(Uint16Array.of(1, 2), 0, 2);
  if (isRecorded) sender.record();
  ids.rewind(65_536);
  expect([send(3), send(2)]).toEqual([0, 2]);
});

test("an ack of an id that is not in flight takes no other out of its place", () => {
  const { sender, send } = open();
  send(2);
  expect(sender.ackedEach(Uint16Array.of(1, 2 + 4096), 0, 2)).toBe(1);
  expect(sender.has(2)).toBe(true);
});

test("a message has none of the identifiers of the one that had its place before", () => {
  const { sender, ids, table, send } = open();
  send(1, [7]);
  sender.acked(1);
  ids.rewind(65_536);
  send(1);
  sender.record();
  expect(table.get(1)?.identifiers).toEqual([]);
});

test("the cursor of a checkpoint that leaves them out lies just before the oldest", () => {
  const { sender, send } = open();
  send(3);
  sender.acked(1);
  expect(sender.leaveOut(new Map([[1, 102]]))).toEqual(new Map([[1, 100]]));
});

test("a row has no more messages than there are places for their ids", () => {
  expect(open().send(2000)).toBe(1024);
});
