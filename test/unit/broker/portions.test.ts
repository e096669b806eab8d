// What comes in one piece, as a message of WebSocket does, and what costs more than its bytes.

import { expect, test, vi } from "vitest";
import { type ByteConnection, SimClock, SimProcessClock } from "../../../src/base/index.ts";
import { LiveTrie } from "../../../src/broker/live-subscriptions.ts";
import { Portions, turnMessagesMax } from "../../../src/broker/portions.ts";
import { encodePacket, type Packet } from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing, subscribing } from "../../support/raw-mqtt.ts";

const hello = connecting("p", { cleanStart: true });
const goodbye: Packet = { type: "disconnect", reasonCode: 0, properties: {} };
const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n + 1);
/** Four of them pass 64 KiB. */
const large = numbers(40).map((id) => publishing("t", `${id}`.padEnd(20_000), { id }));
/** Nine that are held cost 1 MiB, with their topics. */
const aliased = numbers(40).map((id) =>
  publishing(id === 1 ? "t".repeat(60_000) : "", `${id}`, { id, properties: { topicAlias: 1 } }),
);

const inStore = (progress: () => number) => ({ inStore: progress, inMemory: () => 0 });

/** A store that takes nothing, and a transport that hands on what it has, paused or not. */
async function start() {
  const world = await BrokerWorld.start({ isWhole: true, mqtt: { aliasedTopicBytesMax: 65_535 } });
  const reader = await world.connect("s", { properties: { sessionExpiryS: 60 } });
  reader.subscribe("#").autoAck = true;
  await world.advance();
  world.store.refusal = storeErrors.bufferFull({ limitBytes: 1 });
  const nothing = (): void => undefined;
  const transport: ByteConnection = {
    ...{ remote: "10.0.0.1:1", unsentBytes: 0, write: nothing },
    ...{ pause: nothing, resume: nothing, end: nothing, destroy: nothing },
  };
  const handlers = world.broker.accept(transport);
  const say = (...packets: Packet[]): void => {
    const bytes = Buffer.concat(packets.map((packet) => encodePacket(packet, 5)));
    handlers.onData(bytes);
    bytes.fill(0xff);
  };
  const received = (): number[] =>
    reader.packets.flatMap((one) => (one.type === "publish" ? [Number(`${one.payload}`)] : []));
  return { world, reader, handlers, say, received };
}

test.each([
  ["a large piece", [hello], [large], 3],
  ["aliases of a long topic", [hello], [aliased], 9],
  ["aliases, each a piece", [hello], aliased.map((one) => [one]), 9],
  ["aliases behind CONNECT", [hello, ...aliased], [], 9],
])("%s: one portion is held, the rest is read later, in order", async (_, first, pieces, held) => {
  const { world, say, received } = await start();
  say(...first);
  await world.advance();
  for (const piece of pieces) say(...piece);
  await world.advance();
  expect(world.broker.counters.publishesHeld).toBe(held);
  world.store.recover();
  await world.advance(500);
  expect(received()).toEqual(numbers(40));
});

test("the end of a transport counts behind what came before it", async () => {
  const { world, handlers, say, received } = await start();
  say(hello);
  await world.advance();
  say(...large, goodbye);
  handlers.onClose(undefined);
  world.store.recover();
  await world.advance(500);
  expect(received()).toEqual(numbers(40));
  expect(world.broker.counts().connections).toBe(1);
});

test("a takeover waits for a connection of which every turn brings much", async () => {
  const { world, say, received } = await start();
  world.store.recover();
  say(hello);
  await world.advance();
  const soon = vi.spyOn(SimProcessClock.prototype, "soon");
  soon.mockImplementation((task) => void world.clock.schedule(1, task));
  (await world.dial()).say(hello);
  for (const packet of large) {
    say(packet);
    await world.advance(1);
  }
  soon.mockRestore();
  await world.advance(500);
  expect(received()).toEqual(numbers(40));
});

