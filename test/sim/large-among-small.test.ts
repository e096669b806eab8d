// A large message for a reader whose room small ones keep taking (docs/decisions/166), through a
// whole broker on simulated time.

import { describe, expect, test, vi } from "vitest";
import { ConnectionOutput } from "../../src/broker/write-path.ts";
import type { PublishPacket } from "../../src/mqtt/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../support/broker-world.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishing } from "../support/raw-mqtt.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

/** Some ten small messages. */
const inflightBytesMax = 1024;
const small = "s".repeat(90);
const large = "l".repeat(2000);
const lasting = { sessionExpiryS: 3600 };

describe.each([
  ["in memory", {}],
  ["durable", lasting],
])("at a member %s", (_kind, properties) => {
  async function start(qos: 1 | 2, options: BrokerWorldOptions = {}) {
    const sessions = { inflightBytesMax };
    const world = await BrokerWorld.start({ isWhole: true, sessions, ...options });
    const p = await world.connect("p");
    let id = 0;
    const publish = async (topic: string, payload: string, count = 1, retain = false) => {
      p.say(
        ...Array.from({ length: count }, () =>
          publishing(topic, payload, { qos, id: ++id, retain }),
        ),
      );
      await world.advance();
    };
    const join = async (clientId: string, ...filters: string[]) => {
      const client = await world.connect(clientId, { properties });
      const got: PublishPacket[] = [];
      let ackedCount = 0;
      client.onPacket = (packet) => {
        if (packet.type === "publish") got.push(packet);
        if (packet.type === "pubrel") client.ack("pubcomp", packet.packetId);
      };
      for (const filter of filters) client.subscribe(filter, { qos });
      await world.advance();
      /** The oldest, one at a time. */
      const ack = async (count: number, thenMs = 100): Promise<void> => {
        for (let left = count; left > 0 && ackedCount < got.length; left--) {
          client.ack(qos === 1 ? "puback" : "pubrec", got[ackedCount++]!.packetId);
          await world.advance(thenMs);
        }
      };
      const countOf = (topic: string) => got.filter((one) => one.topic === topic).length;
      return { client, ack, countOf };
    };
    return { world, p, publish, join };
  }

  describe.each([1, 2] as const)("at QoS %i", (qos) => {
    test.each([
      ["$share/g/large", "$share/g/small"],
      ["$share/g/large", "small"],
      ["large", "$share/g/small"],
    ])("a large message of %s has its turn in a window that %s keeps full", async (...filters) => {
      const { publish, join } = await start(qos);
      const s = await join("s", ...filters);
      await publish("small", small, 100);
      await publish("large", large);
      await s.ack(1);
      expect(s.countOf("large")).toBe(1);
      await s.ack(101);
      expect([s.countOf("large"), s.countOf("small")]).toEqual([1, 100]);
    });
  });

  test("so has a retained one", async () => {
    const { world, publish, join } = await start(1);
    await publish("large", large, 1, true);
    const s = await join("s", "$share/g/small");
    await publish("small", small, 100);
    s.client.subscribe("large");
    await world.advance();
    await s.ack(3);
    expect(s.countOf("large")).toBe(1);
  });

  test("a group of large messages and the member's own small ones both go on", async () => {
    const { publish, join } = await start(1);
    const s = await join("s", "$share/g/large", "small");
    await publish("small", small, 100);
    await publish("large", large, 50);
    await s.ack(60);
    expect(s.countOf("large")).toBeGreaterThan(3);
    expect(s.countOf("small")).toBeGreaterThan(30);
  });

  test("one that has acked nothing leaves large messages to another", async () => {
    const { publish, join } = await start(1);
    const stalled = await join("stalled", "$share/g/large", "small");
    // What it acked before its window was empty does not count.
    await publish("small", small);
    await stalled.ack(1);
    await publish("small", small);
    const other = await join("other", "$share/g/large");
    await publish("large", large, 5);
    await other.ack(5);
    expect([stalled.countOf("large"), other.countOf("large")]).toEqual([0, 5]);
  });

  test.each([1, 2] as const)(
    "a message that its connection refuses is no ack: QoS %i",
    async (qos) => {
      const { publish, join } = await start(qos);
      const stalled = await join("stalled", "$share/g/large", "small");
      await publish("small", small);
      const admits = vi.spyOn(ConnectionOutput.prototype, "admits").mockReturnValue(false);
      await publish("small", small);
      admits.mockRestore();
      await publish("small", small);
      const other = await join("other", "$share/g/large");
      await publish("large", large, 5);
      await other.ack(5);
      expect([stalled.countOf("large"), other.countOf("large")]).toEqual([0, 5]);
    },
  );

  test("one that stalls later holds one message beyond its window, and no other waits", async () => {
    const { publish, join } = await start(1);
    const stalled = await join("stalled", "$share/g/large", "small");
    await publish("small", small, 2);
    await stalled.ack(1);
    await publish("large", large, 5);
    const other = await join("other", "$share/g/large");
    await other.ack(5);
    expect([stalled.countOf("large"), other.countOf("large")]).toEqual([1, 4]);
  });

  test.each(["large", "$share/g/large"])(
    "a large message of %s has its turn in a connection that QoS 0 never leaves empty",
    async (filter) => {
      const settings = { outboundBufferBytesMax: 256 * 1024 };
      const { world, p, publish, join } = await start(1, { settings });
      const s = await join("s", filter, "small");
      const { transport, onPacket } = s.client;
      const flood = (count: number) =>
        p.say(...Array(count).fill(publishing("small", large, { qos: 0 })));
      // It stays so many behind: more than the system's buffers take.
      const behindCount = 90;
      transport.pause();
      flood(behindCount);
      await publish("large", "l".repeat(300_000));
      let sentCount = behindCount;
      s.client.onPacket = (packet) => {
        onPacket(packet);
        transport.pause();
      };
      for (let round = 0; round < 50; round++) {
        transport.resume();
        await world.advance(5);
        const readCount = s.countOf("small") + behindCount - sentCount;
        sentCount += readCount;
        flood(readCount);
        await world.advance(5);
      }
      expect(s.countOf("small")).toBeGreaterThan(behindCount);
      expect(s.countOf("large")).toBe(1);
    },
  );
});

test.each([50, 1_000])(
  "on a cluster a group's large message has its turn at a member with an ack in %i ms",
  async (ackMs) => {
    const cluster = new MqttCluster("large", { mqtt: { inflightBytesMax } });
    await cluster.start();
    await cluster.clock.advance(3_000);
    const dealer = cluster.leaderOf("$share/g/large");
    const far = cluster.machines.find((one) => one !== dealer)!;
    const s = await SimClient.connect(far, "s");
    s.isMute = true;
    for (const filter of ["$share/g/large", "$share/g/small", "own"]) {
      await s.ask(subscribePacket(filter, 1), "suback");
    }
    const p = await SimClient.connect(far, "p");
    for (let packetId = 1; packetId <= 100; packetId++) {
      p.say(publishPacket(packetId % 2 === 0 ? "small" : "own", small, 1, { packetId }));
    }
    await cluster.clock.advance(200);
    await p.ask(publishPacket("large", large, 1), "puback");
    for (let at = 0; at < 6; at++) {
      const { packetId } = s.received.filter((one) => one.type === "publish")[at]!;
      s.say({ type: "puback", packetId, reasonCode: 0, properties: {} });
      await cluster.clock.advance(ackMs);
    }
    cluster.end();
    expect(s.payloads("large")).toHaveLength(1);
  },
);
