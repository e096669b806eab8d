// Expiry-0 sessions: direct fan-out, nothing kept.

import { describe, expect, test } from "vitest";
import { collectGarbage } from "../../support/garbage.ts";
import { World } from "../../support/session-world.ts";

describe("an expiry-0 session", () => {
  test("gets stored and unstored messages by fan-out, once", async () => {
    const world = await World.start();
    const keeper = await world.client("keeper").connect();
    await keeper.subscribe("kept");
    const s = await world.client("s").connect({ expiryS: 0 });
    await s.subscribe("#", { qos: 2 });
    await world.publish("p", "kept", "a", { qos: 1 });
    await world.publish("p", "loose", "b", { qos: 2 });
    await world.publish("p", "loose", "c", { qos: 0 });
    expect(s.take()).toEqual([
      "suback 2",
      "publish 1 q1 kept a",
      "publish 2 q2 loose b",
      "publish q0 loose c",
    ]);
    expect(s.session!.claim).toBeUndefined();
  });

  test("writes nothing and leaves nothing", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0 });
    await s.subscribe("t", { qos: 2 });
    await world.publish("p", "t", "m", { qos: 2 });
    expect(s.pubrec(1)).toBeUndefined();
    expect(s.take()).toEqual(["suback 2", "publish 1 q2 t m", "pubrel 1"]);
    expect(s.pubcomp(1)).toBeUndefined();
    await s.drop();
    await world.advance(1000);
    expect(world.store.writeCount).toBe(0);
    expect(world.fanOut.targets.size).toBe(0);
    expect(world.sessions.counts()).toEqual({ durable: 0, connected: 0 });
  });

  test("keeps to the window, in order, and lets QoS 0 pass at zero quota", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0, receiveMaximum: 1 });
    await s.subscribe("t", { qos: 1 });
    s.take();
    for (const n of [1, 2, 3]) await world.publish("p", "t", `m${n}`);
    await world.publish("p", "t", "zero", { qos: 0 });
    expect(s.take()).toEqual(["publish 1 q1 t m1", "publish q0 t zero"]);
    s.puback(1);
    s.puback(2);
    expect(s.take()).toEqual(["publish 2 q1 t m2", "publish 3 q1 t m3"]);
  });

  test("a message that has waited goes with its own QoS and identifiers", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0, receiveMaximum: 1 });
    await s.subscribe("one", { qos: 1 });
    await s.subscribe("two", { qos: 2 });
    await s.subscribe("named", { qos: 1, identifier: 7 });
    await s.subscribe("flag", { qos: 1, retainAsPublished: true });
    await world.publish("p", "one", "fills its window");
    s.take();
    await world.publish("p", "one", "m", { qos: 2 });
    await world.publish("p", "named", "m");
    await world.publish("p", "flag", "m", { retain: true });
    await world.publish("p", "two", "m");
    await world.publish("p", "two", "m", { qos: 2 });
    for (let id = 1; id <= 5; id++) s.puback(id);
    expect(s.take()).toEqual([
      "publish 2 q1 one m",
      "publish 3 q1 named m [7]",
      "publish 4 q1 retain flag m",
      "publish 5 q1 two m",
      "publish 6 q2 two m",
    ]);
  });

  test("a waiting message that expires is dropped", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0, receiveMaximum: 1 });
    await s.subscribe("t", { qos: 1 });
    s.take();
    await world.publish("p", "t", "first");
    await world.publish("p", "t", "short", { expiryS: 2 });
    await world.publish("p", "t", "long");
    await world.advance(3000);
    s.puback(1);
    expect(s.take()).toEqual(["publish 1 q1 t first", "publish 2 q1 t long"]);
  });

  test("a full queue ends it with 0x97; a full connection drops QoS 0 and counts it", async () => {
    const world = await World.start({ settings: { memoryQueueMax: 2 } });
    const s = await world.client("s").connect({ expiryS: 0, receiveMaximum: 1 });
    await s.subscribe("t", { qos: 1 });
    s.take();
    s.room = 1;
    await world.publish("p", "t", "one");
    await world.publish("p", "t", "zero", { qos: 0 });
    expect(world.sessions.counters.qos0Dropped).toBe(1);
    for (const n of [2, 3]) await world.publish("p", "t", `m${n}`);
    expect(s.take()).toEqual(["publish 1 q1 t one"]);
    await world.publish("p", "t", "m4");
    expect(s.take()).toEqual(["end 0x97"]);
    expect(world.sessions.counters.memoryQueueFull).toBe(1);
    expect(world.fanOut.targets.size).toBe(0);
  });

  test("a full connection makes QoS 1 wait until it drains", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0 });
    await s.subscribe("t", { qos: 1 });
    s.take();
    s.room = 1;
    for (const n of [1, 2, 3]) await world.publish("p", "t", `m${n}`);
    expect(s.take()).toEqual(["publish 1 q1 t m1"]);
    s.drain();
    expect(s.take()).toEqual(["publish 2 q1 t m2", "publish 3 q1 t m3"]);
  });

  test("overlaps, No Local and UNSUBSCRIBE hold as for durable ones", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0 });
    await s.subscribe("a/b", { qos: 0, identifier: 1 });
    await s.subscribe("a/#", { qos: 2, identifier: 2, noLocal: true });
    s.take();
    await world.publish("p", "a/b", "m", { qos: 2 });
    await world.publish("s", "a/b", "own", { qos: 2 });
    await world.publish("s", "a/c", "own", { qos: 2 });
    expect(s.take()).toEqual(["publish 1 q2 a/b m [1,2]", "publish q0 a/b own [1]"]);
    expect(await s.unsubscribe("a/#")).toBe(true);
    expect(await s.unsubscribe("a/#")).toBe(false);
    await world.publish("p", "a/c", "m");
    expect(s.take()).toEqual([]);
  });

  test("wrong acks are protocol errors", async () => {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS: 0 });
    await s.subscribe("t", { qos: 2 });
    await world.publish("p", "t", "m", { qos: 2 });
    expect(s.puback(1)).toBe(0x82);
    expect(s.pubcomp(1)).toBe(0x82);
  });
});

