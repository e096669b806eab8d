// Client ids and claims of sessions at several nodes (docs/decisions/093).

import { beforeEach, describe, expect, test, vi } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { Presence, type PresenceParts } from "../../../src/session/across/presence.ts";
import { encodeArrivals } from "../../../src/session/core/node-words.ts";
import { decodeClaim } from "../../../src/session/core/records.ts";
import { sessionKeys } from "../../../src/session/keys.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { SessionNodesWorld } from "../../support/session-nodes.ts";
import { will } from "../../support/session-world.ts";

let world: SessionNodesWorld;
let clock: SimClock;
beforeEach(async () => {
  clock = new SimClock();
  world = await SessionNodesWorld.start(clock, 3);
});

const keys = sessionKeys("s");

async function ownerNode(): Promise<number | undefined> {
  const entry = await world.row(keys.claim);
  return entry === undefined ? undefined : decodeClaim(entry.value).owner?.node;
}

describe("a takeover between nodes", () => {
  test("the claim names the node, and the former connection ends with 0x8E", async () => {
    const one = await world.node(1).client("s").connect();
    expect(await ownerNode()).toBe(1);
    const two = await world.node(2).client("s").connect();
    expect(await ownerNode()).toBe(2);
    expect(two.sessionPresent).toBe(true);
    expect(one.take()).toEqual(["end 0x8e"]);
    expect(world.node(1).sessions.counts().connected).toBe(0);
  });

  test("the owner writes its exact state first: nothing is in doubt", async () => {
    const one = await world.node(1).client("s").connect();
    await one.subscribe("a");
    await world.node(2).client("s").connect();
    expect(world.node(2).sessions.counters.takeoversUnanswered).toBe(0);
    expect(world.node(1).sessions.counters.sessionsTakenOver).toBe(1);
  });

  test("an owner that does not answer is passed over, and what it writes is refused", async () => {
    const one = await world.node(1).client("s").connect();
    world.node(1).cut();
    const two = await world.node(2).client("s").connect();
    expect(two.sessionPresent).toBe(true);
    expect(one.take()).toEqual([]);
    const late = one.subscribeLater("late");
    await clock.advance(10); // its write is on its way
    world.node(1).heal();
    expect((await clock.complete(late))[0]?.reasonCode).toBeGreaterThanOrEqual(0x80);
    await clock.advance(100);
    expect(one.take()).toContain("end 0x8e");
    expect(world.keys().filter((key) => key.startsWith("sub/"))).toEqual([]);
    expect(await ownerNode()).toBe(2);
  });

  test("what an owner that does not answer was still acked is in the session that goes on", async () => {
    for (let afterMs = 0; afterMs < 12; afterMs++) {
      const id = `s${afterMs}`;
      const one = await world.node(1).client(id).connect();
      world.node(1).isMute = true;
      const two = world.node(2).client(id);
      const coming = two.connectLater();
      await clock.advance(world.settings.takeoverWaitMs + afterMs - 4);
      const results = await clock.complete(one.subscribeLater("late").catch(() => []));
      await clock.complete(coming);
      world.node(1).isMute = false;
      const isAcked = (results[0]?.reasonCode ?? 0x80) < 0x80;
      const has = [...(two.session?.subscriptions() ?? [])].length === 1;
      expect(has, `${afterMs} ms later`).toBe(isAcked);
    }
  });

  test("a former owner that writes nothing hears of the other claim from its row", async () => {
    const one = await world.node(1).client("s").connect();
    world.node(1).cut();
    await world.node(2).client("s").connect();
    world.node(1).heal();
    await clock.advance(100);
    expect(one.take()).toEqual(["end 0x8e"]);
  });

  test("a fault in asking who has a client id is logged as the error that it is", async () => {
    const [error, logger] = [new Error("fault"), { error: vi.fn() }];
    const nodes = { handle: vi.fn(), peers: () => [2], ask: () => Promise.reject(error) };
    const parts = { context: { clock, logger, settings: {} }, nodes };
    const presence = new Presence(parts as unknown as PresenceParts);
    void presence.users(presence.comes("s"));
    await clock.advance(10);
    expect(logger.error).toHaveBeenCalledWith("session.presence_failed", { error });
  });

  test("of two that come at once one is served, and the other is told so", async () => {
    for (const round of [0, 1, 2, 3]) {
      const one = world.node(1).client("s");
      const two = world.node(2).client("s");
      const coming = [one.connectLater(), two.connectLater()];
      if (round % 2 === 1) coming.reverse();
      await clock.complete(Promise.allSettled(coming));
      await clock.advance(1_000);
      const connected = [1, 2].map((node) => world.node(node).sessions.counts().connected);
      expect(connected[0]! + connected[1]!, `round ${round}`).toBe(1);
      expect(await ownerNode()).toBe(connected[0] === 1 ? 1 : 2);
    }
  });

  test("another user is refused, and nothing changes for whoever is connected", async () => {
    const one = await world.node(1).client("s").connect({ user: "ann" });
    const refused = world.node(2).client("s").connect({ user: "bob" });
    await expect(refused).rejects.toMatchObject({ code: "SESSION_USER_MISMATCH" });
    expect(one.take()).toEqual([]);
    expect(await ownerNode()).toBe(1);
    await one.disconnect();
    const again = world.node(2).client("s").connect({ user: "bob" });
    await expect(again).rejects.toMatchObject({ code: "SESSION_USER_MISMATCH" });
  });

  test.each([
    { held: "stored", expiryS: 3600, intruderAt: 3, untilMs: 8 },
    { held: "connected", expiryS: 3600, intruderAt: 3, untilMs: 8 },
    // Then its former connection has ended, and the id is nobody's.
    { held: "connected", expiryS: 0, intruderAt: 1, untilMs: 3 },
  ])("nor does another user's CONNECT overtake the owner's: %o", async (each) => {
    const ann = { user: "ann", expiryS: each.expiryS };
    for (let afterMs = 0; afterMs < each.untilMs; afterMs += 0.5) {
      const id = `s${afterMs}`;
      const before = await world.node(1).client(id).connect(ann);
      if (each.held === "stored") await before.disconnect();
      const owner = world.node(2).client(id).connectLater(ann);
      owner.catch(() => undefined);
      await clock.advance(afterMs);
      const other = world.node(each.intruderAt).client(id).connectLater({ user: "bob" });
      expect(await clock.complete(Promise.allSettled([owner, other])), id).toMatchObject([
        { status: "fulfilled" },
        { reason: { code: "SESSION_USER_MISMATCH" } },
      ]);
    }
  });

  test("another user gets the id of a session that has expired", async () => {
    const one = await world.node(1).client("s").connect({ user: "ann", expiryS: 1 });
    await one.disconnect();
    world.leader = 0; // nobody sweeps
    await clock.advance(2_000);
    const two = await world.node(2).client("s").connect({ user: "bob" });
    expect(two.sessionPresent).toBe(false);
  });

  test("a session whose taker is gone before its claim is closed as a lost one", async () => {
    const bye = will("w", "bye");
    await world.node(1).client("s").connect({ will: bye });
    const coming = world.node(2).client("s").connectLater({ will: bye });
    coming.catch(() => undefined);
    // Asked for, and then nothing.
    await clock.runUntil(() => world.node(1).sessions.counts().connected === 0);
    world.node(2).kill();
    await clock.advance(60_000);
    expect(world.wills).toEqual(["s w bye"]);
    expect(world.keys().filter((key) => key.startsWith("due/"))).toHaveLength(1);
  });
});

