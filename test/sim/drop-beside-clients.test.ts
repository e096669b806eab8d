// A forced drop that meets reads and publishes under way at a node by itself
// (docs/decisions/028-dropping-a-database.md).

import { describe, expect, test } from "vitest";
import { readHistory } from "../../src/admin/history.ts";
import { pause } from "../../src/base/index.ts";
import type { LocalStore } from "../../src/store/index.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import type { RawMqtt } from "../support/raw-mqtt.ts";
import type { MachineLives } from "../support/store-lives.ts";

const durable = { properties: { sessionExpiryS: 3600, receiveMaximum: 3 } };

const storeOf = (world: BrokerWorld) => world.store.inner as LocalStore;
const machineOf = (world: BrokerWorld) => (world.lives as MachineLives).machine;
const payloadsOf = ({ packets }: RawMqtt): string[] =>
  packets.flatMap((packet) => (packet.type === "publish" ? [packet.payload.toString()] : []));

/** The topic `x` is routed to the database `x`. */
async function start(): Promise<BrokerWorld> {
  const world = await BrokerWorld.start({ isWhole: true, syncMs: 2 });
  const spec = { name: "x", shards: 1, topics: ["x"] };
  await world.clock.complete(storeOf(world).operator.createDatabase(spec));
  return world;
}

function force(world: BrokerWorld): Promise<void> {
  const giveUp = (shards: readonly number[]) => world.broker.sessions.inspector.giveUp(shards);
  return storeOf(world).operator.dropDatabase("x", { force: true, giveUp });
}

describe("a read that a drop cuts off", () => {
  /** Of each read of a slab of `x`: longer than a drop takes to close it. */
  const slowMs = 100;
  const moments = [0, 1, 2].map((calls) => calls * slowMs + 10);

  /** `s` has left with three of `x` in flight; two more of it wait, and one of `messages`. */
  async function leave(filter: string): Promise<BrokerWorld> {
    const world = await start();
    const s = (await world.connect("s", durable)).subscribe(filter, { qos: 1 });
    const p = await world.connect("p");
    for (const topic of ["x", "x", "x", "x", "x", "stays"]) {
      p.publish(topic, topic, { qos: 1 });
      await world.advance();
      // A block for each.
      await world.clock.complete(storeOf(world).checkpoint());
    }
    s.drop();
    await world.advance(200);
    await world.restart();
    const path = /\/x\/.*(index|blocks)/;
    machineOf(world).kv.inject({ on: "read", path, delayMs: slowMs, times: 1_000 });
    return world;
  }

  const failuresOf = (world: BrokerWorld): string[] =>
    [...world.logged, ...machineOf(world).events]
      .map(({ event }) => event)
      .filter((event) => event.endsWith("_failed"));

  test.each(["#", "$share/g/#"])("finds the bodies gone that %s is sent again", async (filter) => {
    for (const afterMs of moments) {
      const world = await leave(filter);
      const s = (await world.dial()).connect("s", durable);
      s.autoAck = true;
      await world.advance(afterMs);
      await world.clock.complete(force(world));
      await world.advance(1_000);
      const payloads = payloadsOf(s);
      expect(payloads.pop()).toBe("stays");
      expect(world.broker.sessions.counters).toMatchObject({ bodyGone: 3 - payloads.length });
      expect(failuresOf(world), `after ${afterMs} ms`).toEqual([]);
    }
  });

  const all = { filter: "#", fromUs: 0, toUs: Number.MAX_SAFE_INTEGER, after: undefined };
  const page = { countMax: 9, bytesMax: 1_000 };
  /** Whether it has come to what stays. */
  const looks: Record<string, (world: BrokerWorld) => Promise<boolean | undefined>> = {
    "a page of a backlog": async ({ broker }) => {
      const found = await broker.sessions.inspector.peek("s", page);
      return found?.messages.some(({ message }) => message.topic === "stays");
    },
    "the count of a backlog": async ({ broker, clock }) => {
      let count = 0;
      for await (const found of broker.sessions.inspector.countBacklog("s")) {
        count += found;
        await pause(clock, 1);
      }
      return count > 0;
    },
    "a page of history": async (world) => {
      const query = { ...all, ...page, show: ({ topic }: { topic: string }) => topic };
      const { messages, missed } = await readHistory(storeOf(world), world.clock, query);
      return messages.includes("stays") && missed !== undefined;
    },
  };

  test.each(Object.entries(looks))("does not fail %s", async (_, look) => {
    for (const afterMs of moments) {
      const world = await leave("#");
      const found = look(world).catch((error: unknown) => error);
      await world.advance(afterMs);
      await world.clock.complete(force(world));
      expect(await world.clock.complete(found), `after ${afterMs} ms`).toBe(true);
      expect(failuresOf(world)).toEqual([]);
    }
  });
});

describe("order", () => {
  test("no publish under way is refused or passed, also where routes change meanwhile", async () => {
    const ids = Array.from({ length: 40 }, (_, at) => at + 1);
    for (const afterMs of [0, 2, 4, 6]) {
      const world = await start();
      const { operator } = storeOf(world);
      await world.clock.complete(operator.createDatabase({ name: "z", shards: 1 }));
      const s = await world.connect("s", { properties: { sessionExpiryS: 3600 } });
      s.subscribe("x", { qos: 1 }).autoAck = true;
      const p = await world.connect("p", durable);
      world.clock.schedule(5, () => void force(world));
      world.clock.schedule(afterMs, () => void operator.alterDatabase("z", { topics: ["x"] }));
      for (const id of ids) {
        p.publish("x", `${id}`, { qos: 1, id });
        await world.advance(0.4);
      }
      await world.advance(200);
      expect(p.packets.filter(({ type }) => type === "puback")).toMatchObject(
        ids.map((packetId) => ({ packetId, reasonCode: 0 })),
      );
      expect(payloadsOf(s).map(Number)).toEqual(ids);
    }
  });

  test.each([
    ["stays", ["1", "2", "1", "2"], 0],
    ["is dropped", ["2", "1", "2"], 1],
  ])("a repeat at QoS 1 is a new message; the first copy %s", async (fate, payloads, dropped) => {
    const world = await start();
    const away = (await world.connect("s", durable)).subscribe("x", { qos: 1 });
    const p = await world.connect("p", durable);
    away.drop();
    p.publish("x", "1", { qos: 1, id: 1 });
    await world.advance();
    await world.clock.complete(storeOf(world).operator.alterDatabase("x", { topics: [] }));
    p.publish("x", "2", { qos: 1, id: 2 });
    await world.advance();
    // As one that has heard neither ack.
    p.drop();
    if (fate === "is dropped") await world.clock.complete(force(world));
    const again = await world.connect("p", durable);
    for (const id of [1, 2]) again.publish("x", `${id}`, { qos: 1, id, dup: true });
    const s = (await world.dial()).connect("s", durable);
    s.autoAck = true;
    await world.advance(200);
    expect(payloadsOf(s)).toEqual(payloads);
    const detail = await world.clock.complete(world.broker.sessions.inspector.get("s"));
    expect(detail?.dropped).toBe(dropped);
  });
});
