// Requests of durable sessions on a cluster share commits, and crowds of them wait unread
// (docs/decisions/165-many-filters.md).

import { afterEach, expect, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { DisconnectLine } from "../../src/broker/disconnect-line.ts";
import { commitFiltersMax, littleFiltersMax } from "../../src/broker/filter-line.ts";
import type { Hooks } from "../../src/broker/index.ts";
import { SubscribePath } from "../../src/broker/subscribe-path.ts";
import { MapFront } from "../../src/cluster/map-front.ts";
import type { Packet, PublishPacket } from "../../src/mqtt/index.ts";
import { ClusterGroups } from "../../src/session/dealing/cluster-groups.ts";
import { DurableSubscriptions } from "../../src/session/durable-subscriptions.ts";
import { sessionErrors } from "../../src/session/errors.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
});

async function start(config = {}, hooks: Hooks[] = []) {
  cluster = new MqttCluster("many filters", config);
  const machine = cluster.machine("a");
  machine.hooks = hooks;
  await cluster.start();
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

const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };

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

test("an ack between two requests of a traced client counts, and each is answered once", async () => {
  const { machine, client } = await start();
  const acks: unknown[] = [];
  machine.parts!.broker!.tap.listen(({ event }) => event === "ack" && acks.push(event), "gateway");
  client.isMute = true;
  await client.ask(subscribing(1, "a"), "suback");
  const { packetId } = (await client.ask(publishPacket("a", "", 1), "publish")) as PublishPacket;
  const ack: Packet = { type: "puback", packetId, reasonCode: 0, properties: {} };
  client.say(subscribing(2, "b"), ack, subscribing(3, "c"));
  await cluster.clock.advance(2_000);
  expect(acks).toHaveLength(1);
  expect(answers(client)).toEqual(["suback 1: 1", "suback 2: 1", "suback 3: 1"]);
});

test("a DISCONNECT in a crowd does not overtake a request", async () => {
  const { client } = await start();
  slowDown(20);
  vi.spyOn(DisconnectLine.prototype, "join").mockImplementation((_, read) => {
    cluster.clock.soon(read);
    return true;
  });
  client.say(subscribing(1, "a"));
  await cluster.clock.advance(2);
  client.say(goodbye);
  await cluster.clock.advance(1_000);
  expect(answers(client)).toEqual(["suback 1: 1"]);
});

test("a DISCONNECT in a crowd is read, though a hook lets a request through meanwhile", async () => {
  const { machine, client } = await start();
  slowDown(20);
  const join = vi.spyOn(DisconnectLine.prototype, "join").mockReturnValue(true);
  const gate = vi.spyOn(SubscribePath.prototype, "subscribe").mockReturnValueOnce();
  client.say(subscribing(1, "a"));
  await cluster.clock.advance(2);
  client.say(goodbye);
  await cluster.clock.advance(2);
  (gate.mock.contexts[0] as SubscribePath).subscribe(...gate.mock.calls[0]!);
  const ended = vi.fn();
  machine.parts!.broker!.tap.listen(ended, "gateway");
  join.mock.calls[0]![1]();
  expect(ended).toHaveBeenCalledWith(expect.objectContaining({ event: "ended" }));
});

test.each([
  [0, 1],
  [1, 0],
] as const)(
  "a group that cannot be made leaves what another request was granted: QoS %i, then %i",
  async (...levels) => {
    const { client } = await start();
    const refusal = sessionErrors.closed();
    vi.spyOn(ClusterGroups.prototype, "created").mockRejectedValue(refusal);
    client.say(...levels.map((qos) => subscribePacket("$share/g/t", qos)));
    await answered(client, 2);
    await client.ask(unsubscribing(2, "$share/g/t"), "unsuback");
    const subacks = levels.map((qos) => `suback 1: ${qos === 0 ? 0 : 0x83}`);
    expect(answers(client)).toEqual([...subacks, "unsuback 2: 0"]);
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

/** Each SUBSCRIBE takes this long, whatever else is under way, and changes nothing. */
function commitIn(commitMs: number): void {
  vi.spyOn(DurableSubscriptions.prototype, "subscribe").mockImplementation(async (all) => {
    await sleep(cluster.clock, commitMs);
    return all.map((subscription) => ({ subscription, reasonCode: 1, isNew: false }));
  });
}

test("a device that asks for one filter after the other does not wait for a crowd", async () => {
  const { machine, client } = await start();
  const crowd = await crowdOf(machine, 12);
  commitIn(100);
  for (const each of crowd) each.say(subscribing(1, ...thousand));
  await cluster.clock.advance(5);
  const ids = numbers(littleFiltersMax + 1);
  client.say(...ids.map((id) => subscribing(id, `t/${id}`)));
  await cluster.clock.advance(250);
  expect(answers(client)).toHaveLength(ids.length);
});

test("small requests without end do not keep a large one unread", async () => {
  const { machine, client } = await start();
  const crowd = await crowdOf(machine, 30);
  commitIn(100);
  const little = subscribing(1, ...numbers(80).map(String));
  for (const each of crowd) {
    each.onPacket = () => each.say(little);
    each.say(little);
    await cluster.clock.advance(3);
  }
  client.say(subscribing(1, ...thousand));
  await cluster.clock.advance(500);
  expect(answers(client)).toHaveLength(1);
});

test("a stop reads the QoS 0 that stands behind requests in line", async () => {
  const { machine, client } = await start();
  const reader = await SimClient.connect(cluster.machine("b"), "reader", { properties: {} });
  await reader.ask(subscribePacket("news", 0), "suback");
  const crowd = await crowdOf(machine, 4);
  commitIn(1_500);
  for (const each of crowd) each.say(subscribing(1, ...thousand));
  await cluster.clock.advance(5);
  const [first, second] = [subscribing(1, ...thousand), subscribing(2, ...thousand)];
  client.say(first, publishPacket("news", "1", 0), second, publishPacket("news", "2", 0));
  await cluster.clock.advance(1_200);
  await machine.stop();
  await cluster.clock.advance(100);
  expect(reader.payloads("news")).toEqual(["1", "2"]);
});

test("a ping does not wait anew for each request that a hook lets through", async () => {
  const authorizeSubscribe = () => sleep(cluster.clock, 50).then(() => undefined);
  const { client } = await start({}, [{ authorizeSubscribe }]);
  commitIn(100);
  client.say(...numbers(90).map((id) => subscribing(id, `t/${id}`)));
  await cluster.clock.advance(200);
  const beganMs = cluster.clock.elapsedMs();
  await client.ask({ type: "pingreq" }, "pingresp");
  expect(cluster.clock.elapsedMs() - beganMs).toBeLessThan(1_100);
});

test("what a batch was granted survives the loss of power right behind its SUBACK", async () => {
  const { machine, client } = await start();
  slowDown(5);
  client.onPacket = () => machine.die("power");
  client.say(...numbers(50).map((id) => subscribing(id, `t/${id}`)));
  await cluster.clock.advance(10_000);
  const granted = answers(client).map((_, at) => `t/${at + 1}`);
  const next = await SimClient.connect(cluster.machine("b"), "gateway");
  await next.ask(unsubscribing(1, ...granted), "unsuback");
  expect(answers(next)).toEqual([`unsuback 1: ${granted.map(() => 0)}`]);
});
