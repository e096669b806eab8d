// Bodies of what an earlier connection left unfinished, while the first of them finds no room.

import { expect, test, vi } from "vitest";
import { World } from "../../support/session-world.ts";

test("a body that is gone is asked for once, though its message waits behind another", async () => {
  const world = await World.start({ machineSeed: 1 });
  const { anyStore: store, clock } = world;
  await world.publish("p", "a", "kept", { retain: true });
  const s = await world.client("s").connect();
  await s.subscribe("a", { qos: 2 });
  await world.advance(500);
  await world.publish("p", "a", "gone", { qos: 2 });
  await world.advance(500);
  await s.drop();
  await clock.complete(store.rotate());
  await world.advance(500);
  await clock.complete(store.dropUntil(clock.wallUs()));
  const fetch = store.fetch.bind(store);
  let reads = 0;
  // Else a fault would hang the test.
  const never = new Promise<never>(() => undefined);
  vi.spyOn(store, "fetch").mockImplementation((refs) => (++reads < 1000 ? fetch(refs) : never));
  s.take();
  s.room = 0;
  await s.connect();
  await world.advance(500);
  s.drain();
  await world.advance(500);
  expect([reads, s.take()]).toEqual([1, ["publish 1 q1 dup retain a kept", "pubrel 2"]]);
});

test("PUBREC for a retained message that is not sent again yet costs no other its body", async () => {
  const world = await World.start({ machineSeed: 1 });
  await world.publish("p", "r", "kept", { qos: 2, retain: true });
  const s = await world.client("s").connect();
  await s.subscribe("a");
  for (let n = 1; n <= 65; n++) await world.publish("p", "a", `${n}`);
  await s.subscribe("r", { qos: 2 });
  await world.advance(500);
  for (const text of ["67", "68"]) await world.publish("p", "a", text);
  await s.drop();
  await s.connect({ hold: true });
  s.take();
  s.session!.open();
  s.pubrec(66);
  await world.advance(500);
  const resent = s.take().filter((line) => line.startsWith("publish"));
  expect(resent.slice(65)).toEqual(["publish 67 q1 dup a 67", "publish 68 q1 dup a 68"]);
});
