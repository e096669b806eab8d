import { expect, test } from "vitest";
import { BrokerWorld } from "../../support/broker-world.ts";

test.each([0, 1, 2, 3])(
  "shards take turns at one slot, with %i wakes between that find none",
  async (wakes) => {
    const world = await BrokerWorld.start();
    const s = await world.connect("s", { properties: { sessionExpiryS: 60, receiveMaximum: 1 } });
    s.subscribe("t");
    await world.advance();
    const names = [..."abcdefghijklmnop"];
    const publishers = new Map(names.map((name) => [world.store.shardOf("t", name), name]));
    expect(publishers.size).toBeGreaterThan(1);
    for (const name of publishers.values()) {
      const publisher = await world.connect(name);
      for (let id = 1; id <= 20; id++) publisher.publish("t", name, { id });
    }
    const got = new Set<string>();
    for (let count = 0; count < 12; count++) {
      await world.advance(100);
      const message = s.packets.findLast((packet) => packet.type === "publish")!;
      if (count >= 4) got.add(`${message.payload}`);
      for (let n = 0; n < wakes; n++) {
        s.ack("puback", 60_000);
        await world.advance();
      }
      s.ack("puback", message.packetId);
    }
    expect(got).toEqual(new Set(publishers.values()));
  },
);
