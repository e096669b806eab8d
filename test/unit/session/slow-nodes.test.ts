// A node that takes seconds for a read or a write, while the client is served at another one
// (docs/decisions/107-slow-nodes.md).

import { beforeEach, describe, expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { decodeClaim } from "../../../src/session/core/records.ts";
import { sessionKeys } from "../../../src/session/keys.ts";
import { SessionNodesWorld } from "../../support/session-nodes.ts";
import { will } from "../../support/session-world.ts";

let world: SessionNodesWorld;
let clock: SimClock;
const graceMs = 30_000;
const keys = sessionKeys("s");
const everybody = [{ clientId: "s" }, { countMax: 10, dryRun: false }] as const;

beforeEach(async () => {
  clock = new SimClock();
  world = await SessionNodesWorld.start(clock, 3);
  // The grace of a start is over.
  await clock.advance(graceMs + 1_000);
});

async function ownerNode(): Promise<number | undefined> {
  const entry = await world.row(keys.claim);
  return entry === undefined ? undefined : decodeClaim(entry.value).owner?.node;
}

// Its client has given it up, and is served elsewhere while the slow node still reads and claims.
describe("a CONNECT at a slow node does not go on from what a later owner has left behind", () => {
  /** A receiver at QoS 2 over all connections of the client id: what it passes on. */
  function receiver() {
    const got: string[] = [];
    const open = new Set<number>();
    const at = (node: number) => {
      const client = world.node(node).client("s");
      client.autoAck = true;
      client.onPubrel = (packetId) => open.delete(packetId);
      client.onPublish = ({ frame }, { packetId }) => {
        if (!open.has(packetId)) got.push(frame.toString());
        open.add(packetId);
      };
      return client;
    };
    return { got, at };
  }

  const cases = ["is dead", "lets go", "is at that node"].flatMap((former) =>
    [1, 3, 5].map((afterS) => ({ former, afterS })),
  );

  test.each(cases)("the owner before $former; $afterS s later", async ({ former, afterS }) => {
    const { got, at } = receiver();
    const one = await at(former === "is at that node" ? 2 : 1).connect();
    await one.subscribe("a", { qos: 2 });
    if (former === "is dead") world.node(1).kill();
    const slow = world.node(2);
    Object.assign(slow, { isMute: true, listMs: 3_500, delayMsOf: () => 1_000 });
    const coming = [at(2).connectLater()];
    const sent: string[] = [];
    for (let step = 0; step < 100; step++) {
      if (step === 4 * afterS) coming.push(at(3).connectLater());
      sent.push(`m${step}`);
      await world.node(3).publish("a", `m${step}`, 2);
      await clock.advance(240);
    }
    Object.assign(slow, { isMute: false, listMs: 0, delayMsOf: () => 0 });
    await clock.complete(Promise.allSettled(coming));
    await at(3).connect();
    await clock.advance(1_000);
    expect(got).toEqual(sent);
  });
});

test("a session that ends with its connection takes no later one with it", async () => {
  const one = await world.node(1).client("s").connect();
  Object.assign(world.node(1), { isMute: true, listMs: 10_000 });
  const ended = one.session?.detach({ kind: "disconnect", expiryS: 0 });
  await clock.advance(100);
  const two = await world.node(2).client("s").connect({ clean: true });
  await clock.complete(Promise.allSettled([ended]));
  expect(await ownerNode()).toBe(2);
  expect(two.take()).toEqual([]);
});

test("a listing that has a close without the cursor before it is made again", async () => {
  const one = await world.node(1).client("s").connect();
  one.autoAck = true;
  await one.subscribe("a", { qos: 2 });
  const old = (await world.row(keys.cursor))!;
  await world.node(1).publish("a", "once", 2);
  world.node(1).isMute = true;
  const slow = world.node(2);
  slow.listMs = 1_000;
  slow.listed = (entries) => {
    slow.listMs = 0;
    return entries.map((entry) => (entry.key === old.key ? old : entry));
  };
  const two = slow.client("s");
  const coming = two.connectLater();
  await clock.advance(world.settings.takeoverWaitMs + 500);
  await one.disconnect();
  await clock.complete(coming);
  await clock.advance(1_000);
  expect(two.take()).toEqual([]);
});

test.each([2, 6, 10])(
  "a clean start that its client gave up does not discard the session it has made %i s later",
  async (afterS) => {
    await (await world.node(1).client("s").connect()).disconnect();
    Object.assign(world.node(2), { isMute: true, listMs: 15_000 });
    let isGivenUp = false;
    const options = { clean: true, isGivenUp: () => isGivenUp };
    const late = Promise.allSettled([world.node(2).client("s").connectLater(options)]);
    await clock.advance(afterS * 1_000);
    isGivenUp = true;
    const three = await world.node(3).client("s").connect({ clean: true });
    await three.subscribe("a");
    await clock.complete(late, 120_000);
    await world.node(3).publish("a", "hello");
    expect(three.take()).toEqual(["suback 1", "publish 1 q1 a hello"]);
  },
);

test("a close that is written again does not set off a will that has gone out since", async () => {
  const two = await world
    .node(2)
    .client("s")
    .connect({ will: will("w", "bye") });
  // It hears nothing of its close for 15 s; the leader takes a mark for left after the grace.
  world.node(2).fates = ["happens"];
  const dropped = two.session!.detach({ kind: "lost", expiryS: undefined });
  await clock.advance(100);
  clock.stepWall(2 * graceMs * 1_000);
  await clock.advance(5_000);
  expect(world.wills).toEqual(["s w bye"]);
  await clock.complete(dropped);
  await clock.advance(2 * graceMs);
  expect(world.wills).toEqual(["s w bye"]);
  expect(world.node(2).logged).toEqual([]);
});

test("a leader that is slow does not end a new connection at a node that it took for dead", async () => {
  await world.node(2).client("s").connect();
  world.node(1).listMs = 10_000;
  world.node(2).cut();
  await clock.advance(graceMs + 3_000);
  world.node(2).heal();
  const again = await world
    .node(2)
    .client("s")
    .connect({ will: will("w", "bye") });
  await clock.advance(20_000);
  expect([again.take(), world.wills]).toEqual([[], []]);
});

test("who resumes a session that a leader has closed leaves a fence for its former owner", async () => {
  await world.node(2).client("s").connect();
  world.node(2).cut();
  await clock.advance(graceMs + 3_000);
  await world.node(3).client("s").connect();
  expect(world.keys()).toContain("fence/s");
});

test("a purge does not move back the cursor of a client that has come to another node", async () => {
  const one = await world.node(1).client("s").connect();
  await one.subscribe("a", { qos: 2 });
  await one.disconnect();
  Object.assign(world.node(2), { listMs: 1_000, delayMsOf: () => 5_000 });
  const purged = Promise.allSettled([world.node(2).sessions.inspector.purge(...everybody)]);
  await clock.advance(500);
  const three = await world.node(3).client("s").connect();
  three.autoAck = true;
  await clock.advance(2_000);
  await world.node(3).publish("a", "once", 2);
  await three.disconnect();
  await clock.complete(purged);
  const again = await world.node(1).client("s").connect();
  await clock.advance(1_000);
  expect(again.take()).toEqual([]);
});

test("a removal takes along what an owner that cannot be asked has written since it was read", async () => {
  const one = await world.node(1).client("s").connect();
  world.node(1).isMute = true;
  const slow = world.node(2);
  let late: Promise<unknown> | undefined;
  slow.delayMsOf = () => {
    late ??= one.subscribeLater("late");
    return 1_000;
  };
  await clock.complete(slow.sessions.inspector.end(...everybody));
  await late;
  expect(one.take()).toContain("suback 1");
  expect(world.keys()).toEqual([]);
});
