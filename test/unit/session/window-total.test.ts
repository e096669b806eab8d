// What is in flight to all clients together (docs/decisions/152-stalled-readers.md).

import { expect, test, vi } from "vitest";
import { messageBytes, ownBytesMax } from "../../../src/session/core/window.ts";
import { World } from "../../support/session-world.ts";

/** A message counts as one KiB. */
const payload = "x".repeat(1024 - messageBytes);
const ownCount = ownBytesMax / 1024;
const totalCount = 128;

const start = () => World.start({ settings: { inflightTotalBytesMax: totalCount * 1024 } });
const countedOf = (world: World): number => world.sessions.totals.windowTotal.sizeBytes / 1024;

type Kind = { readonly expiryS: number; readonly qos: 1 | 2; readonly isShared?: boolean };
const durable: Kind = { expiryS: 1000, qos: 1 };

/** It is owed so many, and acks when it is told to. */
async function reader(world: World, name: string, count: number, kind = durable) {
  const { expiryS, qos, isShared } = kind;
  const client = await world.client(name).connect({ expiryS });
  const unacked: number[] = [];
  client.onPublish = (_, { packetId }) => void unacked.push(packetId);
  await client.subscribe(isShared ? `$share/g/${name}` : name, { qos });
  const publish = async (more: number, text = payload): Promise<void> => {
    const all = Array.from({ length: more }, () => world.publishLater("p", name, text, { qos }));
    await world.clock.complete(Promise.all(all));
    await world.advance(200);
  };
  const ack = async (): Promise<void> => {
    for (const packetId of unacked.splice(0)) client.puback(packetId);
    await world.advance(200);
  };
  await publish(count);
  return { client, unacked, publish, ack };
}

async function crowd(world: World, kind = durable) {
  const all = [];
  for (let n = 0; n < 8; n++) all.push(await reader(world, `s${n}`, 100, kind));
  return all;
}

test.each<Kind>([
  durable,
  { expiryS: 1000, qos: 2 },
  { expiryS: 0, qos: 2 },
  { expiryS: 1000, qos: 1, isShared: true },
  { expiryS: 0, qos: 1, isShared: true },
])("who never acks has half of the total, and gives it back at the end: %o", async (kind) => {
  const world = await start();
  const all = await crowd(world, kind);
  expect(all.flatMap(({ unacked }) => unacked).length).toBe(totalCount / 2 + 8 * ownCount);
  expect(countedOf(world)).toBe(totalCount / 2);
  expect(world.sessions.counters.inflightTotalFull).toBe(8);
  for (const { client } of all) await client.drop();
  expect(countedOf(world)).toBe(0);
});

test("beside those who never ack a window grows with its acks, within the total", async () => {
  const world = await start();
  await crowd(world);
  const { unacked, ack } = await reader(world, "r", 400);
  expect(unacked.length).toBe(ownCount);
  await ack();
  expect(unacked.length).toBe(2 * ownCount);
  for (let n = 0; n < 3; n++) await ack();
  expect(unacked.length).toBeGreaterThan(2 * ownCount);
  expect(countedOf(world)).toBeLessThanOrEqual(totalCount);
});

test("what was acked before there was a crowd earns nothing", async () => {
  const world = await start();
  const { unacked, ack, publish } = await reader(world, "r", 20);
  await ack();
  await crowd(world);
  await publish(100);
  expect(unacked.length).toBe(ownCount);
});

test("who waits for more before it acks gets that when the crowd has gone", async () => {
  const world = await start();
  const all = await crowd(world);
  const { unacked } = await reader(world, "r", 30);
  for (const { client } of all) await client.drop();
  await world.advance(200);
  expect(unacked.length).toBe(30);
});

test("plain messages of a session in memory neither count nor wait, nor does one of any size", async () => {
  const world = await start();
  await crowd(world);
  const clean = await reader(world, "clean", 200, { expiryS: 0, qos: 1 });
  const large = await reader(world, "large", 0);
  await large.publish(2, "x".repeat(200_000));
  expect([clean.unacked.length, large.unacked.length]).toEqual([200, 1]);
  expect(countedOf(world)).toBe(totalCount / 2);
});

test("of what is sent again no more is read than the window has room for", async () => {
  const world = await start();
  const { client, unacked, ack } = await reader(world, "r", 40);
  await client.drop();
  const owed = unacked.splice(0);
  await crowd(world);
  const fetch = vi.spyOn(world.anyStore, "fetch");
  await client.connect();
  await world.advance(200);
  expect(fetch.mock.calls.flatMap(([refs]) => refs).length).toBe(ownCount);
  await ack();
  expect(unacked).toEqual(owed.slice(ownCount));
});
