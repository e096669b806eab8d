// Whom a node backs that may have lost the end of what it acknowledged.

import { expect, test } from "vitest";
import { Raft } from "../../../src/raft/core/raft.ts";
import { append, boot, empty, finish, longest, settings } from "../../support/raft-nodes.ts";

/** Holds entry 1 of term 1, and may have acknowledged up to 3. */
function doubter(voters = [1, 2, 3]): Raft {
  const found = {
    hardState: { term: 1, vote: 0, commit: 0 },
    entries: [empty(1, 1)],
    lost: { term: 1, index: 3 },
  };
  return new Raft(1, settings, longest, boot(voters, found));
}

function backs(raft: Raft, from: number, lastIndex: number, lastTerm = 1): boolean {
  raft.step({ type: "pre-vote", from, to: 1, term: 5, lastIndex, lastTerm, transfer: false });
  const answers = finish(raft).flatMap(({ messages }) => messages);
  return answers.some((answer) => answer.type === "pre-vote-resp" && answer.granted);
}

function winsWith(raft: Raft, ...others: number[]): boolean {
  raft.campaign();
  finish(raft);
  for (const from of others) {
    raft.step({ type: "vote-resp", from, to: 1, term: raft.term, granted: true });
  }
  return raft.role === "leader";
}

test("a log that holds what may be lost is backed at once", () => {
  expect(backs(doubter(), 2, 3)).toBe(true);
  expect(backs(doubter(), 2, 2, 2)).toBe(true);
});

test("a shorter log is backed only as the best of all voters", () => {
  const raft = doubter();
  expect(backs(raft, 2, 1)).toBe(false);
  expect(backs(raft, 3, 2)).toBe(true);
  expect(backs(raft, 2, 1)).toBe(false);
});

test("its own vote counts for it only as the best of all voters", () => {
  expect(winsWith(doubter(), 2)).toBe(false);
  expect(winsWith(doubter(), 2, 3)).toBe(true);
  const raft = doubter();
  for (const from of [2, 3]) backs(raft, from, 1);
  expect(winsWith(raft, 2)).toBe(true);
});

test("the only voter waits for nobody", () => {
  expect(winsWith(doubter([1]))).toBe(true);
});

test("the doubt ends when the entries are back, or one of a later term has come", () => {
  for (const entries of [[empty(2, 1), empty(3, 1)], [empty(2, 2)]]) {
    const raft = doubter();
    expect(raft.status().doubting).toBe(true);
    raft.step(append(2, 1, 1, entries));
    expect(raft.status().doubting).toBe(false);
  }
});

test("a voter that takes itself for a learner, and never asks, is heard by its vote", () => {
  const raft = doubter([1, 2]);
  expect([winsWith(raft, 2), winsWith(raft, 2)]).toEqual([false, true]);
});

test("a doubt holds a group up once anybody is heard, who may be a voter by a lost entry", () => {
  const raft = doubter([1, 2]);
  expect(raft.isHeldByDoubt).toBe(false);
  expect([backs(raft, 3, 2), raft.isHeldByDoubt]).toEqual([false, true]);
  raft.dropDoubt();
  expect([backs(raft, 3, 2), raft.isHeldByDoubt]).toEqual([true, false]);
});

test("a heartbeat does not commit an entry that is back because its successor was lost", () => {
  const found = {
    hardState: { term: 2, vote: 0, commit: 1 },
    entries: [empty(1, 1), empty(2, 1)],
    lost: { term: 2, index: 2 },
  };
  const raft = new Raft(1, settings, longest, boot([1, 2, 3], found));
  raft.step({ type: "heartbeat", from: 2, to: 1, term: 2, commit: 2, round: 0 });
  expect(raft.commit).toBe(1);
});
