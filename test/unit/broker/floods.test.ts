// Clients that send without end. Time is that of the packets read, and each turn takes a millisecond.

import { expect, onTestFinished, test, vi } from "vitest";
import { SimClock, SimProcessClock } from "../../../src/base/index.ts";
import { Floods, shareMsMin, turnMsMax } from "../../../src/broker/floods.ts";
import { freeAcksMax } from "../../../src/broker/read-time.ts";
import { type Packet, ServerConnection } from "../../../src/mqtt/index.ts";
import { attach } from "../../support/attached-client.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, subscribing } from "../../support/raw-mqtt.ts";

const ping: Packet = { type: "pingreq" };
const ack = (type: "puback" | "pubrec" | "pubrel" | "pubcomp"): Packet => {
  return { type, packetId: 60_000, reasonCode: 0, properties: {} };
};
const times = (count: number, packet: Packet): Packet[] => Array(count).fill(packet);
/** Each takes a sixteenth of a millisecond. */
const pingsOf = (ms: number): Packet[] => times(16 * ms, ping);
const message = (payload: string): Packet => publishing("t", payload, { qos: 0 });

async function start(count: number) {
  const world = await BrokerWorld.start({ isWhole: true, sessions: { memoryQueueMax: 160 } });
  const reader = await world.connect("s");
  reader.subscribe("t");
  const clients = Array.from({ length: count }, (_, index) => attach(world, `c${index}`));
  await world.advance();
  vi.clearAllMocks();
  const time = { ms: 0, packetMs: 1 / 16 };
  vi.spyOn(ServerConnection.prototype, "heard").mockImplementation(() => {
    time.ms += time.packetMs;
  });
  const clock = SimProcessClock.prototype;
  vi.spyOn(clock, "elapsedMs").mockImplementation(() => time.ms);
  vi.spyOn(clock, "soon").mockImplementation((task) => void world.clock.schedule(1, task));
  onTestFinished(() => void vi.restoreAllMocks());
  const received = () =>
    reader.packets.flatMap((one) => (one.type === "publish" ? [`${one.payload}`] : []));
  return { world, clients, first: clients[0]!, last: clients.at(-1)!, time, received };
}

test.each([ping, ack("pubrel")])("floods of $type share a turn, however many", async (packet) => {
  const { world, clients, time, received } = await start(40);
  for (const { say } of clients) say(message("first"), ...times(400, packet), message("last"));
  // A look at the clock may come a share late.
  expect(time.ms).toBeLessThan(turnMsMax + 40 * 2 * shareMsMin);
  for (let turns = 0; turns < 100; turns++) {
    const beforeMs = time.ms;
    await world.advance(1);
    expect(time.ms - beforeMs).toBeLessThanOrEqual(2 * turnMsMax);
  }
  expect(received()).toEqual([...Array(40).fill("first"), ...Array(40).fill("last")]);
});

test("dear packets are timed one by one, and cheap ones again by many", async () => {
  const { world, first, time } = await start(1);
  time.packetMs = shareMsMin;
  first.say(...times(200, ping));
  for (let turns = 0; turns < 10; turns++) {
    const beforeMs = time.ms;
    await world.advance(1);
    expect(time.ms - beforeMs).toBeLessThanOrEqual(turnMsMax + shareMsMin);
  }
  time.packetMs = 0;
  first.say(...times(1000, ping));
  await world.advance(10);
  const spend = vi.spyOn(Floods.prototype, "spend");
  first.say(...times(320, ping));
  expect(spend).toHaveBeenCalledTimes(10);
});

test("who takes less than its share in each turn never stands in line", async () => {
  const { world, first, last } = await start(2);
  first.say(...pingsOf(1000));
  for (let turns = 1; turns <= 20; turns++) {
    last.say(...pingsOf(1), message(""));
    expect(world.broker.counters.publishesQos0).toBe(turns);
    await world.advance(1);
  }
  expect(world.broker.counters.floodWaits).toBeGreaterThanOrEqual(20);
});

test.each(["puback", "pubrec", "pubcomp"] as const)(
  "%s is timed beyond two windows",
  async (type) => {
    const { world, clients, first, time } = await start(4);
    time.packetMs = turnMsMax;
    for (const [at, count] of [freeAcksMax, freeAcksMax, freeAcksMax + 1].entries()) {
      await world.advance();
      expect(world.broker.counters.floodWaits).toBe(0);
      first.say(...times(count, ack(type)));
      clients[at + 1]!.say(...times(32, ping));
      first.say(ping);
    }
    expect(world.broker.counters.floodWaits).toBe(1);
  },
);

