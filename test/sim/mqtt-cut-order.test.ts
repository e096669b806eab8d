// What a node had under way while it was cut off keeps the order of its publisher
// (docs/decisions/145-order-behind-a-cut.md).

import { afterEach, expect, test, vi } from "vitest";
import { ForwardQueue } from "../../src/cluster/core/forward-queue.ts";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import type { PublishPacket } from "../../src/mqtt/index.ts";
import { LogShard } from "../../src/store/log-shard.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const newest = releaseVersions.max;
let cluster: MqttCluster;
afterEach(() => {
  cluster.end();
  vi.restoreAllMocks();
  Object.assign(releaseVersions, { max: newest });
});

/** Topics below `m` have a database of their own. */
async function start(readerAt = "b") {
  cluster = new MqttCluster("cut order", { mqtt: { storeQos0: true } });
  await cluster.start();
  const { clock } = cluster;
  const [a, b] = [cluster.machine("a"), cluster.machine("b")];
  const routed = { name: "routed", shards: 1, topics: ["m/#"] };
  await clock.complete(a.parts!.store.operator.createDatabase(routed));
  const reader = await SimClient.connect(cluster.machine(readerAt), "reader");
  await reader.ask(subscribePacket("+/t", 2), "suback");
  const writer = await SimClient.connect(a, "writer");
  await clock.advance(1_000);
  return { clock, a, b, reader, writer };
}

/** Each has its number as payload and packet id. */
function numbered(topic: string, levels: readonly (0 | 1 | 2)[]): PublishPacket[] {
  return levels.map((qos, at) => publishPacket(topic, `${at + 1}`, qos, { packetId: at + 1 }));
}

const textsOf = (packets: readonly PublishPacket[]) => packets.map(({ payload }) => `${payload}`);

const cases = ["s/t", "m/t"].flatMap((topic) => [
  { topic, levels: [2, 1] as const, cutMs: 5_000 },
  { topic, levels: [2, 1, 1, 1, 1, 1, 2, 1] as const, cutMs: 5_000 },
  { topic, levels: [2, 0, 1] as const, cutMs: 5_000 },
  { topic, levels: [2, 1] as const, cutMs: 20_000 },
]);

test.each(cases)(
  "nothing is stored behind a fenced message: QoS $levels to $topic, cut off for $cutMs ms",
  async ({ topic, levels, cutMs }) => {
    const { clock, a, b, reader, writer } = await start();
    const packets = numbered(topic, levels);
    const heal = cluster.cut(a);
    writer.say(...packets);
    await clock.advance(cutMs);
    writer.drop();
    const again = await SimClient.connect(b, "writer");
    expect(again.received[0]).toMatchObject({ reasonCode: 0, sessionPresent: true });
    heal();
    await clock.advance(10_000);
    const unacked = packets.filter(({ qos }) => qos > 0);
    again.say(...unacked.map((packet) => ({ ...packet, dup: true })));
    await clock.advance(2_000);
    expect(reader.payloads(topic)).toEqual(textsOf(unacked));
    expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  },
);

test("a message is fenced also while the leader has the evidence of the next owner open", async () => {
  const { clock, a, b, reader, writer } = await start();
  const heal = cluster.cut(a);
  writer.say(...numbered("s/t", [2, 1]));
  await clock.advance(5_000);
  vi.spyOn(LogShard.prototype, "closeEvidence").mockReturnValue();
  await SimClient.connect(b, "writer");
  heal();
  await clock.advance(10_000);
  expect(reader.payloads("s/t")).toEqual([]);
});

test("a routed message is not stored behind one whose evidence has waited in vain", async () => {
  const { clock, a, b, reader, writer } = await start();
  const packets = numbered("m/t", [2, 1, 2]);
  const heal = cluster.cut(a);
  writer.say(...packets.slice(0, 2));
  await clock.advance(14_000);
  writer.say(...packets.slice(2));
  await clock.advance(2_000);
  heal();
  await clock.advance(10_000);
  const again = await SimClient.connect(b, "writer");
  again.say(...packets.map((packet) => ({ ...packet, dup: true })));
  await clock.advance(2_000);
  expect(reader.payloads("m/t")).toEqual(textsOf(packets));
});

