// What a connected reader has passed without sending it does not keep a quota full: floors are read
// from stored cursors (docs/decisions/011-quotas.md).

import { expect, onTestFinished, test } from "vitest";
import { BrokerMachine, smallSettingsOf } from "../support/broker-machine.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const quotaBytes = 2 * 1024 * 1024;
const payload = "x".repeat(20_000);
/** Three times the quota. */
const floodCount = 300;
const expiring = { properties: { messageExpiryS: 1 } };

async function start(): Promise<BrokerMachine> {
  const small = smallSettingsOf(1);
  const settings = { ...small, groups: { default: { ...small.groups.default!, quotaBytes } } };
  const machine = new BrokerMachine("passed", { settings, losesPower: false });
  onTestFinished(() => machine.die("kill"));
  await machine.start();
  return machine;
}

/** How many were taken before the first refusal. */
async function flood(client: SimClient, more = {}): Promise<number> {
  for (let count = 0; count < floodCount; count++) {
    const ack = await client.ask(publishPacket("t", payload, 1, more), "puback");
    if (ack.type === "puback" && ack.reasonCode >= 0x80) return count;
  }
  return floodCount;
}

test("what a client with No Local publishes to its own filter does not fill the quota", async () => {
  const machine = await start();
  const bridge = await SimClient.connect(machine, "bridge");
  await bridge.ask(subscribePacket("t", 1, { noLocal: true }), "suback");
  expect(await flood(bridge)).toBe(floodCount);
});

test("nor does it where another filter of it brings the messages back at QoS 0", async () => {
  const machine = await start();
  const bridge = await SimClient.connect(machine, "bridge");
  await bridge.ask(subscribePacket("t", 1, { noLocal: true }), "suback");
  await bridge.ask(subscribePacket("#", 0), "suback");
  expect(await flood(bridge)).toBe(floodCount);
});

test.each(["t", "$share/g/t"])(
  "publishers go on once a reader of %s has come back to a backlog that has expired",
  async (filter) => {
    const machine = await start();
    const former = await SimClient.connect(machine, "reader");
    await former.ask(subscribePacket(filter, 1), "suback");
    former.drop();
    const writer = await SimClient.connect(machine, "writer");
    expect(await flood(writer, expiring)).toBeLessThan(floodCount);
    await machine.clock.advance(2_000);
    const reader = await SimClient.connect(machine, "reader");
    await machine.clock.advance(2_000);
    expect(reader.payloads("t")).toEqual([]);
    expect(await flood(writer)).toBe(floodCount);
  },
);
