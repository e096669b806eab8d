// Retained messages that wait for room (docs/decisions/152-stalled-readers.md).

import { expect, test } from "vitest";
import { World } from "../../support/session-world.ts";

/** Any second page is too much. */
async function start(count: number): Promise<World> {
  const world = await World.start({ settings: { retainedHeldBytesMax: 1 } });
  for (let n = 0; n < count; n++) {
    await world.publish("p", `r/${n}`, `${n}`.padEnd(20_000), { retain: true });
  }
  return world;
}

/** With a window of one. */
async function reader(world: World, name: string, filter: string, expiryS: number) {
  const client = await world.client(name).connect({ expiryS, receiveMaximum: 1 });
  const got: string[] = [];
  const unacked: number[] = [];
  client.onPublish = ({ frame }, { packetId }) => {
    got.push(String(frame).trim());
    unacked.push(packetId);
  };
  await client.subscribe(filter, { qos: 1 });
  await world.advance(100);
  const ack = async (): Promise<void> => {
    for (const packetId of unacked.splice(0)) client.puback(packetId);
    await world.advance(100);
  };
  return { client, got, ack };
}

test.each([0, 1000])("who has had its page dropped gets each once: expiry %i", async (expiryS) => {
  const world = await start(30);
  const all = [await reader(world, "a", "r/+", expiryS), await reader(world, "b", "r/#", expiryS)];
  await world.publish("p", "r/live", "30");
  for (let n = 0; n < 31; n++) for (const { ack } of all) await ack();
  for (const { got } of all) {
    expect(got.map(Number).sort((a, b) => a - b)).toEqual([...Array(31).keys()]);
  }
  expect(world.sessions.counters.retainedPagesDropped).toBeGreaterThan(10);
});

test("a page counts once for all who wait with it, and no more when they have gone", async () => {
  const world = await start(30);
  const [a, b] = [await reader(world, "a", "r/+", 0), await reader(world, "b", "r/+", 0)];
  await a.client.drop();
  await b.client.unsubscribe("r/+");
  await reader(world, "c", "r/#", 0);
  expect(world.sessions.counters.retainedPagesDropped).toBe(0);
});

test.each([0, 1000])("stalled sessions do not drop pages in turn: expiry %i", async (expiryS) => {
  const world = await start(30);
  for (const filter of ["r/+", "r/#", "+/+"]) await reader(world, filter, filter, expiryS);
  await world.advance(5000);
  expect(world.sessions.counters.retainedPagesDropped).toBe(2);
});

test("live messages go on where all that is left of a page has been replaced", async () => {
  const world = await start(2);
  const { got, ack } = await reader(world, "a", "r/+", 0);
  await world.publish("p", "r/live", "one");
  await world.publish("p", "r/live", "two");
  await ack();
  await world.publish("p", `r/${1 - Number(got[0])}`, "new", { retain: true });
  await ack();
  expect(got.slice(1)).toEqual(["one", "two"]);
});

test("what was in flight at a reconnect is not left out of a later SUBSCRIBE", async () => {
  const world = await start(3);
  const { client, got, ack } = await reader(world, "a", "r/+", 1000);
  await client.drop();
  await client.connect({ receiveMaximum: 1 });
  for (let n = 0; n < 4; n++) await ack();
  got.length = 0;
  await client.subscribe("r/+", { qos: 1 });
  for (let n = 0; n < 4; n++) await ack();
  expect(got.sort()).toEqual(["0", "1", "2"]);
});
