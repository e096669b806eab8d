// Entries that are handed to the disk again while a snapshot is on its way.

import { expect, test } from "vitest";
import { Raft } from "../../../src/raft/core/raft.ts";
import type { Entry, RaftBoot } from "../../../src/raft/core/types.ts";
import { append, boot, empty, finish, longest, settings } from "../../support/raft-nodes.ts";

const tail = [empty(1, 1), empty(2, 1)];
const plenty = 1_000;

function follower(changes: Partial<RaftBoot> = {}): Raft {
  const hardState = { term: 1, vote: 0, commit: 0 };
  const raft = new Raft(
    1,
    settings,
    longest,
    boot([1, 2, 3], { hardState, entries: tail, ...changes }),
  );
  finish(raft);
  return raft;
}

const written = (raft: Raft): Entry[] => finish(raft).flatMap(({ entries }) => entries);

test("the tail is written again as it was, once at a time, and is not durable meanwhile", () => {
  const raft = follower();
  raft.rewriteTail(3, plenty);
  const ready = raft.ready()!;
  expect([ready.entries, raft.persisted, raft.lastIndex]).toEqual([tail, 0, 2]);
  raft.rewriteTail(3, plenty);
  expect(raft.ready()).toBeUndefined();
  raft.advance({ persisted: ready.number });
  expect(raft.persisted).toBe(2);
});

test("not where the majority that has the snapshot may count this node", () => {
  const raft = follower();
  raft.rewriteTail(2, plenty);
  expect(written(raft)).toEqual([]);
});

test("not where it is too large", () => {
  const raft = follower();
  raft.rewriteTail(3, 63);
  expect(written(raft)).toEqual([]);
});

test("not behind what could be cut", () => {
  const raft = follower();
  raft.step({ ...append(1, 2, 1, []), commit: 1 } as ReturnType<typeof append>);
  finish(raft);
  raft.rewriteTail(3, plenty);
  expect(written(raft)).toEqual([]);
});

const configuration = { voters: [1, 2], learners: [] };
const change: Entry = {
  kind: "membership",
  index: 3,
  term: 1,
  configuration,
  change: { op: "remove", node: 3 },
};

test.each([
  ["a change of members", { entries: [...tail, change] }],
  ["a repair", { repairing: true }],
  ["entries that only the disk has whole", { abridgedIndex: 1 }],
] as const)("not with %s", (_, changes) => {
  const raft = follower(changes);
  raft.rewriteTail(9, plenty);
  expect(written(raft)).toEqual([]);
});

test("a crash within it elects nobody by a change of members that a later term has outdated", () => {
  const voters = [1, 2, 3, 4];
  const hardState = { term: 2, vote: 0, commit: 0 };
  const start = (entries: Entry[]) =>
    new Raft(1, settings, longest, boot(voters, { hardState, entries }));
  // 4 has removed 2 in term 1, and told nobody. 2 has committed entry 2 with 1 and 3; then it has
  // removed 4, and gone on with 3 alone. To 4, the vote of 1 makes a majority.
  const entries = [empty(1, 1), empty(2, 2)];
  const raft = start(entries);
  raft.rewriteTail(9, plenty);
  const firstFlush = written(raft).slice(0, 1);
  const restarted = start(firstFlush.length > 0 ? firstFlush : entries);
  const request = { from: 4, to: 1, term: 3, lastIndex: 2, lastTerm: 1, transfer: false };
  restarted.step({ type: "vote", ...request });
  const answers = finish(restarted).flatMap(({ messagesAfterSync }) => messagesAfterSync);
  expect(answers).toMatchObject([{ type: "vote-resp", granted: false }]);
});