test("a takeover that has waited in vain drops what is unread, and the connection that has gone", async () => {
  const { world, handlers, say } = await start();
  say(hello);
  await world.advance();
  say(...large);
  handlers.onClose(undefined);
  await world.connect("p", { cleanStart: true });
  await world.advance(1000);
  world.store.recover();
  await world.advance(500);
  expect(world.broker.counters.publishesQos1).toBe(3);
  expect(world.broker.counts().connections).toBe(2);
});

test.each([
  [
    "aliases that stand for 2 MB",
    numbers(2000).map((n) =>
      publishing(n === 1 ? "x".repeat(1000) : "", "", { qos: 0, properties: { topicAlias: 1 } }),
    ),
  ],
  ["SUBSCRIBEs", numbers(300).map((id) => subscribing(["x"], {}, id))],
  ["retained messages", numbers(1100).map(() => publishing("x", "", { qos: 0, retain: true }))],
])("a flood of %s leaves turns to others", async (_, flood) => {
  const { world, say } = await start();
  say(hello);
  await world.advance();
  world.store.recover();
  say(...flood, publishing("t", "last"));
  expect(world.broker.counters.publishesQos1).toBe(0);
  await world.advance();
  expect(world.broker.counters.publishesQos1).toBe(1);
});

test.each([
  ["in one run", (n: number) => publishing(`t/${n}`, `${n}`, { qos: 0 })],
  ["one by one", (n: number) => publishing("t", `${n}`, { qos: 0, properties: { topicAlias: 1 } })],
])("so do publishes that take long to match: %s", async (_, packetOf) => {
  const { world, say, received } = await start();
  say(hello);
  await world.advance();
  const matches = vi.spyOn(LiveTrie.prototype, "match");
  const now = vi.spyOn(SimProcessClock.prototype, "elapsedMs");
  now.mockImplementation(() => matches.mock.calls.length);
  say(...numbers(200).map(packetOf));
  vi.restoreAllMocks();
  expect(world.broker.counters.publishesQos0).toBeLessThanOrEqual(32);
  await world.advance();
  expect(received()).toEqual(numbers(200));
});

test("and runs of one topic that take long to deliver", async () => {
  const { world, say } = await start();
  say(hello);
  await world.advance();
  const { counters } = world.broker;
  vi.spyOn(SimProcessClock.prototype, "elapsedMs").mockImplementation(() => counters.publishesQos0);
  say(...numbers(1100).map(() => publishing("t", "", { qos: 0 })));
  vi.restoreAllMocks();
  expect(counters.publishesQos0).toBe(1024);
});

test("while readers catch up a turn reads little; one that takes nothing costs nothing", async () => {
  const clock = new SimClock();
  let progress = 0;
  const portions = new Portions(
    clock,
    { portionsCut: 0 },
    inStore(() => progress),
  );
  const turnKib = async (clients: number): Promise<number> => {
    const allowed = numbers(clients).map(() => portions.allow(1024 * 1024) / 1024);
    await clock.advance(1);
    return allowed.reduce((sum, each) => sum + each);
  };
  expect(await turnKib(100)).toBe(6400);
  progress++;
  expect([await turnKib(1), await turnKib(100)]).toEqual([32, 256]);
  for (let turns = 2; turns < 16; turns++) await turnKib(1);
  expect(await turnKib(100)).toBe(6400);
});

test("those in line go on in their order, a turn's messages at a time, and before newcomers", () => {
  const turns: Array<() => void> = [];
  const clock = Object.assign(new SimClock(), { soon: (task: () => void) => turns.push(task) });
  const portions = new Portions(
    clock,
    { portionsCut: 0 },
    inStore(() => 1),
  );
  const read: number[] = [];
  const say = (client: number): void => {
    const waiter = { takeTurn: () => say(client) };
    if (portions.allow(100) === 0) return portions.wait(waiter);
    read.push(client);
    portions.count(turnMessagesMax / 2);
  };
  for (const client of numbers(5)) say(client);
  expect(read).toEqual(numbers(2));
  turns.shift()?.();
  say(6);
  expect(read).toEqual(numbers(4));
  turns.shift()?.();
  expect(read).toEqual(numbers(6));
});

