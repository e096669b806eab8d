// In-flight records that share rows (docs/decisions/150-bundles.md).

import { expect, test } from "vitest";
import { World } from "../../support/session-world.ts";

/** It has been sent a backlog at these levels in one go, and has answered nothing. */
async function sent(levels: readonly (1 | 2)[]) {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("t", { qos: 2 });
  await s.drop();
  for (const [at, qos] of levels.entries()) await world.publish("p", "t", `m${at + 1}`, { qos });
  await s.connect();
  await world.advance(200);
  const keys = () => world.store.stateShards.flatMap((shard) => shard.keys());
  return { world, s, rowCount: () => keys().filter((key) => key.includes("/out/")).length };
}

async function resumed(world: World): Promise<string[]> {
  const s = await world.client("s").connect();
  await world.advance(200);
  return s.take();
}

test("a window of 96 takes three rows, which go with their last messages", async () => {
  const { world, s, rowCount } = await sent(Array(96).fill(1));
  expect(rowCount()).toBe(3);
  for (let id = 1; id < 64; id++) s.puback(id);
  await world.advance(200);
  expect(rowCount()).toBe(2);
});

test("each message of a row goes on from where it stood at a crash", async () => {
  const { world, s, rowCount } = await sent([2, 2, 1, 2, 1]);
  s.pubrec(1);
  s.pubrec(4);
  await world.advance(200);
  s.pubcomp(1);
  s.puback(3);
  await world.advance(200);
  expect(rowCount()).toBe(1);
  await world.crash();
  expect(await resumed(world)).toEqual([
    "pubrel 4",
    "publish 2 q2 dup t m2",
    "publish 5 q1 dup t m5",
  ]);
});

test("a purge leaves of a row the exchanges at QoS 2", async () => {
  const { world, s, rowCount } = await sent([2, 1, 2]);
  await s.drop();
  expect(rowCount()).toBe(1);
  await world.clock.complete(world.sessions.inspector.purge({}, { countMax: 9, dryRun: false }));
  expect(await resumed(world)).toEqual(["publish 1 q2 dup t m1", "publish 3 q2 dup t m3"]);
});

test("a session that a crash has left is listed with its messages, not its rows", async () => {
  const { world } = await sent([1, 2, 1]);
  await world.crash();
  const page = await world.clock.complete(world.sessions.inspector.list({}, { countMax: 9 }));
  expect(page.sessions).toMatchObject([{ inFlight: 3 }]);
});
