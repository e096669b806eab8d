// The order of a publisher holds when a majority runs out of room with its messages under way.

import { expect, onTestFinished, test } from "vitest";
import { storeError } from "../support/fake-store.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

test.each([1, 2] as const)(
  "QoS %i behind a retained message that is held when its client goes is not stored ahead of it",
  async (qos) => {
    const cluster = new MqttCluster("full order");
    onTestFinished(() => cluster.end());
    await cluster.start();
    const { clock } = cluster;
    const machine = cluster.machine("c");
    const reader = await SimClient.connect(cluster.machine("a"), "reader");
    await reader.ask(subscribePacket("t", 1), "suback");
    const publishAll = (client: SimClient, dup: boolean): void => {
      for (const packetId of [1, 2, 3, 4]) {
        client.say(
          publishPacket("t", `${packetId}`, qos, { packetId, dup, retain: packetId === 1 }),
        );
      }
    };

    // The word that there is no room comes while the retained put is on its way.
    const writer = await SimClient.connect(machine, "writer");
    const { store } = machine.parts!;
    const recover = cluster.machines.map((each) => each.crawl(0, 100));
    publishAll(writer, false);
    await clock.advance(20);
    const full = storeError("STORE_VOLUME_LOW", "limit");
    const { refusalOf, onceWritable } = store;
    let writable: (() => void) | undefined;
    store.refusalOf = () => full;
    store.onceWritable = (listener) => {
      writable = listener;
      return () => {
        writable = undefined;
      };
    };
    for (const cancel of recover) cancel();
    await clock.advance(1_000);
    expect(writer.received.map(({ type }) => type)).toEqual(["connack"]);
    writer.drop();
    await clock.advance(1_000);

    Object.assign(store, { refusalOf, onceWritable });
    writable?.();
    await clock.advance(1_000);
    publishAll(await SimClient.connect(cluster.machine("b"), "writer"), true);
    await clock.advance(2_000);
    expect(reader.payloads("t")).toEqual(["1", "2", "3", "4"]);
  },
);