test("what was sent at another node is sent again, also where the replica is behind", async () => {
  const one = await world.node(1).client("s").connect();
  await one.subscribe("a");
  const behindUs = clock.wallUs();
  await clock.advance(10);
  await world.node(1).publish("a", "hello");
  expect(one.take()).toEqual(["suback 1", "publish 1 q1 a hello"]);
  world.node(2).logsUs = behindUs;
  const two = await world.node(2).client("s").connect();
  await clock.advance(100);
  expect(two.take()).toEqual(["publish 1 q1 dup a hello"]);
});

describe("sessions in memory", () => {
  const memory = { clean: true, expiryS: 0 };

  test("one ends when its client id connects to another node, and its will goes out", async () => {
    const one = await world
      .node(1)
      .client("s")
      .connect({ ...memory, will: will("w", "bye") });
    await world.node(2).client("s").connect(memory);
    expect(one.take()).toEqual(["end 0x8e"]);
    await clock.advance(100);
    expect(world.wills).toEqual(["s w bye"]);
  });

  test("a will without a row is tried again, also where marks cannot be listed", async () => {
    world.keepsWills = false;
    const client = world.node(1).client("s");
    await client.connect({ ...memory, will: will("w", "bye") });
    const fault = storeErrors.fateUnknown({ shard: 0 });
    const published = vi.spyOn(world.wills, "push").mockThrowOnce(fault);
    await client.drop();
    vi.spyOn(world.store.state("s"), "list").mockRejectedValue(fault);
    await clock.advance(10_000);
    expect(published.mock.results.map(({ type }) => type)).toEqual(["throw", "return"]);
  });

  test("one that has just been attached is compared by the time at which it came", () => {
    const [handle, displaced] = [vi.fn(), vi.fn()];
    const parts = { context: { clock }, nodes: { handle }, arrivedUs: () => 0, displaced };
    new Presence(parts as unknown as PresenceParts).comes("s");
    const [, compare] = handle.mock.calls.find(([kind]) => kind === "session.mine")!;
    compare(2, encodeArrivals([{ clientId: "s", arrivedUs: clock.wallUs() - 1 }]));
    expect(displaced).not.toHaveBeenCalled();
  });

  test("a busy node is told again only what it has not answered, so the telling ends", async () => {
    const all = Array.from({ length: 3_000 }, (_, n) => ({ clientId: `c${n}`, arrivedUs: 1 }));
    let asked = 0;
    const ask = async () => (++asked % 2 === 0 ? Promise.reject(new Error("busy")) : []);
    const context = { clock, logger: silentLogger, settings: {} };
    const nodes = { handle: vi.fn(), startOf: () => "start", ask };
    const parts = { context, nodes, arrivedUs: () => 1, inMemory: () => all };
    new Presence(parts as unknown as PresenceParts).settle(2);
    await clock.advance(10_000);
    expect(asked).toBe(5);
  });

  test("of two that come at once one stays", async () => {
    for (const apartMs of [0, 0, 1, 2, 3]) {
      const one = world.node(2).client("s");
      const two = world.node(1).client("s");
      const coming = [one.connectLater(memory)];
      await clock.advance(apartMs);
      coming.push(two.connectLater(memory));
      await clock.complete(Promise.allSettled(coming));
      await clock.advance(100);
      const connected = [1, 2].map((node) => world.node(node).sessions.counts().connected);
      expect(connected[0]! + connected[1]!, `${apartMs} ms apart`).toBe(1);
    }
  });

  test("a clean start discards what is stored, whichever node it was at", async () => {
    const one = await world.node(1).client("s").connect();
    await world.node(2).client("s").connect(memory);
    expect(one.take()).toEqual(["end 0x8e"]);
    expect(world.keys()).toEqual([]);
  });

  test("two that were let in apart are one when their nodes reach each other: the later", async () => {
    world.node(1).cut();
    const one = await world.node(1).client("s").connect(memory);
    await clock.advance(10);
    const two = await world.node(2).client("s").connect(memory);
    world.node(1).heal();
    await clock.advance(1_000);
    expect(one.take()).toEqual(["end 0x8e"]);
    expect(two.take()).toEqual([]);
  });

  test.each([
    ["who uses the id", 0, memory],
    ["who uses the id of a durable one", 0, {}],
    ["for a release", 1.5, memory],
  ])("one ends whose node was reached and did not hear the question %s", async (_, ms, fields) => {
    const one = await world.node(1).client("s").connect(memory);
    const two = world.node(2).client("s");
    const coming = two.connectLater(fields);
    await clock.advance(ms);
    world.node(1).isMute = true;
    await clock.complete(coming);
    await clock.advance(10_000);
    expect(one.take()).toEqual([]);
    world.node(1).isMute = false;
    await clock.advance(10_000);
    expect([one.take(), two.take()]).toEqual([["end 0x8e"], []]);
  });

  test("nodes that reach each other again compare until they are heard", async () => {
    world.node(1).cut();
    const one = await world.node(1).client("s").connect(memory);
    await clock.advance(10);
    const two = await world.node(2).client("s").connect(memory);
    for (const node of world.nodes) node.isMute = true;
    world.node(1).heal();
    await clock.advance(1_000);
    for (const node of world.nodes) node.isMute = false;
    await clock.advance(10_000);
    expect([one.take(), two.take()]).toEqual([["end 0x8e"], []]);
  });

  test("without a quorum one is let in where nothing is stored, and a stored one is refused", async () => {
    await (await world.node(1).client("s").connect()).disconnect();
    world.node(1).cut();
    await expect(world.node(1).client("s").connect(memory)).rejects.toMatchObject({
      kind: "retry",
    });
    await world.node(1).client("t").connect(memory);
    await expect(world.node(1).client("t").connect()).rejects.toMatchObject({ kind: "retry" });
  });
});

