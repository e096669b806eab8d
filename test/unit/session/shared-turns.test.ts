// One member of shared groups, with less room than they and its own subscriptions have messages.

import { afterEach, describe, expect, test, vi } from "vitest";
import { SharedGroup } from "../../../src/session/groups/group.ts";
import { SharedMember } from "../../../src/session/groups/member.ts";
import { subscription, World, type WorldOptions } from "../../support/session-world.ts";

afterEach(() => vi.restoreAllMocks());

describe.each([
  ["live", 0],
  ["durable", 3600],
])("%s groups", (_kind, expiryS) => {
  /** Each has so many messages, and the member's connection no room. */
  async function start(groups: number, messages: number, receiveMaximum: number) {
    const world = await World.start();
    const s = await world.client("s").connect({ expiryS, receiveMaximum });
    const topics = Array.from({ length: groups }, (_, n) => `t${n}`);
    for (const topic of topics) await s.subscribe(`$share/g/${topic}`);
    s.room = 0;
    for (const topic of topics) {
      for (let n = 0; n < messages; n++) await world.publish("p", topic, topic);
    }
    await world.advance(100);
    s.take();
    /** The payloads that come next; they are acked. */
    const next = async (): Promise<string[]> => {
      await world.advance(100);
      const lines = s.take().map((line) => line.split(" "));
      for (const [, id] of lines) s.puback(Number(id));
      return lines.map((words) => words.at(-1)!);
    };
    return { world, s, topics, next };
  }

  test.each(["window", "connection"])("take turns at a narrow %s", async (narrow) => {
    const { s, topics, next } = await start(10, 3, narrow === "window" ? 1 : 100);
    const got: string[] = [];
    for (let n = 0; n < 30; n++) {
      s.drain(narrow === "window" ? 100 : 1);
      got.push(...(await next()));
    }
    expect(got).toEqual([...topics, ...topics, ...topics]);
  });

  test("are not all woken for one slot", async () => {
    const { s, next } = await start(50, 1, 1);
    const deal = vi.spyOn(SharedMember.prototype, "deal");
    s.drain();
    expect(await next()).toEqual(["t0"]);
    expect(deal.mock.calls.length).toBeLessThan(15);
  });

  test("nor where they ask another member first, and pass the full one over", async () => {
    const { world, s, topics, next } = await start(50, 1, 1);
    const other = await world.client("other").connect({ expiryS, receiveMaximum: 1 });
    other.room = 0;
    for (const topic of topics) await other.subscribe(`$share/g/${topic}`);
    await next();
    const deal = vi.spyOn(SharedMember.prototype, "deal");
    other.drain();
    await world.advance(100);
    expect([s.take(), other.take().at(-1)]).toEqual([[], "publish 1 q1 t0 t0"]);
    expect(deal.mock.calls.length).toBeLessThan(15);
  });

  test("those whose messages find too few bytes in the window hold up no other", async () => {
    const { world, s, topics, next } = await start(8, 0, 100);
    for (const topic of topics) {
      const isSmall = topic === "t0" || topic === "t7";
      await world.publish("p", topic, isSmall ? topic : "x".repeat(1_100_000));
    }
    await next();
    s.drain();
    expect(await next()).toEqual(["t0", "t7"]);
  });

  test("all get their turn where there is room, without a further word of the client", async () => {
    const { s, topics, next } = await start(50, 1, 100);
    s.drain();
    expect(await next()).toEqual(topics);
  });

  test("a subscription at QoS 0 does not wait for the slots that the others want", async () => {
    const { world, s, next } = await start(20, 1, 1);
    await s.subscribe("$share/g/last", { qos: 0 });
    await world.publish("p", "last", "last");
    await world.advance(100);
    s.take();
    s.drain();
    expect(await next()).toEqual(["t0", "last"]);
  });
});