describe("the queues of all sessions in memory", () => {
  const settings = { memoryQueueTotalBytesMax: 100_000 };
  const payload = "x".repeat(600);

  async function stalled(world: World, name: string, filter: string) {
    const client = await world.client(name).connect({ expiryS: 0, receiveMaximum: 1 });
    await client.subscribe(filter, { qos: 1 });
    return client;
  }

  /** Messages to `t` until a session is ended. */
  async function fill(world: World): Promise<number> {
    const before = world.sessions.counters.memoryQueueFull;
    for (let n = 0; n < 1000; n++) {
      if (world.sessions.counters.memoryQueueFull > before) return n;
      await world.publish("p", "t", payload);
    }
    return Number.POSITIVE_INFINITY;
  }

  test("have one limit: the longest ends, though it is another that grows", async () => {
    const world = await World.start({ settings });
    const [modest, hog] = [await stalled(world, "modest", "t"), await stalled(world, "hog", "h")];
    for (let n = 0; n < 5; n++) await world.publish("p", "t", payload);
    for (let n = 0; n < 80; n++) await world.publish("p", "h", payload);
    expect(await fill(world)).toBeLessThan(25);
    expect(hog.take().at(-1)).toBe("end 0x97");
    expect(modest.take()).not.toContain("end 0x97");
  });

  test("never hold more than the limit, though each has one message only", async () => {
    const world = await World.start({ settings });
    for (let n = 1; n <= 10; n++) {
      await stalled(world, `s${n}`, `t${n}`);
      for (const text of ["sent", "x".repeat(30_000)]) await world.publish("p", `t${n}`, text);
      expect(n - world.sessions.counters.memoryQueueFull).toBeLessThanOrEqual(3);
    }
    expect(world.sessions.counters.memoryQueueFull).toBe(8);
  });

  test("count subscription identifiers, and get their memory back", async () => {
    const world = await World.start({ settings });
    const counts = [];
    for (const name of ["first", "second"]) {
      const client = await stalled(world, name, "t");
      for (const [at, filter] of ["t", "+", "#", "t/#", "+/#"].entries()) {
        await client.subscribe(filter, { qos: 1, identifier: at + 1 });
      }
      counts.push(await fill(world));
    }
    await stalled(world, "plain", "t");
    expect(counts[1]).toBe(counts[0]);
    expect(await fill(world)).toBeGreaterThan(counts[0]! + 3);
  });

  test.each([
    ["topics", "p", `long/${"t".repeat(5000)}`],
    ["names of publishers", "p".repeat(5000), "long/t"],
  ])("count %s, also to find the longest", async (_what, publisher, topic) => {
    const world = await World.start({ settings });
    const [modest, hog] = [await stalled(world, "m", "t"), await stalled(world, "h", "long/+")];
    for (let n = 0; n < 20; n++) await world.publish("p", "t", payload);
    for (let n = 0; n < 10; n++) await world.publish(publisher, topic, "x");
    expect(hog.take().at(-1)).toBe("end 0x97");
    expect(modest.take()).not.toContain("end 0x97");
  });

  test("keep their limit when members leave and give back what they had in flight", async () => {
    const world = await World.start({ settings });
    const keeper = await stalled(world, "keeper", "own");
    await world.publish("p", "own", "fills its window");
    for (let n = 0; n < 10; n++) {
      await keeper.subscribe(`$share/g/t${n}`, { qos: 1 });
      const passer = await stalled(world, "passer", `$share/g/t${n}`);
      await world.publish("p", `t${n}`, "x".repeat(30_000));
      await passer.drop();
      await world.advance(1);
    }
    expect(world.sessions.counters.groupMessagesReturned).toBe(10);
    expect(world.sessions.counters.groupMessagesDropped).toBe(8);
  });

  test("count a message once, however many of them hold it", async () => {
    const world = await World.start({ settings });
    for (let n = 0; n < 4; n++) await stalled(world, `s${n}`, "t");
    // Each by itself would be 26.
    expect(await fill(world)).toBeGreaterThan(70);
  });

  test("make no object for each session that a message waits for", async () => {
    const world = await World.start();
    const [sessionCount, messageCount] = [200, 1000];
    for (let n = 0; n < sessionCount; n++) await stalled(world, `s${n}`, "t");
    const heapBytesBehindMessages = async (): Promise<number> => {
      for (let n = 0; n < messageCount; n++) await world.publish("p", "t", "m");
      collectGarbage();
      return process.memoryUsage().heapUsed;
    };
    const bytesBefore = await heapBytesBehindMessages();
    const grownBytes = (await heapBytesBehindMessages()) - bytesBefore;
    expect(world.sessions.counters.memoryQueueFull).toBe(0);
    // A slot of an array that has room to grow; the least object would add 24.
    expect(grownBytes / (sessionCount * messageCount)).toBeLessThan(30);
  });

  test("get back what was sent, and what was held for sessions and groups that have gone", async () => {
    const world = await World.start({ settings });
    await stalled(world, "first", "t");
    const count = await fill(world);
    const reader = await stalled(world, "reader", "r");
    const member = await stalled(world, "member", "$share/g/r");
    for (let n = 0; n < 20; n++) await world.publish("p", "r", payload);
    for (let id = 1; id <= 20; id++) reader.puback(id);
    await member.drop();
    await stalled(world, "second", "t");
    expect(await fill(world)).toBe(count);
  });

  test("count those of shared groups, which drop their oldest", async () => {
    const world = await World.start({ settings });
    await stalled(world, "member", "$share/g/t");
    for (let n = 0; n < 110; n++) await world.publish("p", "t", payload);
    expect(world.sessions.counters.groupMessagesDropped).toBeGreaterThan(22);
    expect(world.sessions.counters.groupMessagesDropped).toBeLessThan(30);
  });
});

