// A look at all sessions shares the event loop, also the first one, which has to sort them.

import { expect, test, vi } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { SessionColumns } from "../../../src/session/inspect/columns.ts";
import { Inspector } from "../../../src/session/inspect/inspector.ts";
import { SessionTable } from "../../../src/session/inspect/table.ts";
import { InterestTable } from "../../../src/store/pools/interest.ts";

test.each<[string, (inspector: Inspector) => Promise<unknown>]>([
  ["list", (inspector) => inspector.list({ clientIdPrefix: "none" }, { countMax: 1 })],
  ["count of subscriptions", (inspector) => inspector.subscriptionCount("none")],
])("the first %s of very many sessions reads a slice of their names a turn", async (_, look) => {
  const clock = new SimClock();
  const table = new SessionTable(new InterestTable(() => 0));
  for (let n = 0; n < 10_000; n++) table.load(`c${n}`, undefined, undefined);
  const inspector = new Inspector({ context: { clock }, table } as never);
  using names = vi.spyOn(SessionColumns.prototype, "clientOf");
  using turns = vi.spyOn(clock, "soon");
  await clock.complete(look(inspector));
  const ends = [0, ...turns.mock.invocationCallOrder, names.mock.invocationCallOrder.at(-1)!];
  const begin = names.mock.invocationCallOrder[0]!;
  const inTurns = ends.slice(1).map((end, at) => end - Math.max(begin, ends[at]!));
  expect(names.mock.calls.length).toBeGreaterThanOrEqual(10_000);
  expect(Math.max(...inTurns)).toBeLessThan(2000);
});
