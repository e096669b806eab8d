// A shared group whose members have no room: few are asked, and nothing else depends on that.

import { afterEach, describe, expect, test, vi } from "vitest";
import { SharedMember } from "../../../src/session/groups/member.ts";
import { type TestClient, World } from "../../support/session-world.ts";

const shared = "$share/g/t/#";

afterEach(() => vi.restoreAllMocks());

function payloads(client: TestClient): string[] {
  return client.take().map((line) => line.split(" ").at(-1)!);
}

describe.each([
  ["live", 0],
  ["durable", 3600],
])("a %s group of full members", (_kind, expiryS) => {
  /** Each holds one message, under packet id 1. */
  async function fill(count: number) {
    const world = await World.start();
    const members: TestClient[] = [];
    for (let n = 0; n < count; n++) {
      const client = await world.client(`c${n}`).connect({ expiryS, receiveMaximum: 1 });
      await client.subscribe(shared);
      members.push(client);
    }
    const publish = async (payload: string, qos: 0 | 1 = 1): Promise<void> => {
      await world.publish("p", "t/x", payload, { qos });
      await world.advance(100);
    };
    for (const _ of members) await publish("held");
    for (const client of members) expect(payloads(client)).toEqual(["1", "held"]);
    return { world, members, publish };
  }

  test("an ack does not make it offer what waits to every member", async () => {
    const { world, members, publish } = await fill(30);
    await publish("m1");
    await publish("m2");
    const deal = vi.spyOn(SharedMember.prototype, "deal");
    members[20]!.puback(1);
    await world.advance(100);
    expect(payloads(members[20]!)).toEqual(["m1"]);
    // The one that has room, and for each try the one whose turn it is.
    expect(deal.mock.calls.length).toBeLessThan(6);
    members[7]!.puback(1);
    await world.advance(100);
    expect(payloads(members[7]!)).toEqual(["m2"]);
  });

  test("what is too large for all is dropped without waiting for room", async () => {
    const { world, members, publish } = await fill(3);
    for (const client of members) client.maxBytes = 50;
    await publish("x".repeat(100));
    expect(world.sessions.counters.tooLargeDropped).toBe(1);
  });

  test("what fits only one of them waits for that one", async () => {
    const { world, members, publish } = await fill(3);
    members[0]!.maxBytes = 50;
    members[2]!.maxBytes = 50;
    await publish("x".repeat(100));
    members[0]!.puback(1);
    await world.advance(100);
    members[1]!.puback(1);
    await world.advance(100);
    expect(members.map(payloads)).toEqual([[], ["x".repeat(100)], []]);
  });

  test("a message at QoS 0 needs no slot", async () => {
    const { members, publish } = await fill(3);
    members[0]!.room = 0;
    await publish("m", 0);
    expect(members.map(payloads)).toEqual([[], ["m"], []]);
  });

  test("a message at QoS 0 is not dropped because others wait for a slot", async () => {
    const { members, publish } = await fill(1);
    await publish("waits");
    await publish("m", 0);
    expect(members.map(payloads)).toEqual([["m"]]);
  });

  test("a member at QoS 0 needs no slot", async () => {
    const { members, publish } = await fill(3);
    await members[2]!.subscribe(shared, { qos: 0 });
    members[2]!.take();
    await publish("m");
    expect(members.map(payloads)).toEqual([[], [], ["m"]]);
  });
});

describe.each(["a queue of its own", "resends"])("a member with %s", (what) => {
  async function start() {
    const world = await World.start();
    const isDurable = what === "resends";
    const expiryS = isDurable ? 3600 : 0;
    const s = await world.client("s").connect({ expiryS, receiveMaximum: isDurable ? 2 : 1 });
    await s.subscribe("own");
    await s.subscribe(shared, { qos: 0 });
    for (const payload of ["first", "second"]) await world.publish("p", "own", payload);
    await world.advance(100);
    if (isDurable) {
      await s.drop();
      await s.connect({ expiryS, receiveMaximum: 1 });
      await world.advance(100);
    }
    s.take();
    const publish = async (payload: string): Promise<void> => {
      await world.publish("p", "t/x", payload, { qos: 0 });
      await world.advance(100);
    };
    return { world, s, publish };
  }

  test("gets QoS 0 of its group that no other takes", async () => {
    const { world, s, publish } = await start();
    await publish("m");
    s.puback(1);
    await world.advance(100);
    expect(payloads(s).toSorted()).toEqual(["m", "second"]);
    expect(world.sessions.counters.qos0Dropped).toBe(0);
  });

  test("leaves QoS 0 to a member that is free", async () => {
    const { world, publish } = await start();
    const free = await world.client("free").connect({ expiryS: 0 });
    await free.subscribe(shared, { qos: 0 });
    free.take();
    for (const payload of ["m1", "m2"]) await publish(payload);
    expect(payloads(free)).toEqual(["m1", "m2"]);
  });
});
