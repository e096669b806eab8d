// What retention or a quota took before a reader got it is counted once.

import { expect, test } from "vitest";
import { decodeCursor, decodeIds } from "../../../src/session/core/records.ts";
import { groupKeys } from "../../../src/session/keys.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { World } from "../../support/session-world.ts";

test.each(["t", "$share/g/t"])("a loss of %s is not told again behind a crash", async (filter) => {
  const world = await World.start({ machineSeed: 1 });
  const s = await world.client("s").connect();
  await s.subscribe(filter);
  await s.disconnect();
  for (let n = 1; n <= 5; n++) await world.publish("p", "t", `m${n}`);
  const store = world.anyStore as LocalStore;
  await world.clock.complete(store.rotate());
  await world.clock.complete(store.dropUntil(world.clock.wallUs()));
  await s.connect();
  await world.advance(2_000);
  expect(world.sessions.counters.missed).toBe(5);
  await world.crash();
  await s.connect();
  await world.advance(2_000);
  expect(world.sessions.counters.missed).toBe(0);
});

test("a shared group forgets its places in dropped databases, and no others", async () => {
  const shared = "$share/g/#";
  const world = await World.start({ machineSeed: 1 });
  const { clock } = world;
  const operator = () => (world.anyStore as LocalStore).operator;
  await clock.complete(operator().createDatabase({ name: "d", shards: 2, topics: ["d"] }));
  const s = await world.client("s").connect();
  s.autoAck = true;
  await s.subscribe(shared);
  for (const topic of ["d", "t"]) await world.publish("p", topic, "acked");
  await world.advance(200);
  // It leaves doubts of what may have been sent, by shard too.
  await world.crash();
  await clock.complete(operator().dropDatabase("d", { force: true }));
  await s.connect();
  await world.publish("p", "t", "later");
  await world.advance(200);

  const keys = groupKeys(shared);
  const read = async (key: string) =>
    (await clock.complete(world.anyStore.state(shared).get(key)))!.value;
  const { positions } = decodeCursor(await read(keys.cursor));
  const { sentUntil, doubtUntil } = decodeIds(await read(keys.ids));
  const named = new Set([positions, sentUntil, doubtUntil].flatMap((times) => [...times.keys()]));
  expect(named).toEqual(new Set(world.anyStore.logShards));
  s.take();
  await world.restart();
  await s.connect();
  await world.advance(200);
  expect(s.take()).toEqual([]);
});