describe.each([
  ["in memory", 0, "live"],
  ["in memory", 0, "retained"],
  ["durable", 3600, "live"],
  ["durable", 3600, "retained"],
])("a member %s (expiry %i) with %s messages of its own", (_kind, expiryS, own) => {
  const count = 24;

  /** So many of its own wait, and as many of a group. */
  async function start(receiveMaximum: number, qos: 1 | 2, options: WorldOptions = {}) {
    const world = await World.start(options);
    // The group is durable whatever the member is.
    const away = await world.client("away").connect();
    await away.subscribe("$share/g/group", { qos });
    await away.disconnect();
    const s = await world.client("s").connect({ expiryS, receiveMaximum });
    const got: string[] = [];
    const unacked: number[] = [];
    s.onPublish = ({ frame }, { packetId }) => {
      got.push(frame.toString());
      unacked.push(packetId);
    };
    const retain = own === "retained";
    if (!retain) await s.subscribe("own/#", { qos });
    for (let n = 10; n < 10 + count; n++) {
      await world.publish("p", retain ? `own/${n}` : "own", `own ${n}`, { qos, retain });
      await world.publish("p", "group", `group ${n}`, { qos });
    }
    if (retain) await s.subscribe("own/#", { qos });
    await world.advance(100);
    await s.subscribe("$share/g/group", { qos });
    await world.advance(100);
    /** Finishes the oldest in one turn. */
    const ack = async (acks = 1, thenMs = 100): Promise<void> => {
      const ids = unacked.splice(0, acks);
      if (qos === 2) for (const id of ids) s.pubrec(id);
      if (qos === 2) await world.advance(100);
      for (const id of ids) qos === 1 ? s.puback(id) : s.pubcomp(id);
      await world.advance(thenMs);
    };
    const of = (kind: string) => got.filter((text) => text.startsWith(kind));
    return { world, s, got, unacked, ack, of };
  }

  test.each([
    [1, 1, 1],
    [1, 4, 1],
    [1, 4, 4],
    [2, 1, 1],
    [2, 4, 4],
  ] as const)(
    "gives its groups every other turn and leaves no slot unused: QoS %i, %i slots, %i acks at once",
    async (qos, slots, acks) => {
      const { got, unacked, ack, of } = await start(slots, qos);
      for (let n = 0; n < 16; n += acks) {
        await ack(acks);
        expect(unacked).toHaveLength(slots);
      }
      // A page of retained messages may end within a turn.
      expect(Math.abs(of("group").length - 8)).toBeLessThan(acks);
      while (unacked.length > 0) await ack(acks);
      expect([got.length, new Set(got).size]).toEqual([2 * count, 2 * count]);
      if (own === "live") expect(of("own")).toEqual(of("own").sort());
    },
  );

  test("gives them every other turn at a narrow connection too", async () => {
    const { s, ack, of } = await start(4, 1);
    s.room = 0;
    await ack(4);
    for (let n = 0; n < 16; n++) {
      s.drain(1);
      await ack(0);
      await ack();
    }
    expect([of("own").length - 4, of("group").length]).toEqual([8, 8]);
  });

  test("gives them every other turn also where readers let go between its acks", async () => {
    const { ack, of } = await start(1, 1, { machineSeed: 1 });
    for (let n = 0; n < 4; n++) await ack(1, 30_000);
    // By the schedule, the group may have one more of the first turns of a durable member.
    const [owns, groups] = [of("own").length, of("group").length];
    expect(groups).toBeOneOf([2, 3]);
    for (let n = 0; n < 8; n++) await ack(1, 30_000);
    expect([of("own").length - owns, of("group").length - groups]).toEqual([4, 4]);
  });

  test("has the slot at once that its group cannot use", async () => {
    const { s, ack, of } = await start(1, 1);
    s.maxBytes = "own 10".length;
    await ack(1, 1);
    expect([of("own").length, of("group").length]).toEqual([2, 0]);
  });
});

describe("a member in memory", () => {
  async function join(world: World, clientId: string, receiveMaximum: number) {
    const member = await world.client(clientId).connect({ expiryS: 0, receiveMaximum });
    await member.subscribe("$share/g/group");
    await member.subscribe("own");
    member.take();
    return member;
  }

  test("keeps no room after a quiet while: it has not been without", async () => {
    const world = await World.start();
    const members = [await join(world, "a", 1), await join(world, "b", 1)];
    await world.advance(1_000);
    for (const text of ["1", "2", "3"]) await world.publish("p", "group", text);
    // Both have room for the third, and one gets it.
    for (const member of members) member.autoAck = true;
    for (const member of members) member.puback(1);
    await world.advance(10);
    await world.publish("p", "own", "own");
    await world.advance(10);
    expect(members.map((member) => member.take().at(-1))).toEqual([
      "publish 3 q1 own own",
      "publish 2 q1 own own",
    ]);
  });

  test("takes no run of its own at QoS 1 while its slots are lent, and one at QoS 0", async () => {
    const world = await World.start();
    const s = await join(world, "s", 1);
    s.onRun = () => true;
    await world.publish("p", "own", "own");
    await world.publish("p", "group", "group");
    const target = [...world.fanOut.targets.keys()].find(({ clientId }) => clientId === "s")!;
    const shape = { kind: "live", publisher: "p", retain: false, isStored: false } as const;
    const offer = (qos: 0 | 1) =>
      target.deliverRun!({ ...shape, qos, count: 2, frameStart: (n) => n }, [subscription("own")]);
    s.puback(1);
    expect([offer(1), offer(0)]).toEqual([0, 2]);
    await world.advance(1);
    expect(s.take().at(-1)).toBe("publish 2 q1 group group");
    s.puback(2);
    expect(offer(1)).toBe(1);
  });

  test("asks a group that has nothing once for an ack", async () => {
    const world = await World.start();
    const s = await join(world, "s", 1);
    await world.publish("p", "own", "own");
    await world.advance(1);
    const freed = vi.spyOn(SharedGroup.prototype, "freed");
    s.puback(1);
    await world.advance(1);
    expect(freed).toHaveBeenCalledTimes(1);
  });
});

test("a message with many identifiers does not wait for the window that a group keeps full", async () => {
  const world = await World.start();
  const s = await world.client("s").connect({ receiveMaximum: 100 });
  const topic = "0/0/0/0/0/0/0/0";
  for (let n = 0; n < 256; n++) {
    const filter = [...n.toString(2).padStart(8, "0")].join("/").replaceAll("1", "+");
    await s.subscribe(filter, { identifier: n + 1 });
  }
  await s.subscribe("$share/g/group");
  for (let n = 0; n < 200; n++) await world.publish("p", "group", "group");
  await world.publish("p", topic, "own");
  await world.advance(100);
  for (const line of s.take().slice(-10)) s.puback(Number(line.split(" ")[1]));
  await world.advance(100);
  expect(s.take().filter((line) => line.includes("own"))).toHaveLength(1);
});
