// Orders of an operator on a cluster: for damaged sessions, and for clients that come back meanwhile.

import { describe, expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { SessionNodesWorld } from "../../support/session-nodes.ts";

const garbage = Buffer.from([1, 255, 255]);
const all = { countMax: 10, dryRun: false };

/** `s` has subscribed `t` at node 1. */
async function start() {
  const clock = new SimClock();
  const world = await SessionNodesWorld.start(clock, 3);
  const s = await world.node(1).client("s").connect();
  await s.subscribe("t");
  const damage = async (key: string, value: Buffer | undefined) => {
    world.store.state("s").write([{ key, value }], [], () => undefined);
    await clock.advance(100);
  };
  return { clock, world, s, damage, inspector: world.node(2).sessions.inspector };
}

describe("a damaged session", () => {
  test.each([
    ["session/s/claim", "damaged", garbage],
    ["session/s/claim", "gone", undefined],
    ["session/s/ids", "damaged", garbage],
    ["sub/s/t", "damaged", garbage],
  ])("whose row %s is %s can be ended at any node", async (key, _how, value) => {
    const { clock, world, s, damage, inspector } = await start();
    await s.disconnect();
    await damage(key, value);
    expect((await clock.complete(inspector.end({}, all))).clientIds).toEqual(["s"]);
    await clock.advance(100);
    expect(world.keys()).toEqual([]);
    expect(world.nodes.map(({ sessions }) => sessions.counts().durable)).toEqual([0, 0, 0]);
  });

  test("whose own rows are all gone can be ended", async () => {
    const { clock, world, s, damage, inspector } = await start();
    await s.disconnect();
    for (const key of world.keys()) if (key.startsWith("session/")) await damage(key, undefined);
    expect((await clock.complete(inspector.end({}, all))).clientIds).toEqual(["s"]);
    await clock.advance(100);
    expect(world.keys()).toEqual([]);
  });

  test.each([
    ["live/ is damaged", /^live/, garbage],
    ["live/ is gone", /^live/, undefined],
    ["filter is all that is left", /^(live|session)/, undefined],
  ])("whose %s is ended by its client id behind a restart", async (_, rows, value) => {
    const { clock, world, damage } = await start();
    for (const node of world.nodes) node.kill();
    for (const key of world.keys()) if (rows.test(key)) await damage(key, value);
    for (const node of world.nodes) await node.boot();
    const ending = world.node(2).sessions.inspector.end({ clientId: "s" }, all);
    expect((await clock.complete(ending)).clientIds).toEqual(["s"]);
    await clock.advance(100);
    expect(world.keys()).toEqual([]);
    expect(world.nodes.map(({ sessions }) => sessions.counts().durable)).toEqual([0, 0, 0]);
  });

  test("whose live/ is damaged gets its deadline when its node is dead, and no sooner", async () => {
    const { clock, world, s, damage } = await start();
    world.leader = 2;
    await damage("live/s", garbage);
    await clock.advance(120_000);
    expect([s.connected, world.keys().includes("live/s")]).toEqual([true, true]);
    world.node(1).kill();
    await clock.advance(120_000);
    expect(world.keys().filter((key) => /^(live|due)/.test(key))).toEqual([
      expect.stringMatching(/^due/),
    ]);
  });

  test("is ended, not spared, by the node that its client is connected to", async () => {
    const { clock, world, s, damage } = await start();
    await damage("sub/s/t", garbage);
    const ended = await clock.complete(world.node(1).sessions.inspector.end({}, all));
    expect(s.connected).toBe(false);
    expect(ended).toMatchObject({ clientIds: ["s"], spared: [] });
    await clock.advance(100);
    expect(world.keys()).toEqual([]);
  });

  test("that is ended takes along what an owner that cannot be asked still writes", async () => {
    const { clock, world, s, damage, inspector } = await start();
    await damage("sub/s/t", garbage);
    world.node(1).isMute = true;
    let late: Promise<unknown> | undefined;
    world.node(2).delayMsOf = () => {
      late ??= s.subscribeLater("late");
      return 500;
    };
    await clock.complete(inspector.end({}, all));
    await clock.advance(100);
    expect(world.keys()).toEqual([]);
    expect(s.connected).toBe(false);
    expect(late).toBeDefined();
  });

  test.each(["an operator", "a clean start"])(
    "that %s discards slowly takes nothing of the session that another node has made since",
    async (who) => {
      const { clock, world, s, damage, inspector } = await start();
      await s.disconnect();
      await damage("session/s/ids", garbage);
      world.node(2).delayMsOf = () => 10_000;
      const slow = Promise.allSettled([
        who === "an operator"
          ? inspector.end({ state: "offline" }, all)
          : world.node(2).client("s").connectLater({ clean: true }),
      ]);
      await clock.advance(500);
      const anew = await world.node(3).client("s").connect({ clean: true });
      await anew.subscribe("t");
      await clock.advance(500);
      const keys = world.keys();
      await clock.complete(slow);
      expect(world.keys()).toEqual(keys);
      expect(anew.connected).toBe(true);
    },
  );

  test("is spared by a purge of many, and fails one that names it", async () => {
    const { clock, world, s, damage, inspector } = await start();
    await s.disconnect();
    await world.node(1).client("z").connect();
    await damage("session/s/ids", garbage);
    const purged = await clock.complete(inspector.purge({}, all));
    expect(purged).toMatchObject({ clientIds: ["z"], spared: ["s"] });
    expect(world.node(2).logged).toContain("session.record_corrupt");
    await expect(clock.complete(inspector.purge({ clientId: "s" }, all))).rejects.toMatchObject({
      code: "SESSION_RECORD_CORRUPT",
    });
  });
});

test.each(["purge", "end"] as const)(
  "an order to %s those that are offline spares a client that has come to another node meanwhile",
  async (order) => {
    const { clock, world, s, inspector } = await start();
    await s.disconnect();
    for (const text of ["one", "two"]) await world.node(1).publish("t", text);
    world.node(2).listMs = 1_000;
    const ordered = inspector[order]({ state: "offline" }, all);
    await clock.advance(100);
    const back = await world.node(3).client("s").connect({ receiveMaximum: 1 });
    expect(await clock.complete(ordered)).toMatchObject({ clientIds: [], spared: ["s"] });
    back.puback(Number(back.take()[0]?.split(" ")[1]));
    await clock.advance(100);
    expect(back.take()).toEqual([expect.stringContaining("two")]);
  },
);
