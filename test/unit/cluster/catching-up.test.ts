import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { catchUpAll } from "../../../src/cluster/catching-up.ts";
import type { RaftHost } from "../../../src/raft/index.ts";

/** Node 1 with one group, whose reads are answered only while `isLevel`. */
function waiting(given: { state?: string; voters?: number[]; isLevel?: boolean }) {
  const now = { state: "up", voters: [1, 2, 3], isLevel: true, ...given };
  const status = () => ({ group: 7, state: now.state, configuration: { voters: now.voters } });
  const read = () => new Promise((resolve) => now.isLevel && resolve(1));
  const group = { id: 7, node: 1, leader: 2, status, read };
  const host = { status: () => [status()], group: () => group } as unknown as RaftHost;
  const [clock, stop] = [new SimClock(), new AbortController()];
  const result: boolean[] = [];
  void catchUpAll(host, clock, stop.signal).then((isLevel) => result.push(isLevel));
  return { now, clock, stop, result };
}

test.each([{ isLevel: false }, { state: "repairing" }, { state: "failed" }])(
  "a member has not caught up while a group is %j",
  async (given) => {
    const { now, clock, result } = waiting(given);
    await clock.advance(20_000);
    expect(result).toEqual([]);
    Object.assign(now, { state: "up", isLevel: true });
    await clock.advance(1_000);
    expect(result).toEqual([true]);
  },
);

test("a group in which it has no vote is not waited for", async () => {
  const { clock, result } = waiting({ voters: [2, 3, 4], isLevel: false });
  await clock.advance(1);
  expect(result).toEqual([true]);
});

test("a member that is stopped meanwhile has not caught up", async () => {
  const { clock, stop, result } = waiting({ isLevel: false });
  stop.abort();
  await clock.advance(10_000);
  expect(result).toEqual([false]);
});
