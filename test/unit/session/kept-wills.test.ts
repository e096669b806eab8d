// Wills of sessions in memory where writes fail, wait or stay in doubt (docs/decisions/103).

import { beforeEach, expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { type SessionNode, SessionNodesWorld } from "../../support/session-nodes.ts";
import { will } from "../../support/session-world.ts";

let world: SessionNodesWorld;
let clock: SimClock;
let home: SessionNode;
const graceMs = 30_000;
const memory = { clean: true, expiryS: 0 };
const mortal = { ...memory, will: will("w", "bye") };
const once = ["s w bye"];

beforeEach(async () => {
  clock = new SimClock();
  world = await SessionNodesWorld.start(clock, 3);
  home = world.node(2);
});

/** The wills that went out until nothing is left. */
async function inTheEnd(): Promise<string[]> {
  await clock.advance(3 * graceMs);
  expect(world.keys()).toEqual([]);
  return world.wills;
}

test("nothing is stored without a will, nor before the version of the cluster says so", async () => {
  await home.client("t").connect(memory);
  world.keepsWills = false;
  const client = await home.client("s").connect(mortal);
  expect(world.keys()).toEqual([]);
  await client.drop();
  expect(world.wills).toEqual(once);
});

test("a cut that is shorter than the grace costs no will and no connection", async () => {
  const stays = await home.client("s").connect(mortal);
  const leaves = await home.client("t").connect(mortal);
  home.cut();
  await leaves.disconnect();
  await clock.advance(graceMs - 8_000);
  home.heal();
  await clock.advance(2 * graceMs);
  expect([world.wills, stays.take(), world.keys().length]).toEqual([[], [], 1]);
});

test("the will of who was let in without a quorum is stored when there is one again", async () => {
  home.cut();
  await home.client("s").connect(mortal);
  expect(home.sessions.counters.willsUnkept).toBe(1);
  home.heal();
  await clock.advance(6_000);
  home.kill();
  expect(await inTheEnd()).toEqual(once);
});

test("who comes and goes without a quorum has its will on that side", async () => {
  home.cut();
  await (await home.client("s").connect(mortal)).drop();
  expect(world.wills).toEqual(once);
  home.heal();
  expect(await inTheEnd()).toEqual(once);
});

const doubts = (["happens", "lost"] as const).flatMap((fate) =>
  (["drop", "disconnect"] as const).flatMap((end) =>
    ["put", "removal"].map((write) => ({ fate, end, write })),
  ),
);

test.each(doubts)("a $write in doubt ($fate) does not change what a $end means", async (doubt) => {
  if (doubt.write === "put") home.fates = [doubt.fate];
  const beganMs = clock.elapsedMs();
  const client = await home.client("s").connect(mortal);
  expect(clock.elapsedMs() - beganMs).toBeLessThan(2_100);
  if (doubt.write === "removal") home.fates = [doubt.fate];
  await client[doubt.end]();
  expect(await inTheEnd()).toEqual(doubt.end === "drop" ? once : []);
});

test("a row in doubt whose will has gone out is not put again", async () => {
  home.fates = ["happens"];
  const client = await home.client("s").connect(mortal);
  home.cut();
  await client.drop();
  await clock.advance(2 * graceMs);
  expect(world.wills).toEqual(once);
  home.heal();
  expect(await inTheEnd()).toEqual(once);
});

test("a goodbye that is slow to be written holds when the client comes to another node", async () => {
  const client = await home.client("s").connect(mortal);
  home.delayMsOf = () => 10_000;
  await client.disconnect();
  await world.node(3).client("s").connect(memory);
  expect(await inTheEnd()).toEqual([]);
});

test("a node that seems reached and does not answer loses will and connection to who comes", async () => {
  const client = await home.client("s").connect(mortal);
  home.isMute = true;
  await world.node(3).client("s").connect(memory);
  expect(world.wills).toEqual(once);
  expect(await inTheEnd()).toEqual(once);
  expect(client.connected).toBe(false);
});

test("wills outlive the death of all nodes", async () => {
  await home.client("s").connect(mortal);
  for (const node of world.nodes) node.kill();
  for (const node of world.nodes) await node.boot();
  expect(await inTheEnd()).toEqual(once);
});
