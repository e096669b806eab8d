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
