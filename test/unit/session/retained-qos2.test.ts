// Retained messages for a durable session at QoS 2, each of which is bound before it is sent.

import { expect, test } from "vitest";
import { sessionKeys } from "../../../src/session/keys.ts";
import { World } from "../../support/session-world.ts";

const commitMs = 5;

async function subscribed(count: number, qosOf: (at: number) => 0 | 1 | 2) {
  const world = await World.start({ store: { commitMs } });
  const names = Array.from({ length: count }, (_, at) => `m${100 + at}`);
  for (const [at, name] of names.entries()) {
    await world.publish("p", `t/${name}`, name, { qos: qosOf(at), retain: true });
  }
  const reader = await world.client("reader").connect();
  const got: string[] = [];
  reader.autoAck = true;
  reader.onPublish = ({ frame }) => got.push(`${frame}`);
  await reader.subscribe("t/#", { qos: 2 });
  return { world, reader, names, got };
}

test("a window of them shares its flushes", async () => {
  const { world, names, got } = await subscribed(300, () => 2);
  await world.advance(40 * commitMs);
  expect(got.sort()).toEqual(names);
});

test("none of any QoS is lost where the connection ends while they wait for a flush", async () => {
  for (let afterMs = 0; afterMs < 8 * commitMs; afterMs += 2) {
    const { world, reader, names, got } = await subscribed(12, (at) => (at % 3) as 0 | 1 | 2);
    await world.advance(afterMs);
    await reader.drop();
    await reader.connect();
    await world.advance(1000);
    expect([afterMs, ...new Set(got.sort())]).toEqual([afterMs, ...names]);
  }
});

/** In one page; more than one write takes where they are copied. */
async function large(settings: { retainedCopyBytesMax?: number } = {}) {
  const world = await World.start({ store: { commitMs }, settings });
  const topics = Array.from({ length: 99 }, (_, at) => `t/${100 + at}`)
    .filter((topic) => world.store.state(topic) === world.store.stateShards[0])
    .slice(0, 8);
  for (const topic of topics) {
    await world.publish("p", topic, "m".repeat(128_000), { qos: 2, retain: true });
  }
  return { world, topics };
}

test("readers without room hold one copy of those that wait", async () => {
  const { world, topics } = await large();
  const frames = new Set<Buffer>();
  for (const name of ["a", "b", "c"]) {
    const reader = await world.client(name).connect();
    reader.room = 0;
    reader.onPublish = ({ frame }) => void frames.add(frame);
    await reader.subscribe("t/#", { qos: 2 });
  }
  await world.advance(1000);
  for (const reader of world.clients) reader.drain();
  await world.advance(1000);
  expect(frames.size).toBe(topics.length);
});

test.each([
  ["and the next connection too", 0],
  ["and their subscription gets another identifier", 7],
])("none comes twice where their write is cut off, %s", async (_, identifier) => {
  for (let afterMs = 0; afterMs < 6 * commitMs; afterMs += 2) {
    const { world, topics } = await large({ retainedCopyBytesMax: 1_000_000 });
    const reader = await world.client("reader").connect();
    const [got, unreleased] = [[] as string[], new Set<number>()];
    reader.autoAck = true;
    reader.onPubrel = (packetId) => void unreleased.delete(packetId);
    reader.onPublish = ({ topic }, { packetId }) => {
      if (!unreleased.has(packetId)) got.push(topic);
      unreleased.add(packetId);
    };
    await reader.subscribe("t/#", { qos: 2 });
    await world.advance(afterMs);
    await world.crash();
    if (identifier !== 0) {
      reader.room = 0;
      await reader.connect();
      await reader.subscribe("t/#", { qos: 2, retainHandling: 2, identifier });
      await reader.drop();
    }
    for (const room of [2, 2, topics.length]) {
      reader.room = room;
      await reader.connect();
      await world.advance(1000);
      await reader.drop();
    }
    expect([afterMs, ...got]).toEqual([afterMs, ...topics]);
    const rows = world.store.state("reader").list(sessionKeys("reader").outPrefix, { countMax: 1 });
    expect(await world.clock.complete(rows)).toEqual([]);
  }
});

test("a newer value at QoS 0 does not pass the one that waits for a flush", async () => {
  for (let afterMs = 0; afterMs < 6 * commitMs; afterMs++) {
    const { world, got } = await subscribed(1, () => 2);
    await world.advance(afterMs);
    await world.publish("p", "t/m100", "newer", { qos: 0, retain: true });
    await world.publish("p", "t/m100", "last", { qos: 0 });
    await world.advance(1000);
    expect([afterMs, ...got.slice(-2)]).toEqual([afterMs, "newer", "last"]);
  }
});

test("a page that was in doubt stays so where a second crash meets a shorter one", async () => {
  const { world, reader } = await subscribed(300, () => 1);
  const [seen, unflagged] = [new Set<string>(), [] as string[]];
  reader.onPublish = ({ topic }, { dup }) => {
    if (seen.has(topic) && !dup) unflagged.push(topic);
    seen.add(topic);
  };
  reader.room = 40;
  await world.clock.runUntil(() => seen.size >= 40);
  for (const room of [0, 1000]) {
    await world.crash();
    reader.room = room;
    await reader.connect();
    await world.advance(1000);
  }
  expect([seen.size, unflagged]).toEqual([300, []]);
});
