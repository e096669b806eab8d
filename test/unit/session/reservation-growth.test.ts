// How many packet ids a renewal reserves.

import { expect, test } from "vitest";
import { Reservation } from "../../../src/session/core/reservation.ts";

test("a reservation grows with what its connection takes, up to a quarter of all ids", () => {
  const none = new Map<number, number>();
  const times = { sentUntil: none, doubtUntil: none };
  const stored = { exact: true, next: 50_000, reservedEnd: 50_000, ...times };
  const reservation = new Reservation({ windowMax: 10, sentAheadUs: 1 }, stored);
  const sizes = Array.from({ length: 10 }, () => {
    const record = reservation.renewal({ tail: none, wallUs: 0 }, none);
    reservation.committed(record);
    while (reservation.take(() => false) !== undefined);
    return record.reservedEnd - record.next;
  });
  expect(sizes).toEqual([256, 256, 512, 1024, 2048, 4096, 8192, 16_384, 16_384, 16_384]);
});
