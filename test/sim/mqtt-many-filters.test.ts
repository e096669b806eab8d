// Requests of durable sessions on a cluster share commits, and crowds of them wait unread
// (docs/decisions/165-many-filters.md).

import { afterEach, expect, test, vi } from "vitest";
import { commitFiltersMax } from "../../src/broker/filter-line.ts";
import { MapFront } from "../../src/cluster/map-front.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
});

async function start(config = {}): Promise<{ machine: MqttMachine; client: SimClient }> {
  cluster = new MqttCluster("many filters", config);
  await cluster.start();
  const machine = cluster.machine("a");
  return { machine, client: await SimClient.connect(machine, "gateway") };
}

const numbers = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);

/** Asks for no retained messages, whose jobs have writes of their own. */
function subscribing(packetId: number, ...texts: string[]): Packet {
  const filters = texts.flatMap((text) => subscribePacket(text, 1, { retainHandling: 2 }).filters);
  return { type: "subscribe", packetId, filters, properties: {} };
}

function unsubscribing(packetId: number, ...filters: string[]): Packet {
  return { type: "unsubscribe", packetId, filters, properties: {} };
}

function answers({ received }: SimClient): string[] {
  return received.flatMap((packet) =>
    "reasonCodes" in packet ? [`${packet.type} ${packet.packetId}: ${packet.reasonCodes}`] : [],
  );
}

function answered(client: SimClient, count: number): Promise<void> {
  return cluster.clock.runUntil(() => answers(client).length >= count);
}

function slowDown(syncMs: number): void {
  for (const machine of cluster.machines) machine.crawl(0, syncMs);
}

test.each([
  ["in one write", (client: SimClient, packets: Packet[]) => client.say(...packets)],
  [
    "one by one",
    async (client: SimClient, packets: Packet[]) => {
      for (const packet of packets) {
        client.say(packet);
        await cluster.clock.advance(0.5);
      }
    },
  ],
])("requests that come %s share commits, and are answered in order", async (_, say) => {
  const { client } = await start();
  slowDown(50);
  const writes = vi.spyOn(MapFront.prototype, "write");
  const ids = numbers(60);
  await say(client, [
    ...ids.map((id) => subscribing(id, `t/${id}`)),
    ...ids.map((id) => unsubscribing(id, `t/${2 * id}`)),
  ]);
  await answered(client, 120);
  expect(answers(client)).toEqual([
    ...ids.map((id) => `suback ${id}: 1`),
    ...ids.map((id) => `unsuback ${id}: ${id <= 30 ? 0 : 0x11}`),
  ]);
  expect(writes.mock.calls.length).toBeLessThanOrEqual(4);
});

test("a SUBSCRIBE that is refused at once keeps its place among the answers", async () => {
  const { client } = await start();
  client.say(subscribing(1, "a"), subscribing(2, "no#"), subscribing(3, "b", "c"));
  await answered(client, 3);
  expect(answers(client)).toEqual(["suback 1: 1", `suback 2: ${0x8f}`, "suback 3: 1,1"]);
});

test("requests of both kinds and publishes take effect in their order", async () => {
  const { client } = await start();
  slowDown(20);
  client.say(
    ...[subscribing(1, "a"), subscribing(2, "b"), unsubscribing(3, "a"), unsubscribing(4, "b")],
    publishPacket("a", "unwanted", 0),
    ...[subscribing(5, "c"), subscribing(6, "a")],
    // An alias keeps it out of a run.
    publishPacket("a", "wanted", 0, { properties: { topicAlias: 1 } }),
  );
  await cluster.clock.advance(2_000);
  expect(client.payloads("a")).toEqual(["wanted"]);
  expect(answers(client).map((answer) => answer.split(" ")[1])).toEqual(
    numbers(6).map((id) => `${id}:`),
  );
});

test("requests that take turns in kind are not late for each other's commits", async () => {
  const { machine, client } = await start({ mqtt: { subscribeWait: "1s" } });
  slowDown(50);
  client.say(...numbers(40).map((id) => (id % 2 ? subscribing : unsubscribing)(id, "t")));
  await answered(client, 40);
  expect(machine.parts?.broker?.counters.subscribesLate).toBe(0);
});

test("a publish waits for the last request, however long those before it have taken", async () => {
  const { client } = await start();
  slowDown(60);
  const types = () => client.received.map(({ type }) => type);
  const untilMs = cluster.clock.elapsedMs() + 990;
  let id = 0;
  while (cluster.clock.elapsedMs() < untilMs) {
    client.say(subscribing(++id, `t/${id}`));
    await cluster.clock.advance(10);
  }
  client.say(publishPacket(`t/${id}`, "own", 0), { type: "pingreq" });
  await client.has("pingresp");
  expect(types().filter((type) => type === "suback")).toHaveLength(id);
});

test.each(["closes", "is taken over", "is taken over at another node"])(
  "all requests of a client count that %s right behind them",
  async (how) => {
    const { machine, client } = await start();
    slowDown(20);
    // Its barriers are slower than the way of a CONNECT.
    const { store } = machine.parts!;
    const barrier = store.barrier.bind(store);
    vi.spyOn(store, "barrier").mockImplementation(async (shard) => {
      await new Promise<void>((resolve) => cluster.clock.schedule(100, resolve));
      await barrier(shard);
    });
    client.say(...numbers(5).map((id) => subscribing(id, `t/${id}`)));
    await cluster.clock.advance(2);
    if (how === "closes") {
      client.drop();
      await cluster.clock.advance(1_000);
    }
    const next = await SimClient.connect(cluster.machine(/node/.test(how) ? "b" : "a"), "gateway");
    await next.ask(unsubscribing(1, ...numbers(5).map((id) => `t/${id}`)), "unsuback");
    expect(answers(next)).toEqual(["unsuback 1: 0,0,0,0,0"]);
  },
);

const thousand = numbers(commitFiltersMax / 2).map((id) => `t/${id}`);

async function crowdOf(machine: MqttMachine, count: number): Promise<SimClient[]> {
  const crowd: SimClient[] = [];
  for (const id of numbers(count)) crowd.push(await SimClient.connect(machine, `g${id}`));
  return crowd;
}

test("a crowd that takes longer than subscribeWait together has no filter refused", async () => {
  const { machine } = await start({
    mqtt: { subscribeWait: "1s" },
    databases: { messages: { shards: 1 }, state: { shards: 1 } },
  });
  const crowd = await crowdOf(machine, 12);
  slowDown(250);
  for (const client of crowd) client.say(subscribing(1, ...thousand));
  for (const client of crowd) await answered(client, 1);
  expect(machine.parts?.broker?.counters).toMatchObject({ subscribes: 12_000, subscribesLate: 0 });
});

test("without a majority a crowd is refused after two waits, and others pass it", async () => {
  const { machine } = await start({ mqtt: { subscribeWait: "1s" } });
  const crowd = await crowdOf(machine, 8);
  const clean = await SimClient.connect(machine, "clean", { cleanStart: true, properties: {} });
  cluster.cut(machine);
  for (const client of crowd) client.say(subscribing(1, ...thousand));
  await cluster.clock.advance(100);
  clean.say(unsubscribing(1, ...thousand));
  await cluster.clock.advance(100);
  expect(answers(clean)).toHaveLength(1);
  await cluster.clock.advance(2_000);
  expect(machine.parts?.broker?.counters.subscribesLate).toBe(8);
});
