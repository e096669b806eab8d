import { expect, test, vi } from "vitest";
import { WriteWatch } from "../../../../src/raft/host/write-watch.ts";
import { defaultHostSettings as settings } from "../../../../src/raft/index.ts";

test("a flush that hangs is told in whole milliseconds", () => {
  const logger = { warn: vi.fn() };
  const host = { settings, logger, counters: {}, writePace: { allowedMs: 0 }, awakeMs: () => 0 };
  const parts = { raft: { stepDown: vi.fn() }, flights: { hangsMs: () => 9_000.25 } };
  new WriteWatch({ group: 1, node: 1 }, host as never, parts as never).stepDownIfHung();
  expect(logger.warn).toHaveBeenCalledWith("raft.flush_hangs", { group: 1, hangsMs: 9_000 });
});
