import { expect, test } from "vitest";
import { MemberChoice } from "../../../src/session/groups/strategy.ts";
import type { SharedStrategy } from "../../../src/session/settings.ts";
import { makeTtv } from "../store/blocks.ts";

/** Who takes each of twelve messages of as many topics, from four publishers in turn; nobody acks. */
function deal(strategy: SharedStrategy, inFlight = [0, 0, 0]): string {
  const members = inFlight.map((inFlightCount, at) => ({ clientId: "abc"[at]!, inFlightCount }));
  const choice = new MemberChoice(strategy);
  let takers = "";
  for (let n = 0; n < 12; n++) {
    const ttv = makeTtv({ topic: `t/${n}`, publisher: `p${n % 4}` });
    const frame = Buffer.from(ttv.frame);
    const at = choice.first(members, { ...ttv, frame, form: "raw", qos: 1, retain: false });
    choice.took(members, at);
    members[at]!.inFlightCount++;
    takers += members[at]!.clientId;
  }
  return takers;
}

test("least_inflight fills up those who have least, then takes turns", () => {
  expect(deal("least_inflight", [4, 0, 2])).toBe("bbcbcbcabcab");
});

test("sticky stays with one member", () => {
  expect(deal("sticky")).toBe("a".repeat(12));
});

test("hash_client keeps a publisher with one member, and not all with the same", () => {
  const takers = deal("hash_client");
  expect(takers).toBe(takers.slice(0, 4).repeat(3));
  expect(new Set(takers).size).toBeGreaterThan(1);
});

/** Members that count how often they are looked at. */
function watched(inFlight: readonly number[]) {
  const seen = { reads: 0 };
  const members = inFlight.map((count, at) => ({
    get clientId() {
      seen.reads++;
      return `c${at}`;
    },
    get inFlightCount() {
      seen.reads++;
      return count;
    },
  }));
  return { seen, members };
}

const stored = makeTtv({ topic: "t" });
const frame = Buffer.from(stored.frame);
const message = { ...stored, frame, form: "raw", qos: 1, retain: false } as const;

test("least_inflight reads each count once, and none behind an idle member", () => {
  const busy = watched([3, 2, 1, 1, 2]);
  expect(new MemberChoice("least_inflight").first(busy.members, message)).toBe(2);
  expect(busy.seen.reads).toBe(5);
  const idle = watched([3, 0, 1, 0, 2]);
  expect(new MemberChoice("least_inflight").first(idle.members, message)).toBe(1);
  expect(idle.seen.reads).toBe(2);
});

test("sticky does not search for its member while members stay the same", () => {
  const { seen, members } = watched([0, 0, 0, 0, 0]);
  const choice = new MemberChoice("sticky");
  choice.took(members, 4);
  choice.first(members, message);
  seen.reads = 0;
  expect(choice.first(members, message)).toBe(4);
  choice.took(members, 4);
  expect(seen.reads).toBe(0);
});

test("sticky follows its member when others leave, and takes another when it leaves", () => {
  const { members } = watched([0, 0, 0, 0, 0]);
  const choice = new MemberChoice("sticky");
  choice.took(members, 2);
  expect(choice.first(members, message)).toBe(2);
  members.shift();
  expect(choice.first(members, message)).toBe(1);
  members.splice(1, 1);
  choice.took(members, 2);
  expect(choice.first(members, message)).toBe(2);
});
