import { expect, test } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { Board, type BoardParts } from "../../../src/cluster/board.ts";
import { encodeBoardNote } from "../../../src/cluster/core/board-codec.ts";
import type { GroupStatus } from "../../../src/raft/index.ts";

test("a node without a vote goes back to its epoch when a later one has fallen silent", async () => {
  const clock = new SimClock();
  const configuration = { voters: [1, 2, 3], learners: [] };
  const standing = { group: 9, term: 1, commit: 0, configurationIndex: 0, configuration };
  const own = { ...standing, epoch: 1, lastTerm: 0, leader: 0, state: "up" };
  const host = { status: () => [own], group: () => ({ ...own, status: () => own }) };
  const machine = { roster: { sites: new Map() } };
  const parts = { node: 4, host, machine, clock, logger: silentLogger } as unknown as BoardParts;
  const board = new Board(parts);
  const leaderBehind = (from: number, epoch: number): number => {
    parts.machine.onBoard!(from, encodeBoardNote({ led: [{ ...standing, epoch }], ready: [] }));
    return board.leaderOf(9);
  };
  // Cut off, it hears first of a recovery by mistake, whose node is then stopped.
  await clock.advance(11_000);
  expect([leaderBehind(3, 2), leaderBehind(1, 1)]).toEqual([3, 3]);
  await clock.advance(4_000);
  expect(leaderBehind(1, 1)).toBe(1);
  board.close();
});

test("a learner that has stopped saying that it is ready is ready no more", async () => {
  const clock = new SimClock();
  const machine = { roster: { sites: new Map() } };
  const parts = { node: 1, host: { status: () => [] }, machine, clock } as unknown as BoardParts;
  const board = new Board(parts);
  const status = { group: 9, configurationIndex: 5 } as GroupStatus;
  parts.machine.onBoard!(4, encodeBoardNote({ led: [], ready: [[9, 5]] }));
  await clock.advance(500);
  expect(board.isReady(4, status)).toBe(true);
  await clock.advance(500);
  expect(board.isReady(4, status)).toBe(false);
  board.close();
});
