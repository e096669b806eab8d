// Entries that only the host's disk has.

import { expect, test } from "vitest";
import { RaftLog } from "../../../src/raft/core/log.ts";
import { Raft } from "../../../src/raft/core/raft.ts";
import type { RaftSettings } from "../../../src/raft/core/types.ts";
import {
  accept,
  boot,
  command,
  empty,
  finish,
  leaderOf,
  longest,
  settings,
} from "../../support/raft-nodes.ts";

const none = { entries: 0, bytes: 0 };
const plenty = { entries: 100, bytes: 10_000 };
const loaded = (raft: Raft): number[] => raft.entries().map(({ index }) => index);

function appliedLog(...terms: number[]): RaftLog {
  const entries = terms.map((term, at) => empty(at + 1, term));
  const log = new RaftLog({ index: 0, term: 0 }, entries);
  log.commit = log.handedOut = log.applied = terms.length;
  return log;
}

/** Has applied 1 to 6, of 100 bytes each from 2 on. Node 3 has not answered yet. */
function leaderAhead(changes: Partial<RaftSettings> = {}): Raft {
  const raft = leaderOf([1, 2, 3], changes);
  raft.propose(Array.from({ length: 5 }, () => command(68)));
  finish(raft);
  accept(raft, 2, 6);
  finish(raft);
  return raft;
}

/** The indexes of each append. */
function sentTo3(raft: Raft): Array<number[] | string> {
  return finish(raft)
    .flatMap(({ messages }) => messages.filter(({ to }) => to === 3))
    .map((sent) => (sent.type === "append" ? sent.entries.map(({ index }) => index) : sent.type));
}

test("terms outlive their entries, until a cut or a snapshot", () => {
  const log = appliedLog(1, 1, 3, 4, 4, 6);
  const terms = () => [0, 1, 2, 3, 4, 5, 6, 7].map((index) => log.termAt(index) ?? "-").join("");
  log.unload(4, plenty);
  expect([terms(), log.tail(0).length]).toEqual(["0113446-", 2]);
  log.unload(6, plenty);
  expect([terms(), log.lastIndex, log.lastTerm]).toEqual(["0113446-", 6, 6]);
  log.compactTo(3);
  expect([terms(), log.storedIndex]).toEqual(["---3446-", 6]);
  log.restore({ index: 7, term: 8 });
  log.unload(7, none);
  expect([terms(), log.storedIndex]).toEqual(["-------8", 7]);
});

test.each(["applied", "persisted"] as const)("what is not %s stays in memory", (stage) => {
  const log = appliedLog(1, 1, 1);
  log[stage] = 2;
  log.unload(3, none);
  expect(log.tail(0)).toEqual([empty(3, 1)]);
});

test("a leader keeps the newest that a peer lacks, within both limits", () => {
  const raft = leaderAhead();
  accept(raft, 3, 1);
  raft.unload(plenty);
  expect(loaded(raft)).toEqual([2, 3, 4, 5, 6]);
  raft.unload({ ...plenty, entries: 4 });
  expect(loaded(raft)).toEqual([3, 4, 5, 6]);
  raft.unload({ ...plenty, bytes: 200 });
  expect(loaded(raft)).toEqual([5, 6]);
  raft.stepDown();
  raft.unload(plenty);
  expect(loaded(raft)).toEqual([]);
});

test("a peer gets what was unloaded from the host, within its window, and then the rest", () => {
  const raft = leaderAhead({ appendEntriesMax: 2, inflightMessagesMax: 1 });
  const disk = raft.entries();
  raft.unload({ ...plenty, entries: 2 });
  expect(raft.lacks()).toEqual([]);
  accept(raft, 3, 1);
  expect(sentTo3(raft).flat()).toEqual([]);
  expect(raft.lacks()).toEqual([{ node: 3, fromIndex: 2, toIndex: 6, inflightBytes: 0 }]);
  raft.sendStored(3, disk.slice(2, 4));
  raft.sendStored(9, disk.slice(1, 4));
  expect(sentTo3(raft)).toEqual([]);
  raft.sendStored(3, disk.slice(1, 4));
  expect([sentTo3(raft), raft.lacks()]).toEqual([[[2, 3]], []]);
  accept(raft, 3, 3);
  expect(raft.lacks()).toMatchObject([{ fromIndex: 4 }]);
  raft.sendStored(3, disk.slice(3, 4));
  accept(raft, 3, 4);
  expect(sentTo3(raft)).toEqual([[4], [5, 6]]);
});

test("what was cut is not asked of the host", () => {
  const raft = leaderAhead();
  raft.unload(none);
  accept(raft, 3, 1);
  raft.takeSnapshot(2);
  raft.compact(2);
  expect([raft.lacks(), sentTo3(raft)]).toEqual([[], ["snapshot"]]);
});

test("abridged entries are sent to nobody", () => {
  const entries = [empty(1, 1), empty(2, 1)];
  const raft = new Raft(1, settings, longest, boot([1, 3], { entries, abridgedIndex: 2 }));
  raft.campaign();
  finish(raft);
  const envelope = { from: 3, to: 1, term: raft.term };
  raft.step({ type: "vote-resp", granted: true, ...envelope });
  finish(raft);
  const hint = { hintIndex: 0, hintTerm: 0, commit: 0 };
  raft.step({ type: "append-resp", rejected: true, index: 2, ...hint, ...envelope });
  expect(sentTo3(raft)).toEqual([[]]);
  accept(raft, 3, 0);
  expect(raft.lacks()).toMatchObject([{ fromIndex: 1, toIndex: 3 }]);
});

test("what replaces an abridged entry is whole", () => {
  const log = new RaftLog({ index: 0, term: 0 }, [empty(1, 1), empty(2, 1)]);
  log.storedIndex = 2;
  log.truncateFrom(2);
  expect(log.storedIndex).toBe(1);
});
