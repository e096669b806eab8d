import { expect, test } from "vitest";
import { WritePace } from "../../../src/raft/host/write-pace.ts";

test("one long write, however many groups waited for it, is not the pace of a disk; two are", () => {
  const pace = new WritePace();
  pace.ended(0, 1);
  for (const sinceMs of [10, 20, 30]) pace.ended(sinceMs, 5_010);
  expect(pace.allowedMs).toBe(3);
  pace.ended(5_010, 9_010);
  expect(pace.allowedMs).toBe(12_000);
  pace.ended(9_010, 9_012);
  expect(pace.allowedMs).toBe(6);
});
