// More messages to one session than there are packet ids (R23, R25).

import { expect, test } from "vitest";
import { World } from "../support/session-world.ts";

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from + 1 }, (_, index) => from + index);
}

test("R23: one id stays unacked while the others wrap", async () => {
  const world = await World.start({ store: { commitMs: 0.1 } });
  const s = await world.client("s").connect({ receiveMaximum: 20 });
  await s.subscribe("t");
  await world.publish("p", "t", "held");
  expect(s.take().at(-1)).toBe("publish 1 q1 t held");
  let taken = 0;
  let last = 1;
  const wrong: string[] = [];
  s.onPublish = (_message, { packetId }) => {
    if (packetId !== (last === 65_535 ? 2 : last + 1)) wrong.push(`${packetId} after ${last}`);
    last = packetId;
    taken++;
  };
  s.autoAck = true;
  for (let batch = 0; batch < 66; batch++) {
    const all = range(1, 1000).map(() => world.publishLater("p", "t", "x"));
    await world.clock.complete(Promise.all(all));
    await world.advance(20);
    s.take();
    prune(world);
  }
  expect(wrong).toEqual([]);
  expect(taken).toBe(66_000);
  expect(s.connected).toBe(true);
});

test("R25: 70,000 messages leave nothing to resend and no record", async () => {
  const world = await World.start({ store: { commitMs: 0.1 } });
  const s = await world.client("s").connect();
  await s.subscribe("t");
  s.autoAck = true;
  for (let batch = 0; batch < 70; batch++) {
    const all = range(1, 1000).map(() => world.publishLater("p", "t", "x"));
    await world.clock.complete(Promise.all(all));
    await world.advance(20);
    prune(world);
  }
  expect(s.take().filter((line) => line.startsWith("publish"))).toHaveLength(70_000);
  await s.drop();
  await s.connect();
  await world.advance(100);
  expect(s.take()).toEqual([]);
  const keys = world.store.stateShards.flatMap((shard) => shard.keys());
  expect(keys.filter((key) => key.includes("/out/"))).toEqual([]);
});

/** A reader with 100 in flight through a backlog of 6,000, in a time without a lazy checkpoint. */
async function hurry(heldId: number | undefined) {
  const never = { checkpointDelayMs: 60_000, checkpointDelayMsMax: 60_000 };
  const world = await World.start({ store: { commitMs: 0.1 }, settings: never });
  const s = await world.client("s").connect({ receiveMaximum: 100 });
  await s.subscribe("t");
  const ids: number[] = [];
  s.onPublish = (_message, { packetId }) => void ids.push(packetId);
  await world.clock.complete(
    Promise.all(range(1, 6000).map(() => world.publishLater("p", "t", "x"))),
  );
  for (let acked = 0; acked < 5900; acked++) {
    if (acked % 50 === 0) await world.advance(1);
    if (ids[acked] !== heldId) s.puback(ids[acked] as number);
  }
  await world.advance(5);
  expect(ids.length).toBeGreaterThan(5990);
  const keys = world.store.stateShards.flatMap((shard) => shard.keys());
  const records = keys.filter((key) => key.includes("/out/")).length;
  const lastId = ids.at(-1) as number;
  await world.crash();
  const next = world.client("s");
  const again: Array<{ packetId: number; dup: boolean }> = [];
  next.onPublish = (_message, { packetId, dup }) => void again.push({ packetId, dup });
  await next.connect();
  await world.advance(100);
  return { records, lastId, again };
}

test("a busy reader reserves ids without writing what is in flight; none is taken again", async () => {
  const { records, lastId, again } = await hurry(undefined);
  expect(records).toBe(0);
  expect(again.length).toBeGreaterThan(0);
  expect(again.filter(({ packetId, dup }) => packetId <= lastId || !dup)).toEqual([]);
});

test("what a busy reader leaves unacked is recorded long before its id comes again", async () => {
  expect((await hurry(7)).again[0]).toEqual({ packetId: 7, dup: true });
});

/** The fake store searches its arrays: what everybody has got is taken out. */
function prune(world: World): void {
  for (const rows of world.store.data.logs.values()) rows.length = 0;
}
