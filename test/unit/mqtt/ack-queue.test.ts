// Acks leave in the order of their packets, those of a row together.

import { expect, test } from "vitest";
import { noProperties } from "../../../src/mqtt/codec/properties.ts";
import { AckQueue } from "../../../src/mqtt/core/ack-queue.ts";
import { ackFirst } from "../../../src/mqtt/core/packet-sender.ts";

function createQueue(): { readonly queue: AckQueue; readonly left: string[] } {
  const left: string[] = [];
  const queue = new AckQueue(
    (_first, packetId, reasonCode) => left.push(`#${packetId} ${reasonCode}`),
    (packetIds, count) => left.push(`row of ${count} from #${packetIds[0]}`),
  );
  return { queue, left };
}

test("the acks of a row wait for what came before them", () => {
  const { queue, left } = createQueue();
  const before = queue.push(ackFirst.puback, 7);
  const row = queue.pushRow(ackFirst.puback, Uint16Array.of(1, 2, 3), 3);
  queue.completeRow(row, 3);
  expect(left).toEqual([]);
  queue.complete(before, 0x87, noProperties);
  expect(left).toEqual(["#7 135", "#1 0", "#2 0", "#3 0"]);
  expect(queue.length).toBe(0);
});

test("a row in front leaves in pieces, and then what waited behind it", () => {
  const { queue, left } = createQueue();
  const row = queue.pushRow(
    ackFirst.puback,
    Uint16Array.from({ length: 600 }, (_, at) => at + 1),
    600,
  );
  const behind = queue.push(ackFirst.pubrec, 9);
  queue.complete(behind, 0x10, noProperties);
  queue.completeRow(row, 600);
  expect(left).toEqual(["row of 512 from #1", "row of 88 from #513", "#9 16"]);
  expect(queue.length).toBe(0);
});

test("a row of PUBRECs leaves as PUBRECs", () => {
  const { queue, left } = createQueue();
  queue.completeRow(queue.pushRow(ackFirst.pubrec, Uint16Array.of(4, 5), 2), 2);
  expect(left).toEqual(["#4 0", "#5 0"]);
});
