// What a connected reader has passed without sending it does not keep a quota full, nor what
// retention took from one that is away: floors are read from stored cursors (decision 011).

import { expect, onTestFinished, test, vi } from "vitest";
import { createSettings } from "../../src/node/config/config.ts";
import { ShardOpener } from "../../src/store/shard-opener.ts";
import { LocalStore } from "../../src/store/store.ts";
import { BrokerMachine, smallSettingsOf } from "../support/broker-machine.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const quotaBytes = 2 * 1024 * 1024;
const payload = "x".repeat(20_000);
/** Three times the quota. */
const floodCount = 300;
const expiring = { properties: { messageExpiryS: 1 } };

async function start(small = smallSettingsOf(1)): Promise<BrokerMachine> {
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

/** A reader of `rare` is away and another takes `t`; retention has taken one message of `rare`. */
async function startBehindRetention(filter: string, message: "waiting" | "in flight" = "waiting") {
  const { databases } = createSettings({
    databases: { messages: { shards: 1, retention: { age: "60s" } }, state: { shards: 1 } },
  });
  const machine = await start({ ...smallSettingsOf(1), databases });
  const away = await SimClient.connect(machine, "away");
  away.isMute = true;
  await away.ask(subscribePacket(filter, 2), "suback");
  if (message === "waiting") away.drop();
  const writer = await SimClient.connect(machine, "writer");
  await writer.ask(subscribePacket("t", 1), "suback");
  await writer.ask(publishPacket("rare", "aged", 2), "pubrec");
  await machine.clock.advance(1_000);
  if (message === "in flight") away.drop();
  await machine.clock.advance(120_000);
  return { machine, writer };
}

test.each(["rare", "$share/g/rare"])(
  "a reader of %s that is away keeps no quota full for what has gone by age",
  async (filter) => {
    const { writer } = await startBehindRetention(filter);
    expect(await flood(writer)).toBe(floodCount);
  },
);

test.each(["rare", "$share/g/rare"])("nor for what %s had in flight then", async (filter) => {
  const { writer } = await startBehindRetention(filter, "in flight");
  expect(await flood(writer)).toBe(floodCount);
});

test.each(["rare", "$share/g/rare"])("but what has come for %s since is kept", async (filter) => {
  const { machine, writer } = await startBehindRetention(filter);
  await writer.ask(publishPacket("rare", "owed", 1), "puback");
  expect(await flood(writer)).toBeLessThan(floodCount);
  const back = await SimClient.connect(machine, "away");
  await machine.clock.advance(2_000);
  expect(back.payloads("rare")).toEqual(["owed"]);
});

test("room is made while a new database is being opened", async () => {
  onTestFinished(() => void vi.restoreAllMocks());
  const started = vi.spyOn(LocalStore.prototype, "start");
  const machine = await start();
  const { operator } = started.mock.contexts[0] as LocalStore;
  const writer = await SimClient.connect(machine, "writer");
  await writer.ask(subscribePacket("t", 1), "suback");
  // Its shard is among those of the store, and does not open.
  vi.spyOn(ShardOpener.prototype, "openLog").mockReturnValueOnce(new Promise(() => undefined));
  void operator.createDatabase({ name: "slow", shards: 1, topics: ["s"] });
  expect(await flood(writer)).toBe(floodCount);
});
