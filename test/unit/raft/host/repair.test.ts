import { expect, test, vi } from "vitest";
import { Repair, RepairRun } from "../../../../src/raft/host/repair.ts";

test("a repair is done when the index of this life's answer is applied and on the disk, not before", () => {
  const repair = new Repair("repair.2.77", 5, () => undefined);
  expect(repair.isDone(100, 100)).toBe(false);
  expect(repair.takes("repair.1.33", 3)).toBe(false);
  expect(repair.isDone(100, 100)).toBe(false);
  expect(repair.takes("repair.2.77", 10)).toBe(true);
  // A later answer of the same life asks for no more than the first.
  expect(repair.takes("repair.2.77", 20)).toBe(true);
  expect(repair.isDone(9, 10)).toBe(false);
  expect(repair.isDone(10, 9)).toBe(false);
  expect(repair.isDone(10, 10)).toBe(true);
});

test("the record that ends a repair has the term of the entry before it, not the member's", () => {
  const mark = vi.fn();
  const host = { random: { below: () => 7 }, settings: { raft: { electionTicks: 5 } } };
  const parts = {
    raft: { term: 2, persisted: 3, status: () => ({ lastTerm: 1 }) },
    disk: { mark },
    record: { meta: { incarnation: 2 } },
    snapshots: { index: 1 },
    isUp: () => true,
    appliedIndex: () => 1,
  };
  const run = new RepairRun(host as never, parts as never);
  run.begin();
  run.takes("repair.2.7", 1);
  run.proceed();
  expect(mark).toHaveBeenCalledWith(1, expect.any(Function));
});