test("a publisher is read in smaller portions beside a session that catches up, and all comes in order", async () => {
  const { world, reader, say, received } = await start();
  world.store.recover();
  const publish = async (from: number): Promise<void> => {
    const ids = numbers(500).map((n) => from + n);
    say(...ids.map((id) => publishing("t", `${id}`.padEnd(100), { id })));
    await world.advance(100);
  };
  say(hello);
  await world.advance();
  reader.autoAck = false;
  for (const from of [0, 500, 1_000, 1_500]) await publish(from);
  expect(world.broker.counters.portionsCut).toBe(0);
  reader.autoAck = true;
  for (const one of reader.packets) if (one.type === "publish") reader.ack("puback", one.packetId);
  await world.advance(100);
  await publish(2_000);
  expect(world.broker.counters.portionsCut).toBeGreaterThan(0);
  expect(received()).toEqual(numbers(2_500));
});

test.each([
  [1, 4],
  [100, 12.5],
  [1000, 32],
])("in a long line messages of %i bytes get a share of %d KiB", (messageBytes, shareKib) => {
  const portions = new Portions(
    new SimClock(),
    { portionsCut: 0 },
    inStore(() => 1),
  );
  for (const _ of numbers(20)) portions.wait({ takeTurn: () => undefined });
  expect(portions.allow(1024 * 1024, messageBytes) / 1024).toBe(shareKib);
});

test("for sixteen turns behind the progress of a queue in memory a share is 4 KiB", () => {
  const turns: Array<() => void> = [];
  const clock = Object.assign(new SimClock(), { soon: (task: () => void) => turns.push(task) });
  let taken = 0;
  const progress = { inStore: () => ++taken, inMemory: () => 1 };
  const portions = new Portions(clock, { portionsCut: 0 }, progress);
  const sharesKib = numbers(17).map(() => {
    for (const _ of numbers(20)) portions.wait({ takeTurn: () => undefined });
    const shareKib = portions.allow(1024 * 1024, 1000) / 1024;
    turns.shift()?.();
    return shareKib;
  });
  expect(sharesKib).toEqual([...numbers(16).map(() => 4), 32]);
});

test("the keep alive stands still while a large message is read in portions", async () => {
  const { world, say, received } = await start();
  world.store.recover();
  say(connecting("p", { cleanStart: true, keepAliveS: 1 }));
  await world.advance();
  // Each turn takes 200 ms.
  const { clock } = world;
  const soon = vi
    .spyOn(SimProcessClock.prototype, "soon")
    .mockImplementation((task) => void clock.schedule(200, task));
  say(publishing("t", "1".padEnd(1_000_000), { id: 1 }));
  await world.advance(5_000);
  soon.mockRestore();
  await world.advance(500);
  expect(received()).toEqual([1]);
});

test("a long turn with a bound reads up to it, and the next ones as much of the line, in order", () => {
  const turns: Array<() => void> = [];
  const clock = Object.assign(new SimClock(), { soon: (task: () => void) => turns.push(task) });
  const portions = new Portions(
    clock,
    { portionsCut: 0 },
    inStore(() => 0),
    3000,
  );
  const read: number[] = [];
  const say = (client: number): void => {
    if (portions.allow(50_000) < 50_000) return portions.wait({ takeTurn: () => say(client) });
    read.push(client);
    portions.count(1000);
  };
  for (const client of numbers(7)) say(client);
  expect(read).toEqual(numbers(3));
  turns.shift()?.();
  say(8);
  expect(read).toEqual(numbers(6));
  turns.shift()?.();
  say(9);
  expect(read).toEqual(numbers(9));
});
