// Bodies of what a shared group deals again (docs/decisions/152-stalled-readers.md).

import { expect, test } from "vitest";
import { collectGarbage } from "../../support/heap-size.ts";
import { World } from "../../support/session-world.ts";

const shared = "$share/g/t";
const large = 600_000;
const times = (count: number, sizeBytes: number): number[] => Array(count).fill(sizeBytes);

/** Messages of these sizes have come back, and the only member is away. */
async function returned(sizes: number[]): Promise<World> {
  const world = await World.start({ settings: { inflightBytesMax: 1e9 } });
  const client = await world.client("a").connect({ expiryS: 3600, receiveMaximum: 1000 });
  await client.subscribe(shared, { qos: 1 });
  for (const [n, size] of sizes.entries()) await world.publish("p", "t", `${n}`.padEnd(size));
  await world.advance(5000);
  await client.drop();
  await world.advance(5000);
  return world;
}

/** A member with a window of one. */
async function join(world: World) {
  const reads: number[] = [];
  const bodies: WeakRef<object>[] = [];
  const fetch = world.store.fetch.bind(world.store);
  world.store.fetch = async (refs) => {
    reads.push(refs.length);
    const found = (await fetch(refs)).map((body) => ({ ...body! }));
    bodies.push(...found.map((body) => new WeakRef(body)));
    return found;
  };
  const client = await world.client("b").connect({ expiryS: 3600, receiveMaximum: 1 });
  const got: number[] = [];
  const unacked: number[] = [];
  client.onPublish = ({ frame }, { packetId }) => {
    got.push(Number(String(frame)));
    unacked.push(packetId);
  };
  await client.subscribe(shared, { qos: 1 });
  await world.advance(100);
  const ack = async (count: number): Promise<void> => {
    for (let n = 0; n < count; n++) {
      client.puback(unacked.shift()!);
      await world.advance(100);
    }
  };
  /** Of those that were not dealt. */
  const held = async (): Promise<number> => {
    await collectGarbage();
    return bodies.slice(got.length).filter((body) => body.deref() !== undefined).length;
  };
  return { client, reads, got, ack, held };
}

test.each([false, true])("large bodies are read one by one; restarted: %s", async (restarts) => {
  const world = await returned(times(5, large));
  if (restarts) await world.restart();
  const { reads, got, ack } = await join(world);
  await ack(5);
  expect(reads).toEqual(times(5, 1));
  expect(got).toEqual([0, 1, 2, 3, 4]);
});

test("small bodies are read 64 at a time, and once", async () => {
  const { reads, ack } = await join(await returned(times(128, 100)));
  await ack(128);
  expect(reads).toEqual([64, 64]);
});

test("behind a start reads grow while bodies are small, and too much is not kept", async () => {
  const world = await returned([...times(7, 100), ...times(12, large)]);
  await world.restart();
  const { reads, got, ack, held } = await join(world);
  await ack(6);
  expect([reads, await held()]).toEqual([[1, 2, 4, 8], 1]);
  await ack(13);
  expect(got).toEqual([...Array(19).keys()]);
});

test("bodies go with the last member", async () => {
  const { client, held } = await join(await returned(times(3, large)));
  await client.drop();
  expect(await held()).toBe(0);
});

test("bodies that nobody has room for are let go, and read again in their turn", async () => {
  const world = await returned(times(3, large));
  const { got, ack, held } = await join(world);
  await world.advance(2500);
  expect([await held(), world.sessions.counters.groupBodiesDropped]).toEqual([0, 1]);
  await ack(3);
  expect(got).toEqual([0, 1, 2]);
});
