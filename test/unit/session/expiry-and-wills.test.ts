// Deadlines of closed sessions: their end, their wills, over restarts and steps of the clock.

import { describe, expect, test, vi } from "vitest";
import { MapSlab } from "../../../src/store/map/map-slab.ts";
import { storeError } from "../../support/fake-store.ts";
import { World, will } from "../../support/session-world.ts";

describe("expiry", () => {
  test("R50: a session is gone once its expiry has passed since the close", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 3 });
    await s.subscribe("t");
    await world.advance(60_000);
    await s.drop();
    await world.advance(1000);
    await s.connect({ expiryS: 3 });
    expect(s.sessionPresent).toBe(true);
    await s.drop();
    await world.advance(16_000);
    expect(allKeys(world)).toEqual([]);
    expect(world.store.interest.counts.size).toBe(0);
    expect(world.store.evidenceEnded).toEqual(["s"]);
    expect(world.sessions.counters.sessionsExpired).toBe(1);
    await s.connect({ expiryS: 3 });
    expect(s.sessionPresent).toBe(false);
  });

  test("the expiry runs on over a restart", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 60 });
    await s.drop();
    await world.advance(50_000);
    await world.crash();
    await world.advance(9000);
    expect(world.sessions.counts().durable).toBe(1);
    await world.advance(2000);
    expect(world.sessions.counts().durable).toBe(0);
    expect(allKeys(world)).toEqual([]);
  });

  test("what fell due while the broker was down waits for the grace", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 3 });
    const t = await world.client("t").connect({ expiryS: 3 });
    await s.drop();
    await t.drop();
    world.store.crash();
    world.clock.clear();
    await world.advance(20_000);
    await world.crash();
    await world.advance(20_000);
    await s.connect({ expiryS: 3 });
    expect(s.sessionPresent).toBe(true);
    await world.advance(11_000);
    expect(world.sessions.counts()).toEqual({ durable: 1, connected: 1 });
    await t.connect({ expiryS: 3 });
    expect(t.sessionPresent).toBe(false);
  });

  test("clients cut off by a crash have the grace, then their expiry counts from the start", async () => {
    const world = await World.start();
    await world.client("short").connect({ expiryS: 1 });
    await world.client("long").connect({ expiryS: 100 });
    const back = await world.client("back").connect({ expiryS: 1 });
    await world.crash();
    await world.advance(10_000);
    await back.connect({ expiryS: 1 });
    expect(back.sessionPresent).toBe(true);
    expect(world.sessions.counts().durable).toBe(3);
    await world.advance(21_000);
    expect(world.sessions.counts().durable).toBe(2);
    await world.advance(75_000);
    expect(world.sessions.counts()).toEqual({ durable: 1, connected: 1 });
  });

  test("a session that never expires stays", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0xffffffff });
    await s.drop();
    await world.advance(400 * 86_400_000);
    await s.connect();
    expect(s.sessionPresent).toBe(true);
  });

  test("R39: a step of the wall clock ends no session", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 60 });
    await s.drop();
    world.clock.stepWall(90 * 86_400_000_000);
    await world.advance(50_000);
    expect(world.sessions.counts().durable).toBe(1);
    world.clock.stepWall(-180 * 86_400_000_000);
    await world.advance(11_000);
    expect(world.sessions.counts().durable).toBe(0);
  });

  test("a session with thousands of records is removed whole, also when a crash cuts it short", async () => {
    const world = await World.start({ settings: { subscriptionsMax: 5000 } });
    const s = await world.client("s").connect({ expiryS: 10 });
    const filters = Array.from({ length: 2500 }, (_, n) => ({
      filter: `f/${n}`,
      qos: 1 as const,
      noLocal: false,
      retainAsPublished: false,
      retainHandling: 2 as const,
      identifier: 0,
    }));
    await world.clock.complete(s.session!.subscribe(filters));
    await s.drop();
    await world.clock.runUntil(() => allKeys(world).length < 1700, 60_000);
    expect(allKeys(world).length).toBeGreaterThan(100);
    await world.crash();
    await world.advance(10);
    await s.connect();
    expect(s.sessionPresent).toBe(false);
    expect(world.store.interest.counts.size).toBe(0);
    expect(allKeys(world).filter((key) => key.startsWith("sub/"))).toEqual([]);
  });
});