describe("a claim whose fate is not known", () => {
  test("it is found when it has happened", async () => {
    world.node(1).fates = ["happens"];
    const one = await world.node(1).client("s").connect();
    expect(one.connected).toBe(true);
    expect(world.node(1).sessions.counters.claimsUnknown).toBe(1);
    await one.subscribe("a");
    expect(world.keys().filter((key) => key.startsWith("sub/"))).toHaveLength(1);
  });

  test("it is made again when it has not", async () => {
    await (await world.node(2).client("s").connect()).disconnect();
    world.node(1).fates = ["lost"];
    const one = await world.node(1).client("s").connect();
    expect(one.sessionPresent).toBe(true);
    await one.subscribe("a");
    expect(await ownerNode()).toBe(1);
  });

  test("without a quorum the connection is refused", async () => {
    const coming = world.node(1).client("s").connectLater();
    world.node(1).cut();
    await expect(clock.complete(coming)).rejects.toMatchObject({ kind: "retry" });
  });
});

describe("a change of subscriptions that the cluster keeps waiting", () => {
  const rows = () => world.keys().filter((key) => key.startsWith("sub/"));

  test("nothing is written behind the close of a session whose barrier comes late", async () => {
    const one = await world.node(1).client("s").connect();
    const left = one.subscribeLater("a").catch((error) => error.code);
    await clock.advance(0.5);
    await one.drop();
    expect(await clock.complete(left)).toBe("SESSION_STOPPED");
    expect(rows()).toEqual([]);
  });

  test.each(["happens", "lost"] as const)(
    "session and store agree behind a write of unknown fate: %s",
    async (fate) => {
      const one = await world.node(1).client("s").connect();
      const held = () => [one.session?.subscriptionCount, rows().length];
      world.node(1).fates = [fate];
      await one.subscribe("a");
      expect(held()).toEqual([1, 1]);
      await clock.advance(2_000);
      world.node(1).fates = [fate];
      await one.unsubscribe("a");
      expect(held()).toEqual([0, 0]);
    },
  );
});

