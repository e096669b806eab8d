// What subscribers of another node miss while it is not reached is counted, and told in the log.

import { expect, test } from "vitest";
import { RoutesWorld, wanted } from "../../../support/routes-world.ts";

/** Node 2 has a client that wants `t`. */
async function start(takes: "all" | "unstored" | "dealt" = "all") {
  const world = new RoutesWorld();
  const [one, two] = [world.broker(1), world.broker(2)];
  const client = two.client(takes === "dealt" ? "$share/g/t" : "a", takes);
  two.routes.live.set(client, wanted("t"));
  await world.clock.advance(1_000);
  const cut = (isLost: boolean, ms: number) => {
    world.way(1, 2).lost = isLost;
    world.way(2, 1).lost = isLost;
    return world.clock.advance(ms);
  };
  return { world, one, two, client, cut };
}

const lost = { event: "broker.peer_lost", node: 2 };

test("what was on its way when a node fell silent is counted, and not what had come", async () => {
  const { world, one, cut } = await start();
  one.publish("t", "comes");
  await world.clock.advance(500);
  await cut(true, 0);
  one.publish("t", "on its way");
  await world.clock.advance(3_000);
  expect(one.counters.routedLost).toBe(1);
});

test("what a node wanted is counted while it is away, and told once when it is back", async () => {
  const { world, one, two, client, cut } = await start();
  await cut(true, 3_000);
  for (const topic of ["t", "t", "other"]) one.publish(topic, "missed");
  expect(one.counters.routedLost).toBe(2);
  await cut(false, 1_000);
  one.publish("t", "comes");
  await world.clock.advance(600_000);
  expect([client.got, one.counters.routedLost, one.trie.targetCount]).toEqual([["comes"], 2, 1]);
  expect(one.warnings).toEqual([lost, { event: "broker.peer_missed", node: 2, messages: 2 }]);
  expect(two.warnings).toEqual([{ ...lost, node: 1 }]);
});

test("no message goes uncounted at any moment of a loss and a return", async () => {
  const { one, client, cut } = await start();
  for (let ms = 0; ms < 5_000; ms++) {
    one.publish("t", "v");
    await cut(ms < 3_000, 1);
  }
  await cut(false, 1_000);
  expect(client.got.length).toBeGreaterThan(1_000);
  // One had come, and the beat that said so was lost.
  expect(client.got.length + one.counters.routedLost).toBe(5_000 + 1);
});

test("what a node wanted still counts when it is lost again before it has told all", async () => {
  const { world, one, two, client, cut } = await start();
  const topics = Array.from({ length: 700 }, (_, at) => `${"x".repeat(1_000)}${at}`);
  for (const topic of topics) two.routes.live.set(client, wanted(topic));
  await world.clock.advance(100);
  await cut(true, 3_000);
  while (one.routes.filterCount === 0) await cut(false, 1);
  expect(one.routes.knows(2)).toBe(false);
  await cut(true, 3_000);
  for (const topic of topics) one.publish(topic, "missed");
  await cut(false, 1_000);
  expect(one.warnings.at(-1)).toEqual({ event: "broker.peer_missed", node: 2, messages: 700 });
  expect(one.trie.targetCount).toBe(1);
});

test("what comes to a durable session by its cursor is not counted", async () => {
  const { one, cut } = await start("unstored");
  await cut(true, 3_000);
  one.publish("t", "stored", { stored: true });
  one.publish("t", "unstored", { qos: 0 });
  expect(one.counters.routedLost).toBe(1);
});

test("a message of a shared group is counted only where no member is left to take it", async () => {
  const { one, cut } = await start("dealt");
  await cut(true, 3_000);
  one.publish("t", "missed");
  const member = one.client("$share/g/t", "dealt");
  one.routes.live.set(member, wanted("t"));
  for (const value of ["a", "b"]) one.publish("t", value);
  one.routes.live.removeAll(member);
  one.publish("t", "missed");
  expect([member.got, one.counters.routedLost]).toEqual([["a", "b"], 2]);
});

test.each(["all", "dealt"] as const)(
  "a node that stays away is forgotten, and the log says that counting ends: %s",
  async (takes) => {
    const { world, one, cut } = await start(takes);
    await cut(true, 3_000);
    one.publish("t", "counted");
    await world.clock.advance(300_000);
    one.publish("t", "not counted");
    expect([one.counters.routedLost, one.trie.targetCount]).toEqual([1, 0]);
    expect(one.warnings).toEqual([lost, { event: "broker.peer_forgotten", node: 2, messages: 1 }]);
  },
);