describe("a step of the wall clock, and a restart", () => {
  const monthUs = 30 * 86_400_000_000;

  test.each([
    ["gone", "crash"],
    ["gone", "restart"],
    ["connected", "restart"],
  ] as const)("forward: a client %s at a %s keeps its session for its expiry", async (how, end) => {
    const world = await World.start();
    world.clock.stepWall(monthUs);
    const s = await world.client("s").connect({ expiryS: 100 });
    const t = await world.client("t").connect({ expiryS: 100 });
    await s.subscribe("a");
    if (how === "gone") for (const client of [s, t]) await client.drop();
    await world.publish("p", "a", "kept");
    s.take();
    await world[end]();
    await world.advance(95_000);
    await s.connect();
    await world.advance(10);
    expect(s.take().join()).toMatch(/a kept$/);
    expect(world.sessions.counts().durable).toBe(2);
    await world.advance(10_000);
    expect(world.sessions.counts().durable).toBe(1);
  });

  test("forward: who left behind it has will and end by elapsed time without one", async () => {
    const world = await World.start();
    world.clock.stepWall(monthUs);
    const delayed = will("w", "bye", { delayS: 20 });
    await (await world.client("s").connect({ expiryS: 100, will: delayed })).drop();
    await world.advance(19_000);
    expect(world.wills).toEqual([]);
    await world.advance(2000);
    expect(world.wills).toEqual(["s w bye"]);
    await world.advance(78_000);
    expect(world.sessions.counts().durable).toBe(1);
    await world.advance(2000);
    expect(world.sessions.counts().durable).toBe(0);
  });

  test("forward: a session outlives it behind its will too", async () => {
    const world = await World.start();
    world.clock.stepWall(monthUs);
    const delayed = will("w", "bye", { delayS: 20 });
    await (await world.client("s").connect({ expiryS: 100, will: delayed })).drop();
    await world.advance(21_000);
    await world.crash();
    await world.advance(78_000);
    expect(world.sessions.counts().durable).toBe(1);
    await world.advance(2000);
    expect(world.sessions.counts().durable).toBe(0);
  });

  test("forward within the grace: who was cut off by the crash before outlives it", async () => {
    const world = await World.start();
    await world.client("s").connect({ expiryS: 100 });
    await world.crash();
    world.clock.stepWall(monthUs);
    await world.advance(40_000);
    await world.restart();
    await world.advance(55_000);
    expect(world.sessions.counts().durable).toBe(1);
    await world.advance(10_000);
    expect(world.sessions.counts().durable).toBe(0);
  });

  test("back: the will of a client cut off by the stop comes behind the grace", async () => {
    const world = await World.start();
    await world.client("s").connect({ expiryS: 100, will: will("w", "bye") });
    world.clock.stepWall(-monthUs);
    await world.restart();
    await world.advance(29_000);
    expect(world.wills).toEqual([]);
    await world.advance(2000);
    expect(world.wills).toEqual(["s w bye"]);
    await world.advance(70_000);
    expect(world.sessions.counts().durable).toBe(0);
  });

  test("back for one start alone: the next one ends no session early", async () => {
    const world = await World.start();
    await world.client("s").connect({ expiryS: 100 });
    world.clock.stepWall(-monthUs);
    await world.restart();
    await world.advance(40_000);
    world.clock.stepWall(monthUs);
    await world.restart();
    await world.advance(55_000);
    expect(world.sessions.counts().durable).toBe(1);
    await world.advance(10_000);
    expect(world.sessions.counts().durable).toBe(0);
  });
});

