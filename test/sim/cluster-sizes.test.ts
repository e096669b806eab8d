// Messages near a limit of size: what one node takes, the leader and all other replicas take too.

import { expect, onTestFinished, test, vi } from "vitest";
import { ltsSettingsDefault } from "../../src/store/core/lts.ts";
import { type AppendRequest, refusals } from "../../src/store/index.ts";
import { LedLog } from "../../src/store/log-replica.ts";
import { parseTopicFilter } from "../../src/topic/index.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { ReplicaThree } from "../support/replica-three.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { appendRequest } from "../support/store-calls.ts";

const mib = 1024 * 1024;

test.each(["a", "b", "c"])(
  "a message that only %s lets in by its `mqtt.maxPacketSize` is stored by all",
  async (name) => {
    const cluster = new MqttCluster("sizes", { mqtt: { maxPacketSize: "64KiB" } });
    onTestFinished(() => cluster.end());
    const raised = cluster.machine(name);
    const { settings } = raised;
    raised.settings = { ...settings, mqtt: { ...settings.mqtt, maxPacketSizeBytes: 2 * mib } };
    await cluster.start();
    await cluster.clock.advance(3_000);
    const client = await SimClient.connect(raised, "client");
    await client.ask(subscribePacket("t", 1), "suback");
    const payloads = ["l".repeat(1.25 * mib), "small"];
    client.say(...payloads.map((each, at) => publishPacket("t", each, 1, { packetId: at + 1 })));
    await cluster.clock.advance(5_000);
    expect(cluster.machines.flatMap(({ failure }) => failure?.message ?? [])).toEqual([]);
    expect(client.payloads("t").map(({ length }) => length)).toEqual([1.25 * mib, 5]);
    expect(await cluster.compareReplicas()).toBeGreaterThan(0);
  },
);

test.each([
  { what: "a long publisher", topic: "t", publisher: "p".repeat(10_000), spareBytes: 45_000 },
  { what: "many levels", topic: "/".repeat(1_000), publisher: "p", spareBytes: 15_000 },
])(
  "an append with $what that no leader would take is refused at once, and holds up no other",
  async ({ topic, publisher, spareBytes }) => {
    const three = new ReplicaThree("sizes");
    onTestFinished(() => three.close());
    const { clock } = three.world;
    const store = await clock.complete(three.open({ shards: 1 }));
    const append = (request: AppendRequest) =>
      new Promise((resolve) => store.append(request, (error) => resolve(error?.code)));
    const frame = Buffer.alloc(three.follower.process!.log.payloadBytesMax - spareBytes);
    const requests = [appendRequest(topic, "", { publisher, frame }), appendRequest("t", "small")];
    const codes = await clock.complete(Promise.all(requests.map(append)));
    expect(codes).toEqual(["STORE_ENTRY_TOO_LARGE", undefined]);
  },
);

test("a write of more rows than a leader reads is refused at once, and holds up no other", async () => {
  const three = new ReplicaThree("rows");
  onTestFinished(() => three.close());
  const { clock } = three.world;
  const shard = (await clock.complete(three.open({ shards: 1 }))).state("k");
  const write = (count: number) => {
    const writes = Array.from({ length: count }, (_, at) => ({ key: `${at}`, value: undefined }));
    return new Promise((resolve) => shard.write(writes, [], (error) => resolve(error?.code)));
  };
  const codes = await clock.complete(Promise.all([65_537, 1].map(write)));
  expect(codes).toEqual(["STORE_LIMIT_REACHED", undefined]);
});

test.each(["append", "run"])(
  "what is too large only with the declared patterns is refused, also when it is sent again: %s",
  async (kind) => {
    const three = new ReplicaThree("patterns");
    onTestFinished(() => three.close());
    const { clock } = three.world;
    const patterns = Array.from({ length: 20 }, (_, at) => parseTopicFilter(`${at}`.padEnd(1_000)));
    const lts = { ...ltsSettingsDefault, patterns };
    const store = await clock.complete(three.open({ shards: 1, lts }));
    const append = (request: AppendRequest) =>
      new Promise((resolve) => store.append(request, (error) => resolve(error?.code)));
    const bytes = Buffer.alloc(three.follower.process!.log.payloadBytesMax - 5_000);
    const run = { publisher: "p", form: "raw", qos: 1, topics: ["t"], bytes } as const;
    const take = vi.spyOn(LedLog.prototype, "take");
    onTestFinished(() => take.mockRestore());
    const large =
      kind === "append"
        ? append(appendRequest("t", "", { frame: bytes }))
        : new Promise((resolve) => {
            store.appendRun({ ...run, starts: [0, bytes.length] }, (error) => resolve(error?.code));
          });
    expect(await clock.complete(large)).toBe("STORE_LIMIT_REACHED");
    expect(await clock.complete(append(appendRequest("t", "small")))).toBeUndefined();
    // The small one has brought the patterns: by now the large one would fit.
    const [stamp, request] = take.mock.calls[0]!;
    const again = vi.fn();
    (take.mock.contexts[0] as LedLog).take(stamp, request, again);
    expect(again.mock.calls).toEqual([[undefined, expect.any(Number), refusals.limit]]);
  },
);