describe("what each node knows of the sessions of all", () => {
  const list = async (node: number, query = {}) => {
    const { inspector } = world.node(node).sessions;
    const page = await clock.complete(inspector.list(query, { countMax: 10 }));
    return page.sessions.map((one) => `${one.clientId} ${one.state} ${one.node ?? "here"}`);
  };

  test("they are listed at every node, with the node that serves them", async () => {
    const one = await world.node(1).client("a").connect();
    await world.node(2).client("b").connect();
    expect(await list(1)).toEqual(["a connected here", "b connected 2"]);
    expect(await list(2)).toEqual(["a connected 1", "b connected here"]);
    expect(await list(3, { state: "offline" })).toEqual([]);
    await one.drop();
    expect(await list(3)).toEqual(["a offline here", "b connected 2"]);
    await world.node(3).client("a").connect();
    expect(await list(1)).toEqual(["a connected 3", "b connected 2"]);
    expect(world.nodes.map(({ sessions }) => sessions.counts().durable)).toEqual([2, 2, 2]);
  });

  test("what is in flight at another node is told, with a filter and without, as it changes", async () => {
    const one = await world.node(1).client("a").connect();
    await one.subscribe("t");
    const { inspector } = world.node(2).sessions;
    const inFlight = async (query = {}) => {
      await clock.advance(2_000);
      const page = await clock.complete(inspector.list(query, { countMax: 10 }));
      return page.sessions.map((each) => each.inFlight);
    };
    await world.node(1).publish("t", "m");
    expect(await inFlight()).toEqual([1]);
    await world.node(1).publish("t", "m");
    expect(await inFlight({ backlog: true })).toEqual([2]);
  });

  test("one that has ended is listed nowhere", async () => {
    const one = await world.node(1).client("a").connect();
    await one.subscribe("t");
    await one.disconnect(0);
    await clock.advance(10);
    for (const node of [1, 2, 3]) expect(await list(node)).toEqual([]);
    expect(world.nodes.map(({ sessions }) => sessions.counts().durable)).toEqual([0, 0, 0]);
  });

  test("an operator ends, purges and unsubscribes them from any node", async () => {
    const one = await world.node(1).client("a").connect();
    await one.subscribe("t");
    const { inspector } = world.node(2).sessions;
    const query = { clientId: "a" };
    const request = { countMax: 10, dryRun: false };
    expect(await clock.complete(inspector.removeSubscription("a", "none"))).toBe(false);
    expect(await clock.complete(inspector.removeSubscription("a", "t"))).toBe(true);
    expect([...(one.session?.subscriptions() ?? [])]).toEqual([]);
    await clock.complete(inspector.purge(query, request));
    expect(one.connected).toBe(true);
    await clock.complete(inspector.end(query, request));
    expect(one.take()).toContain("end 0x98");
    await clock.advance(10);
    expect(world.keys()).toEqual([]);
  });

  test("a purge follows a client that comes back at another node meanwhile", async () => {
    for (let delayMs = 0; delayMs < 12; delayMs++) {
      const one = await world.node(1).client("a").connect();
      await one.drop();
      await clock.advance(100);
      const coming = one.connectLater();
      await clock.advance(delayMs / 2);
      const purging = world.node(2).sessions.inspector.purge({}, { countMax: 9, dryRun: false });
      const [{ clientIds }] = await clock.complete(Promise.all([purging, coming]));
      expect(clientIds).toEqual(["a"]);
    }
  });

  test("what was gone through while a node was cut off is known when it is not any more", async () => {
    await world.node(1).client("a").connect();
    world.node(3).cut();
    await world.node(2).client("a").connect();
    await world.node(2).client("b").connect();
    world.node(3).heal();
    expect(await list(3)).toEqual(["a connected 2", "b connected 2"]);
  });
});