test.each(["s/t", "m/t"])(
  "QoS 0 to %s is not stored behind what its session has published at the next node",
  async (topic) => {
    const { clock, a, b, reader, writer } = await start();
    const heal = cluster.cut(a);
    writer.say(...numbered(topic, [0, 0, 0, 0]));
    await clock.advance(5_000);
    writer.drop();
    (await SimClient.connect(b, "writer")).say(publishPacket(topic, "later", 0));
    await clock.advance(1_000);
    heal();
    await clock.advance(10_000);
    expect(reader.payloads(topic)).toEqual(["later"]);
  },
);

test("a message that is found to be wanted behind the cut is not stored behind later ones", async () => {
  const { clock, a, b, reader, writer } = await start();
  const [first, second] = numbered("unwanted", [1, 1]);
  const heal = cluster.cut(a);
  writer.say(first!);
  await clock.advance(3_000);
  const again = await SimClient.connect(b, "writer");
  await again.ask({ ...first!, dup: true }, "puback");
  await reader.ask(subscribePacket("unwanted", 1), "suback");
  await again.ask(second!, "puback");
  heal();
  await clock.advance(10_000);
  expect(reader.payloads("unwanted")).toEqual(["2"]);
});

/** For each message that is asked for from now on, whether it names an owner beside its evidence. */
function watchOwners(): () => boolean[] {
  const asked = vi.spyOn(ForwardQueue.prototype, "ask");
  return () =>
    asked.mock.calls.flatMap(([request]) =>
      request.kind === "append" || request.kind === "run" ? [request.owner !== undefined] : [],
    );
}

test("a message names its owner as long as one before it may be fenced, and no longer", async () => {
  const { clock, reader, writer } = await start();
  const owners = watchOwners();
  const packets = numbered("s/t", [2, 1, 1, 1]);
  const [first, second, third, fourth] = packets;
  const heal = cluster.cut(cluster.machine("a"));
  writer.say(first!, second!);
  await clock.advance(10);
  writer.onPacket = ({ type }) => type === "pubrec" && writer.say(third!);
  heal();
  await clock.advance(10_000);
  await writer.ask(fourth!, "puback");
  await clock.advance(500);
  expect(owners()).toEqual([false, true, true, false]);
  expect(reader.payloads("s/t")).toEqual(textsOf(packets));
});

test("below the version of owned messages no node is sent one", async () => {
  Object.assign(releaseVersions, { max: versionOf.ownedMessages - 1 });
  const { clock, reader, writer } = await start();
  const owners = watchOwners();
  const packets = numbered("s/t", [2, 1, 1, 1]);
  writer.say(...packets);
  await clock.advance(1_000);
  expect(owners()).not.toContain(true);
  expect(reader.payloads("s/t")).toEqual(textsOf(packets));
});

test("QoS 0 that is given up does not pass one that may yet be stored", async () => {
  const { clock, a, reader, writer } = await start("a");
  const heal = cluster.cut(a);
  const undecided = publishPacket("nobody", "", 1);
  writer.say(publishPacket("s/t", "1", 0), undecided, publishPacket("s/t", "2", 0));
  await clock.advance(20_000);
  heal();
  await clock.advance(10_000);
  writer.say(publishPacket("s/t", "3", 0));
  await clock.advance(1_000);
  expect(reader.payloads("s/t")).toEqual(["1", "3"]);
});

test("QoS 0 that is given up is delivered where none before it may be stored", async () => {
  const { clock, a, reader, writer } = await start("a");
  cluster.cut(a);
  writer.say(publishPacket("nobody", "", 1), publishPacket("s/t", "1", 0));
  await clock.advance(20_000);
  expect(reader.payloads("s/t")).toEqual(["1"]);
});
