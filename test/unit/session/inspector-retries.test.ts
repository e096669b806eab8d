// Orders of an operator against a client that always connects just before their turn.

import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { Inspector } from "../../../src/session/inspect/inspector.ts";
import { SessionTable } from "../../../src/session/inspect/table.ts";
import { createSessionCounters } from "../../../src/session/settings.ts";
import { InterestTable } from "../../../src/store/pools/interest.ts";

const all = { countMax: 1, dryRun: false };
const nothing = async () => undefined;
const session = {
  clientId: "s",
  claim: { incarnation: 1 },
  answered: nothing,
  detach: nothing,
  endLink: nothing,
};

test.each<[string, string, (inspector: Inspector) => Promise<unknown>]>([
  ["an end", "away", (inspector) => inspector.end({}, all)],
  ["an end", "connected", (inspector) => inspector.end({}, all)],
  ["a purge", "away", (inspector) => inspector.purge({}, all)],
  ["the removal of a filter", "away", (inspector) => inspector.removeSubscription("s", "t")],
])("%s gives up on a client that is %s between its turns", async (_, between, order) => {
  const context = { clock: new SimClock(), counters: createSessionCounters() };
  const table = new SessionTable(new InterestTable(() => 0));
  table.load("s", undefined, undefined);
  let [turns, isInTurn] = [0, false];
  const run = (_clientId: string, task: () => Promise<unknown>) => {
    if (++turns > 100) throw new Error("it never ends");
    isInTurn = true;
    return task().finally(() => {
      isInTurn = false;
    });
  };
  const attached = () => (isInTurn || between === "connected" ? session : undefined);
  const inspector = new Inspector({ context, table, attached, turnstile: { run } } as never);
  await expect(order(inspector)).rejects.toMatchObject({ code: "SESSION_CLIENT_RESTLESS" });
  expect([turns, context.counters.ordersGivenUp]).toEqual([8, 1]);
});