describe("timers", () => {
  /** Sessions named `stuck-*` cannot be removed. */
  function refuseStuck(world: World): void {
    const { evidence } = world.store;
    const end = evidence.end.bind(evidence);
    evidence.end = (publisher, incarnation) =>
      publisher.startsWith("stuck")
        ? Promise.reject(storeError("STORE_RETRY", "retry"))
        : end(publisher, incarnation);
  }

  test("sessions that cannot be ended keep no other from its end", async () => {
    const world = await World.start({ settings: { timerJobsMax: 2 } });
    refuseStuck(world);
    for (let n = 0; n < 10; n++) {
      const stuck = await world.client(`stuck-${n}`).connect({ expiryS: 3 });
      await stuck.drop();
    }
    const s = await world.client("s").connect({ expiryS: 5 });
    await s.drop();
    await world.advance(6000);
    expect(world.store.evidenceEnded).toEqual(["s"]);
    expect(world.sessions.counts().durable).toBe(10);
  });

  test.each([
    [0, "fails"],
    [0, "hangs"],
    [60, "fails"],
    [60, "hangs"],
  ])(
    "expiry %i: a shard that %s keeps no will of another behind the grace",
    async (expiryS, how) => {
      const world = await World.start();
      const first = world.store.stateShards[0]!;
      const clientId = [..."abcdefgh"].find((id) => world.store.state(id) !== first)!;
      await world.client(clientId).connect({ expiryS, will: will("w", "bye") });
      await world.advance(5000);
      await world.crash();
      world.store.stateShards[0]!.list = () =>
        how === "hangs"
          ? new Promise(() => undefined)
          : Promise.reject(storeError("STORE_RETRY", "retry"));
      await world.advance(120_000);
      expect(world.wills).toEqual([`${clientId} w bye`]);
    },
  );

  test("a grace that ends badly is tried again, by one timer", async () => {
    const world = await World.start();
    await world.client("s").connect({ expiryS: 1000 });
    await world.crash();
    let listings = 0;
    for (const shard of world.store.stateShards) {
      const list = shard.list.bind(shard);
      shard.list = (prefix, options) => {
        if (prefix !== "live/") return list(prefix, options);
        if (shard === world.store.stateShards[0]) listings++;
        return Promise.reject(storeError("STORE_RETRY", "retry"));
      };
    }
    await world.advance(31_000);
    expect(listings).toBe(1);
    await world.advance(5000);
    expect(listings).toBe(2);
    await world.advance(5000);
    expect(listings).toBe(3);
  });
});

