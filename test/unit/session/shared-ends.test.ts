// What members hold or give back just as they leave, or as their durable group ends.

import { expect, test } from "vitest";
import { type AssignmentHost, Assignments } from "../../../src/session/groups/assignments.ts";
import { type TestClient, World } from "../../support/session-world.ts";

const shared = "$share/g/t";
/** From before the first write of a deal to behind the last. */
const momentsMs = Array.from({ length: 24 }, (_, at) => at / 2);

function payloadsOf(client: TestClient): string[] {
  const published = client.take().filter((line) => line.startsWith("publish"));
  return published.map((line) => line.split(" ").at(-1)!);
}

async function member(world: World, clientId: string, qos: 1 | 2, expiryS = 3600) {
  const client = await world.client(clientId).connect({ expiryS });
  await client.subscribe(shared, { qos });
  return client;
}

const rowsOf = (world: World, clientId: string): string[] =>
  world.store
    .state(clientId)
    .keys()
    .filter((key) => key.includes("/out/"));

test("QoS 2 that a member in memory leaves unsent survives a crash", async () => {
  let unsentCount = 0;
  for (const momentMs of momentsMs) {
    const world = await World.start();
    const durable = await member(world, "durable", 2);
    await durable.disconnect();
    await world.publish("p", "t", "m", { qos: 2 });
    const got: string[] = [];
    // The second one meets a record of it.
    for (const [at, stayMs] of [0, momentMs].entries()) {
      const worker = await world.client(`worker${at}`).connect({ expiryS: 0 });
      await worker.subscribe(shared, { qos: 2 });
      await world.advance(stayMs);
      await worker.disconnect();
      await world.advance(3000);
      got.push(...payloadsOf(worker));
    }
    if (got.length === 0) unsentCount++;
    await world.crash();
    await durable.connect();
    await world.advance(3000);
    expect([...got, ...payloadsOf(durable)], `left after ${momentMs} ms`).toEqual(["m"]);
  }
  expect(unsentCount).toBeGreaterThan(0);
});

test("a delete that has failed is not repeated behind the record of what came back since", () => {
  const assignments = new Assignments();
  const ref = { shard: 1, generation: 1, stream: 1, timeUs: 1 };
  const record = { ref, qos: 2, clientId: "", sent: false } as const;
  const assignment = assignments.restore(1, record, {} as AssignmentHost);
  assignment.to({ clientId: "worker", durable: false, assigned: () => undefined }, 2);
  assignments.dealt(assignment);
  const failing = assignments.collect();
  expect(failing.deletes).toEqual([1]);
  assignment.kept();
  assignments.failed(failing);
  expect(assignments.collect()).toMatchObject({ puts: [{ assignment }], deletes: [] });
});

test("a member keeps no record of QoS 2 that it was binding when its group ended", async () => {
  for (const momentMs of momentsMs) {
    const world = await World.start();
    const only = await member(world, "only", 2);
    only.autoAck = true;
    const published = world.publishLater("p", "t", "m", { qos: 2 });
    await world.advance(momentMs);
    await only.unsubscribe(shared);
    await world.clock.complete(published);
    await world.advance(6000);
    expect(rowsOf(world, "only"), `ended after ${momentMs} ms`).toEqual([]);
  }
});

/** Its only member has unsubscribed, and holds two messages. */
async function endedGroup() {
  const world = await World.start();
  const first = await member(world, "first", 1);
  for (const payload of ["m1", "m2"]) await world.publish("p", "t", payload);
  await world.advance(100);
  await first.unsubscribe(shared);
  await world.advance(100);
  const groupCount = () => world.sessions.sharedGroups.list({}, { countMax: 1 }).total;
  return { world, first, groupCount };
}

test("QoS 1 that comes back to a group that has ended goes to who has joined since", async () => {
  const { world, first } = await endedGroup();
  const next = await member(world, "next", 1);
  await first.drop();
  await world.advance(100);
  expect(payloadsOf(next)).toEqual(["m1", "m2"]);
});

test("without anybody it is counted as dropped, and the group goes", async () => {
  const { world, first, groupCount } = await endedGroup();
  await first.drop();
  await world.advance(100);
  expect([world.sessions.counters.groupMessagesDropped, groupCount()]).toEqual([2, 0]);
});

test("the group goes once it is acked", async () => {
  const { world, first, groupCount } = await endedGroup();
  for (const packetId of [1, 2]) first.puback(packetId);
  await world.advance(100);
  expect([world.sessions.counters.groupMessagesDropped, groupCount()]).toEqual([0, 0]);
});

test("while it waits for a new durable member, a stop counts it as in memory only", async () => {
  const { world, first } = await endedGroup();
  await (await member(world, "next", 1)).disconnect();
  expect(world.sessions.sharedGroups.countUnstored()).toBe(0);
  await first.drop();
  await world.advance(100);
  expect(world.sessions.sharedGroups.countUnstored()).toBe(2);
});
