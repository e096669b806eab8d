// Rows of the table of sessions go from client to client; nothing else may.

import { expect, test } from "vitest";
import { SessionTable } from "../../../src/session/inspect/table.ts";
import { keyLevel } from "../../../src/session/keys.ts";
import { InterestTable } from "../../../src/store/pools/interest.ts";

const state = { cursor: new Map([[1, 5]]), inFlight: 2, dropped: 3 };
const createTable = () => new SessionTable(new InterestTable(() => 0));

test("an entry that is kept neither shows nor changes the session that has got its row", () => {
  const table = createTable();
  table.load("a", "ann", undefined);
  const kept = table.get("a");
  table.removed("a");
  table.load("b", "bob", undefined);
  table.addFilter(1, "b", "secret", undefined);
  kept?.learned(state);
  expect([kept?.clientId, kept?.listFilters(), kept?.state]).toEqual(["a", [], undefined]);
  expect(table.unknown().map(({ clientId }) => clientId)).toEqual(["b"]);
  table.load("a", "ann", state);
  expect(kept?.state?.dropped).toBe(3);
});

test("a session that was just looked up is not found in the one that has got its row", () => {
  const table = createTable();
  table.load("a", "ann", undefined);
  table.removed("a");
  table.load("b", "bob", undefined);
  expect(table.get("a")).toBeUndefined();
});

test("a session inherits nothing from the one that had its row", () => {
  const table = createTable();
  const elsewhere = { node: 2, start: "s" };
  table.followed(1, { clientId: "a/1", user: "ann", isLive: true, elsewhere });
  table.get("a/1")?.learned(state);
  table.leftBare("a/1");
  table.lostRow(keyLevel("a/1"), { live: true });
  table.removed("a/1");
  table.addFilter(1, "b", "t", undefined);
  const entry = table.get("b");
  expect([entry?.clientId, entry?.state, entry?.elsewhere]).toEqual(["", undefined, undefined]);
  table.load("b", "bob", undefined);
  expect([table.clientAt("b"), table.takeBare("b")]).toEqual(["b", false]);
  expect([table.size, table.countOf("ann"), table.countOf("bob")]).toEqual([1, 0, 1]);
});

test("client ids that keys escape or hash are listed as they are", () => {
  const table = createTable();
  const clientIds = ["%2f", "/", "x".repeat(5000), "温度"];
  for (const clientId of clientIds.toReversed()) table.load(clientId, undefined, state);
  expect([...table.behind("", "")].map(({ clientId }) => clientId)).toEqual(clientIds);
});