test("what its transport takes between two reads is a client's own time", async () => {
  const { world, first, time } = await start(1);
  for (let reads = 0; reads < 30; reads++, time.ms += turnMsMax) first.say(message(""));
  expect(world.broker.counters.publishesQos0).toBe(2);
  expect(first.transport.pause).toHaveBeenCalled();
});

test("but not what passes between two turns, or while others are read", async () => {
  const { world, clients, first, time } = await start(2);
  for (let reads = 0; reads < 10; reads++, time.ms += 1000) {
    await world.advance();
    first.say(ping);
  }
  for (let reads = 0; reads < 10; reads++, time.ms += 1000) clients[(reads + 1) % 2]!.say(ping);
  expect(world.broker.counters.floodWaits).toBe(0);
});

test("nor what has passed since its last read, where it stands in line", async () => {
  const { world, clients, last, time } = await start(20);
  for (const { say } of clients) say(...pingsOf(20));
  last.say(ping);
  await world.advance(1);
  time.ms += 1000;
  const spend = vi.spyOn(Floods.prototype, "spend");
  last.say(ping);
  last.say(ping);
  expect(spend.mock.calls).toEqual([[0]]);
});

test("acks of a flood are not read ahead, also where a message is in flight", async () => {
  const { world, first, last, time } = await start(2);
  last.say(subscribing(["own"]));
  await world.advance();
  first.say(publishing("own", ""));
  await world.advance();
  last.say(...times(2 * freeAcksMax, ack("pubcomp")));
  const beforeMs = time.ms;
  for (let reads = 0; reads < 3; reads++) last.say(ack("pubcomp"));
  expect(time.ms).toBe(beforeMs);
});

test("a client whose queue fills up passes the line: its acks may be behind its flood", async () => {
  const { world, clients, first, last, time, received } = await start(100);
  last.say(subscribing(["own"]));
  await world.advance();
  for (const { say } of clients.slice(1, -1)) say(...pingsOf(50));
  last.say(...pingsOf(10), message("last"));
  first.say(...Array.from({ length: 20 }, (_, n) => publishing("own", "", { id: n + 1 })));
  await world.advance(5);
  expect(received()).toEqual(["last"]);
  const beforeMs = time.ms;
  last.say(...pingsOf(1000));
  expect(Math.round((time.ms - beforeMs) / turnMsMax), "with the time of one turn").toBe(1);
});

test.each(["closed", "taken over"])("what stands in line is read when it is %s", async (end) => {
  const { world, clients, last, received } = await start(20);
  for (const { say } of clients) say(...pingsOf(20));
  last.say(message("last"));
  expect(last.transport.pause).not.toHaveBeenCalled();
  if (end === "closed") last.handlers.onClose(undefined);
  else attach(world, "c19");
  await world.advance(end === "closed" ? 100 : 8);
  expect(received()).toEqual(["last"]);
});

test("a stop reads a flood to its end", async () => {
  const { world, first, time } = await start(1);
  time.packetMs = turnMsMax;
  first.say(...times(4000, publishing("other", "x".repeat(100), { qos: 0 })));
  vi.mocked(SimProcessClock.prototype.elapsedMs).mockRestore();
  await world.clock.complete(world.broker.close());
  expect(world.broker.counters.publishesQos0).toBe(4000);
});

test("a read out of another line comes between two of a client", () => {
  const floods = new Floods(new SimClock(), { floodWaits: 0 });
  const [one, other] = [{}, {}];
  expect([one, one, one].map((client) => floods.arrive(client))).toEqual([false, false, true]);
  floods.begin(other);
  expect(floods.arrive(one)).toBe(false);
});

test("another poll of the same turn comes between two reads of a client", () => {
  const polls = [0, 0, 0, 1, 1];
  const clock = Object.assign(new SimClock(), { extraPolls: () => polls.shift()! });
  const [floods, client] = [new Floods(clock, { floodWaits: 0 }), {}];
  expect([...polls].map(() => floods.arrive(client))).toEqual([false, false, true, false, true]);
});

test("the line moves by what each took before, and by one at least", () => {
  const turns: Array<() => void> = [];
  const clock = Object.assign(new SimClock(), { soon: (task: () => void) => turns.push(task) });
  const floods = new Floods(clock, { floodWaits: 0 });
  const served: number[][] = [];
  for (const ms of [100, 6, 7, 8, 2]) {
    floods.wait({ isUrgent: false, takeShare: () => served.at(-1)?.push(ms) }, ms);
  }
  expect(floods.shareMs).toBe(shareMsMin);
  for (const turn of turns) {
    served.push([]);
    turn();
  }
  expect(served).toEqual([[100], [6, 7, 8], [2], []]);
  expect(floods.shareMs).toBe(turnMsMax);
});