describe("wills", () => {
  const bye = will("w", "bye");

  for (const expiryS of [0, 60]) {
    test(`expiry ${expiryS}: published after a loss, not after DISCONNECT`, async () => {
      const world = await World.start();
      const s = await world.client("s").connect({ expiryS, will: bye, user: "ann" });
      await s.disconnect();
      expect(world.wills).toEqual([]);
      await s.connect({ expiryS, will: bye, user: "ann" });
      await s.drop();
      expect(world.wills).toEqual(["s w bye ann"]);
      await world.advance(120_000);
      expect(world.wills).toHaveLength(1);
      expect(allKeys(world)).toEqual([]);
    });
  }

  test("R35: a reconnect inside the delay cancels it, also after a restart of the broker", async () => {
    const world = await World.start();
    const s = world.client("s");
    const delayed = will("w", "bye", { delayS: 5 });
    await s.connect({ expiryS: 60, will: delayed });
    await s.drop();
    await world.advance(2000);
    await s.connect({ expiryS: 60, will: delayed });
    await world.advance(10_000);
    expect(world.wills).toEqual([]);
    await s.drop();
    await world.advance(1000);
    await world.crash();
    await world.advance(1000);
    await s.connect({ expiryS: 60 });
    await world.advance(60_000);
    expect(world.wills).toEqual([]);
  });

  test("a delayed will survives a restart and comes at its time", async () => {
    const world = await World.start();
    const s = await world
      .client("s")
      .connect({ expiryS: 60, will: will("w", "bye", { delayS: 5 }) });
    await s.drop();
    await world.advance(1000);
    await world.crash();
    await world.advance(3900);
    expect(world.wills).toEqual([]);
    await world.advance(200);
    expect(world.wills).toEqual(["s w bye"]);
    await s.connect();
    expect(s.sessionPresent).toBe(true);
  });

  test("R36: a session that ends before the delay takes its will along", async () => {
    const world = await World.start();
    const delayed = will("w", "bye", { delayS: 10 });
    const a = await world.client("a").connect({ expiryS: 0, will: delayed });
    await a.drop();
    expect(world.wills).toEqual(["a w bye"]);
    const b = await world.client("b").connect({ expiryS: 2, will: delayed });
    await b.drop();
    await world.advance(1900);
    expect(world.wills).toHaveLength(1);
    await world.advance(200);
    expect(world.wills).toEqual(["a w bye", "b w bye"]);
    expect(allKeys(world)).toEqual([]);
  });

  test("R32, R33: a takeover publishes the will of the old connection", async () => {
    const world = await World.start();
    for (const expiryS of [0, 60]) {
      await world.client("s").connect({ expiryS, will: bye });
      await world.client("s").connect({ expiryS });
      expect(world.wills.splice(0)).toEqual(["s w bye"]);
    }
    const delayed = will("w", "late", { delayS: 5 });
    await world.client("m").connect({ expiryS: 0, will: delayed });
    await world.client("m").connect({ expiryS: 0 });
    expect(world.wills.splice(0)).toEqual(["m w late"]);
    await world.client("d").connect({ expiryS: 60, will: delayed });
    await world.client("d").connect({ expiryS: 60 });
    await world.advance(10_000);
    expect(world.wills).toEqual([]);
    await world.client("d").connect({ expiryS: 60, will: delayed });
    await world.client("d").connect({ expiryS: 60, clean: true });
    expect(world.wills).toEqual(["d w late"]);
  });

  test("a clean start ends the old session, so its delayed will goes out", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ will: will("w", "bye", { delayS: 50 }) });
    await s.drop();
    await s.connect({ clean: true });
    expect(world.wills).toEqual(["s w bye"]);
  });

  for (const end of ["restart", "crash"] as const) {
    test(`after a ${end}: no will of a client that is back within the grace, else one`, async () => {
      const world = await World.start();
      const back = await world.client("back").connect({ will: bye });
      await world.client("gone").connect({ will: bye });
      await world[end]();
      await world.advance(20_000);
      await back.connect({ will: bye });
      await world.advance(20_000);
      expect(world.wills).toEqual(["gone w bye"]);
      await world.advance(60_000);
      expect(world.wills).toHaveLength(1);
    });
  }

  test("a CONNECT waits for a will that is being published", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ will: bye });
    let letGo = (): void => undefined;
    world.holdWills = new Promise((resolve) => {
      letGo = resolve;
    });
    const session = s.session!;
    const closing = session.detach({ kind: "lost", expiryS: undefined });
    await world.advance(100);
    let connected = false;
    const connecting = world
      .client("s")
      .connectLater()
      .then(() => {
        connected = true;
      });
    await world.advance(1000);
    expect(connected).toBe(false);
    letGo();
    await world.clock.complete(Promise.all([closing, connecting]));
    expect(world.wills).toEqual(["s w bye"]);
  });

  test("marked but not published at a crash: published at the next start after the grace", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ will: bye });
    world.holdWills = new Promise(() => undefined);
    s.session!.detach({ kind: "lost", expiryS: undefined }).catch(() => undefined);
    await world.advance(100);
    expect(allKeys(world).filter((key) => key.startsWith("fire/"))).toHaveLength(1);
    world.holdWills = undefined;
    await world.crash();
    await world.advance(29_000);
    expect(world.wills).toEqual([]);
    await world.advance(2000);
    expect(world.wills).toEqual(["s w bye"]);
    expect(allKeys(world).filter((key) => key.startsWith("fire/"))).toEqual([]);
  });

  test("a start scans for wills and groups, and each marked will keeps its own bytes", async () => {
    const world = await World.start({ machineSeed: 1 });
    const names = [..."abcdefghi"];
    world.holdWills = new Promise(() => undefined);
    for (const name of names) {
      const client = await world.client(name).connect({ will: will("w", name) });
      client.session!.detach({ kind: "lost", expiryS: undefined }).catch(() => undefined);
    }
    await world.advance(1000);
    world.holdWills = undefined;
    const lists = vi.spyOn(MapSlab.prototype, "list");
    await world.crash();
    const listed = lists.mock.calls.map(([prefix]) => prefix);
    lists.mockRestore();
    expect(listed.filter((prefix) => /^(will|group|fire)\/$/.test(prefix))).toEqual([]);
    await world.advance(31_000);
    expect(world.wills.toSorted()).toEqual(names.map((name) => `${name} w ${name}`));
  });

  test("marked but not published at a crash: a CONNECT before the grace publishes it first", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ will: bye });
    world.holdWills = new Promise(() => undefined);
    s.session!.detach({ kind: "lost", expiryS: undefined }).catch(() => undefined);
    await world.advance(100);
    world.holdWills = undefined;
    await world.crash();
    await s.connect();
    expect(world.wills).toEqual(["s w bye"]);
    await world.advance(60_000);
    expect(world.wills).toHaveLength(1);
  });

  test("a will that cannot be published now is tried again; one refused for good is dropped", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ will: bye });
    world.failWills = storeError("STORE_QUOTA_EXCEEDED", "limit");
    await s.drop();
    await world.advance(5000);
    expect(world.wills).toEqual([]);
    world.failWills = undefined;
    await world.advance(6000);
    expect(world.wills).toEqual(["s w bye"]);
    await s.connect({ will: bye });
    world.failWills = storeError("BROKER_NOT_AUTHORIZED", "invalid");
    await s.drop();
    world.failWills = undefined;
    await world.advance(60_000);
    expect(world.wills).toHaveLength(1);
    expect(world.sessions.counters.willsDropped).toBe(1);
    expect(allKeys(world).filter((key) => key.startsWith("fire/"))).toEqual([]);
  });

  test("a will does not overtake an earlier one of its client that waits for room", async () => {
    const world = await World.start();
    const s = world.client("s");
    world.failWills = storeError("STORE_QUOTA_EXCEEDED", "limit");
    await (await s.connect({ expiryS: 3600, will: bye })).drop();
    await world.advance(10_000);
    await s.connect({ expiryS: 3600, will: will("w", "later") });
    world.failWills = undefined;
    await s.drop();
    await world.advance(1);
    expect(world.wills).toEqual(["s w bye", "s w later"]);
  });

  test("wills of a client that wait are tried at one pace however many they are, and logged once", async () => {
    const world = await World.start();
    const s = world.client("s");
    world.failWills = storeError("STORE_QUOTA_EXCEEDED", "limit");
    for (let n = 0; n < 2; n++) await (await s.connect({ expiryS: 3600, will: bye })).drop();
    await world.advance(10_000);
    const { counters } = world.sessions;
    const before = counters.willsFailed;
    await world.advance(10_000);
    expect(counters.willsFailed - before).toBe(4);
    expect(world.warned).toEqual(["session.will_failed", "session.will_failed"]);
    world.failWills = undefined;
    await world.advance(6000);
    expect(world.wills).toEqual(["s w bye", "s w bye"]);
  });

  test("a will that fails behind a fenced first attempt is logged, once", async () => {
    const world = await World.start();
    world.failWills = storeError("STORE_QUOTA_EXCEEDED", "limit");
    await (await world.client("s").connect({ expiryS: 3600, will: bye })).drop();
    await world.advance(1000);
    await world.crash();
    world.warned.length = 0;
    world.failWills = storeError("STORE_WRITER_FENCED", "conflict");
    await world.advance(60_000);
    expect(world.sessions.counters.willsFailed).toBeGreaterThan(1);
    expect(world.warned).toEqual(["session.will_failed"]);
  });
});

function allKeys(world: World): string[] {
  return world.store.stateShards.flatMap((shard) => shard.keys());
}

test("R14: deadlines that fall due one by one cost a few rows each, however many lie behind", async () => {
  const world = await World.start();
  const count = 400;
  for (let n = 0; n < count; n++) {
    await (await world.client(`c${n}`).connect({ expiryS: 1_000 + n })).drop();
  }
  let rows = 0;
  for (const shard of world.store.stateShards) {
    const list = shard.list.bind(shard);
    shard.list = async (prefix, options) => {
      const page = await list(prefix, options);
      if (prefix === "due/") rows += page.length;
      return page;
    };
  }
  await world.advance(2_000_000);
  expect(world.sessions.counts().durable).toBe(0);
  expect(rows).toBeLessThan(10 * count);
});
