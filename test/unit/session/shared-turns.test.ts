// One member of many shared groups, with less room than they have messages.

import { afterEach, describe, expect, test, vi } from "vitest";
import { SharedMember } from "../../../src/session/groups/member.ts";
import { World } from "../../support/session-world.ts";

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