describe("what members of groups in memory have not acked", () => {
  const settings = { memoryQueueTotalBytesMax: 100_000 };
  const large = "x".repeat(9000);

  async function member(world: World, name: string, topic: string, qos: 0 | 1 | 2 = 1) {
    const client = await world.client(name).connect({ expiryS: 0 });
    await client.subscribe(`$share/g/${topic}`, { qos });
    client.take();
    return client;
  }

  test("has one limit for all groups, at which nobody is ended and all is still sent", async () => {
    const world = await World.start({ settings });
    const { totals, counters } = world.sessions;
    for (let n = 0; n < 30; n++) {
      const client = await member(world, `m${n}`, `t${n}`);
      await world.publish("p", `t${n}`, large);
      expect(client.take()).toHaveLength(1);
      expect(totals.unackedCopies.sizeBytes).toBeLessThanOrEqual(100_000);
    }
    expect(counters).toMatchObject({ groupMessagesDropped: 0, memoryQueueFull: 0 });
    expect(counters.groupCopiesDropped).toBeGreaterThanOrEqual(20);
  });

  test("is let go oldest first, of whichever group, and counts as dropped when its member leaves", async () => {
    const world = await World.start({ settings });
    const [stalled, busy] = [await member(world, "stalled", "s"), await member(world, "busy", "b")];
    await world.publish("p", "s", "small");
    for (let n = 1; n <= 12; n++) {
      await world.publish("p", "b", `${n}:${large}`);
      if (n === 3) busy.puback(2);
    }
    const [first, second] = [await member(world, "first", "s"), await member(world, "second", "b")];
    await Promise.all([stalled.drop(), busy.drop()]);
    await world.advance(1);
    expect(first.take()).toEqual([]);
    const numbers = second.take().map((line) => Number(/(\d+):x/.exec(line)?.[1]));
    expect(numbers).toEqual([5, 6, 7, 8, 9, 10, 11, 12]);
    expect(world.sessions.counters.groupMessagesDropped).toBe(4);
  });

  test("counts no more once it is acked, given back, half delivered or sent at QoS 0", async () => {
    const world = await World.start();
    const { unackedCopies } = world.sessions.totals;
    const acking = await member(world, "acking", "a");
    const leaving = await member(world, "leaving", "l", 2);
    await member(world, "lowered", "z", 0);
    for (const topic of ["a", "a", "a", "z"]) await world.publish("p", topic, "m");
    for (const qos of [1, 2] as const) await world.publish("p", "l", "m", { qos });
    expect(unackedCopies.sizeBytes).toBeGreaterThan(0);
    for (const packetId of [2, 3, 1]) acking.puback(packetId);
    await leaving.drop();
    expect(unackedCopies.sizeBytes).toBe(0);
  });
});
