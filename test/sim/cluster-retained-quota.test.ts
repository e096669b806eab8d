// A group fills between the put of a retained message and its append (docs/decisions/027).

import { expect, onTestFinished, test, vi } from "vitest";
import { Group } from "../../src/store/group.ts";
import { storeErrors } from "../../src/store/index.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

async function start() {
  const cluster = new MqttCluster(1, {
    groups: { default: { quota: "32MiB" } },
    mqtt: { publishWait: "1s" },
  });
  onTestFinished(() => {
    vi.restoreAllMocks();
    cluster.end();
  });
  await cluster.start();
  const machine = cluster.machine("a");
  const reader = await SimClient.connect(machine, "reader");
  await reader.ask(subscribePacket("wanted", 1), "suback");
  const device = await SimClient.connect(machine, "device");
  const { store } = machine.parts!;
  /** The group is that full from when the put of this topic is proposed. */
  const fillAt = (topic: string, share: number): void => {
    const shard = store.state(topic);
    const write = shard.write.bind(shard);
    vi.spyOn(shard, "write").mockImplementation((...all) => {
      write(...all);
      if (!all[0].some(({ key }) => key.endsWith(topic))) return;
      const usedUp = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });
      vi.spyOn(Group.prototype, "quotaRefusal", "get").mockReturnValue(usedUp);
      vi.spyOn(Group.prototype, "isRefusing", "get").mockReturnValue(true);
      vi.spyOn(Group.prototype, "isOver", "get").mockReturnValue(share > 1);
    });
  };
  const publish = (topic: string, packetId: number) =>
    device.ask(publishPacket(topic, `m${packetId}`, 2, { retain: true, packetId }), "pubrec");
  return { machine, reader, device, fillAt, publish };
}

test.each([
  { topic: "wanted", share: 0.95, reasonCode: 0, stored: ["m1"] },
  { topic: "other", share: 1.1, reasonCode: 0x10, stored: [] },
])("what is retained already is not refused, the next is not retained: $topic", async (row) => {
  const { topic, share, reasonCode, stored } = row;
  const { machine, reader, fillAt, publish } = await start();
  fillAt(topic, share);
  expect(await publish(topic, 1)).toMatchObject({ reasonCode });
  expect(await publish(topic, 2)).toMatchObject({ reasonCode: 0x97 });
  const late = await SimClient.connect(machine, "late", { properties: {} });
  await late.ask(subscribePacket(topic, 0), "publish");
  expect([late.payloads(topic), reader.payloads(topic)]).toEqual([["m1"], stored]);
});

test("no message is stored beyond the reserve", async () => {
  const { fillAt, publish } = await start();
  fillAt("wanted", 1.1);
  expect(await publish("wanted", 1)).toMatchObject({ reasonCode: 0x97 });
});

test.each(["m", ""])("one that a full buffer held goes on when its wait ends: %j", async (text) => {
  const { machine, device, fillAt } = await start();
  fillAt("wanted", 0.95);
  const busy = storeErrors.bufferFull({ limitBytes: 1 });
  const gate = vi.spyOn(Group.prototype, "appendRefusal");
  gate.mockImplementation((room) => room && busy);
  device.say(publishPacket("wanted", text, 2, { retain: true }));
  await machine.clock.advance(50);
  gate.mockRestore();
  await machine.clock.advance(2000);
  expect(device.received.at(-1)).toMatchObject({ type: "pubrec", reasonCode: 0 });
});