test("sessions of a user are counted over all nodes", async () => {
  world = await SessionNodesWorld.start(clock, 2, { sessionsPerUserMax: 2 });
  await world.node(1).client("a").connect({ user: "ann" });
  await world.node(2).client("b").connect({ user: "ann" });
  await expect(world.node(1).client("c").connect({ user: "ann" })).rejects.toMatchObject({
    code: "SESSION_USER_FULL",
  });
  await world.node(1).client("c").connect({ user: "bob" });
  expect((await world.node(1).client("b").connect({ user: "ann" })).sessionPresent).toBe(true);
});

describe("a CONNECT that is refused ends no connection at another node", () => {
  test.each(["SESSION_USER_FULL", "STORE_DISK_FULL"])("for a limit: %s", async (code) => {
    const isUserFull = code === "SESSION_USER_FULL";
    world = await SessionNodesWorld.start(clock, 2, { sessionsPerUserMax: isUserFull ? 1 : 9 });
    await world.node(1).client("stored").connect();
    const passing = { expiryS: 0, will: will("w", "bye") };
    const one = await world.node(1).client("s").connect(passing);
    if (!isUserFull) Object.assign(world.store, { growthRefusal: storeErrors.full() });
    await expect(world.node(2).client("s").connect()).rejects.toMatchObject({ code });
    await clock.advance(30_000);
    expect([...one.take(), ...world.wills]).toEqual([]);
    // These need no room.
    expect((await world.node(2).client("stored").connect()).sessionPresent).toBe(true);
    await world.node(2).client("s").connect({ expiryS: 0 });
    expect(one.take()).toEqual(["end 0x8e"]);
  });

  test.each([
    { heldS: 3600, expiryS: 3600 },
    { heldS: 3600, expiryS: 0 },
    { heldS: 0, expiryS: 3600 },
  ])("for want of a quorum: %o", async ({ heldS, expiryS }) => {
    const one = await world.node(1).client("s").connect({ expiryS: heldS });
    world.node(2).lacksQuorum = true;
    const refused = world.node(2).client("s").connect({ expiryS });
    await expect(refused).rejects.toMatchObject({ kind: "retry" });
    await clock.advance(30_000);
    expect(one.take()).toEqual([]);
  });
});

test("a sweep that fails logs its shard, and its error with the code", async () => {
  using warn = vi.spyOn(silentLogger, "warn");
  world = await SessionNodesWorld.start(clock, 1);
  const [shard, error] = [world.store.stateShards[0]!, storeErrors.full()];
  vi.spyOn(shard, "list").mockRejectedValue(error);
  await clock.advance(1_500);
  expect(warn).toHaveBeenCalledWith("session.timers_failed", { shard: shard.number, error });
});
