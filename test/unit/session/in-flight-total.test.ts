// What is in flight to all clients together (docs/decisions/152-stalled-readers.md).

import { expect, test } from "vitest";
import { lookMs, ownCountMax, stalledLooks } from "../../../src/session/core/in-flight-total.ts";
import { World } from "../../support/session-world.ts";

const total = 256;

const start = () => World.start({ machineSeed: 1, settings: { inflightTotalMax: total } });
const countOf = (world: World): number => world.sessions.totals.inFlightTotal.count;

type Kind = { readonly expiryS: number; readonly qos: 1 | 2; readonly isShared?: boolean };
const durable: Kind = { expiryS: 1000, qos: 1 };

/** It is owed so many, and acks when it is told to. */
async function reader(world: World, name: string, count: number, kind = durable) {
  const { expiryS, qos, isShared } = kind;
  const client = await world.client(name).connect({ expiryS });
  const unacked: number[] = [];
  client.onPublish = (_, { packetId }) => void unacked.push(packetId);
  await client.subscribe(isShared ? `$share/g/${name}` : name, { qos });
  const publish = async (more: number): Promise<void> => {
    const all = Array.from({ length: more }, () => world.publishLater("p", name, "x", { qos }));
    await world.clock.complete(Promise.all(all));
    await world.advance(100);
  };
  const ack = async (some = unacked.length): Promise<void> => {
    const ids = Uint16Array.from(unacked.splice(0, some));
    if (some === 1) client.puback(ids[0]!);
    else client.session!.pubacks(ids, some);
    await world.advance(20);
  };
  await publish(count);
  return { client, unacked, publish, ack };
}

async function crowd(world: World, kind = durable) {
  const all = [];
  for (let n = 0; n < 8; n++) all.push(await reader(world, `s${n}`, 100, kind));
  return all;
}

/** One after the other, each has left with 64 beyond its own. Now they are all back. */
async function returned(world: World, count: number, kind = durable) {
  const all = [];
  for (let n = 0; n < count; n++) {
    all.push(await reader(world, `s${n}`, ownCountMax + 64, kind));
    await all[n]!.client.drop();
  }
  for (const { client } of all) await client.connect();
  return all;
}

test.each<Kind>([durable, { expiryS: 1000, qos: 2 }, { expiryS: 1000, qos: 1, isShared: true }])(
  "who never acks has half of the total, until it goes by itself: %o",
  async (kind) => {
    const world = await start();
    const all = await crowd(world, kind);
    await world.advance(2 * stalledLooks * lookMs);
    expect(all.flatMap(({ unacked }) => unacked).length).toBe(total / 2 + 8 * ownCountMax);
    expect(countOf(world)).toBe(total / 2);
    expect(world.sessions.counters).toMatchObject({ inflightTotalFull: 8, inflightCuts: 0 });
    for (const { client } of all) await client.drop();
    expect(countOf(world)).toBe(0);
  },
);

test("beside those who never ack a window grows with its acks, within the total", async () => {
  const world = await start();
  await crowd(world);
  const { unacked, ack } = await reader(world, "r", 900);
  expect(unacked.length).toBe(ownCountMax);
  for (let n = 0; n < 4; n++) await ack();
  expect(unacked.length).toBeGreaterThan(2 * ownCountMax);
  expect(countOf(world)).toBeLessThanOrEqual(total);
  await ack(1);
  while (unacked.length > 0) await ack();
  expect(countOf(world)).toBe(total / 2);
});

test("of a run no more is sent than the total has room for", async () => {
  const world = await start();
  await crowd(world);
  const { client, publish } = await reader(world, "r", 0);
  await client.drop();
  await publish(100);
  const counts: number[] = [];
  client.onRun = (count) => counts.push(count) > 0;
  await client.connect();
  await world.advance(100);
  expect(counts).toEqual([ownCountMax]);
});

test("acks earn nothing for long, nor before there is a crowd", async () => {
  const world = await start();
  const { unacked, ack, publish } = await reader(world, "r", 50);
  await ack();
  await crowd(world);
  await publish(100);
  expect(unacked.length).toBe(ownCountMax);
  for (let n = 0; n < 20; n++) await ack(1).then(() => world.advance(lookMs));
  expect(unacked.length).toBeLessThanOrEqual(ownCountMax + 2);
});

test("who waits for more before it acks gets that when there is room", async () => {
  const world = await start();
  const [largest] = await crowd(world);
  const { unacked } = await reader(world, "r", 100);
  await largest!.client.drop();
  await world.advance(2 * lookMs);
  expect(unacked.length).toBeGreaterThan(ownCountMax);
});

test("a session in memory neither counts nor waits", async () => {
  const world = await start();
  await crowd(world);
  const { unacked } = await reader(world, "r", 200, { expiryS: 0, qos: 2 });
  expect([unacked.length, countOf(world)]).toEqual([200, total / 2]);
});

test("near the limit as many of the silent are cut as it takes, and lose nothing", async () => {
  const world = await start();
  const all = await returned(world, 5);
  for (let n = 0; n <= stalledLooks; n++) {
    if (n < stalledLooks) expect(world.sessions.counters.inflightCuts).toBe(0);
    await all[0]!.ack(1).then(() => world.advance(lookMs));
  }
  const cut = all.filter(({ client }) => client.take().includes("end 0x97"));
  expect(cut.map((one) => all.indexOf(one))).toEqual([1, 2]);
  cut[0]!.unacked.length = 0;
  await cut[0]!.client.connect();
  await world.advance(100);
  expect(cut[0]!.unacked.length).toBe(ownCountMax + 64);
});

test("PUBREC shows that a client has not stalled", async () => {
  const world = await start();
  const all = await returned(world, 4, { expiryS: 1000, qos: 2 });
  for (let n = 0; n < 2 * stalledLooks; n++) {
    for (const { client, unacked } of all) client.pubrec(unacked[n]!);
    await world.advance(lookMs);
  }
  expect([countOf(world), world.sessions.counters.inflightCuts]).toEqual([total, 0]);
});

test("what sessions bring back above twice the limit is cut at the next look", async () => {
  const world = await start();
  await returned(world, 10);
  await world.advance(lookMs);
  expect([countOf(world), world.sessions.counters.inflightCuts]).toEqual([2 * total, 2]);
});
