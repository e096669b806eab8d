// What a leader sends while it looks for the place where the logs agree.

import { expect, test } from "vitest";
import type { Raft } from "../../../src/raft/core/raft.ts";
import type { Message } from "../../../src/raft/core/types.ts";
import { accept, command, finish, leaderOf } from "../../support/raft-nodes.ts";

function sentTo3(raft: Raft): Message[] {
  return finish(raft).flatMap(({ messages }) => messages.filter(({ to }) => to === 3));
}

function behindHeartbeat(raft: Raft): Message[] {
  raft.step({ type: "heartbeat-resp", from: 3, to: 1, term: raft.term, round: 0 });
  return sentTo3(raft);
}

test("a peer that answers heartbeats while it syncs a probe is not sent its entries again", () => {
  const raft = leaderOf([1, 2, 3]);
  accept(raft, 3, 1);
  raft.propose([command(1000)]);
  raft.noteUnreachable(3);
  const whole = [{ prevIndex: 1, entries: [{ index: 2 }] }];
  expect(sentTo3(raft)).toMatchObject(whole);
  for (let count = 0; count < 3; count++) {
    expect(behindHeartbeat(raft)).toMatchObject([{ prevIndex: 1, entries: [] }]);
  }
  // The first was lost after all.
  accept(raft, 3, 1);
  expect(sentTo3(raft)).toMatchObject(whole);
});

test("a connection that breaks before a new leader's first answer costs no snapshot", () => {
  const raft = leaderOf([1, 2, 3]);
  raft.propose([command(1), command(1)]);
  accept(raft, 2, 3);
  finish(raft);
  raft.takeSnapshot(3);
  raft.compact(2);
  raft.stepDown();
  raft.campaign();
  raft.step({ type: "vote-resp", from: 2, to: 1, term: 2, granted: true });
  finish(raft);
  raft.noteUnreachable(3);
  expect(behindHeartbeat(raft)).toMatchObject([{ type: "append", prevIndex: 3 }]);
});

test("a heartbeat names no commit beyond what its peer has acknowledged", () => {
  const raft = leaderOf([1, 2, 3]);
  accept(raft, 3, 1);
  raft.propose([command(1)]);
  accept(raft, 2, 2);
  finish(raft);
  raft.tick();
  expect(raft.commit).toBe(2);
  expect(sentTo3(raft)).toMatchObject([{ type: "heartbeat", commit: 1 }]);
});

test("a check of the quorum leaves a note of who had answered", () => {
  const raft = leaderOf([1, 2, 3]);
  accept(raft, 2, 1);
  while (raft.status().peers.some(({ active }) => active)) raft.tick();
  expect(raft.status().peers.map(({ wasActive }) => wasActive)).toEqual([true, false]);
});
