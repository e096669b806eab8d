// A crowd that says DISCONNECT in one turn leaves in many, and what each has said of its will holds.
// So does one that falls silent.

import { expect, test, vi } from "vitest";
import { SimClock, SimProcessClock, settle } from "../../../src/base/sim-clock.ts";
import {
  DisconnectLine,
  disconnectsMsMax,
  disconnectsPerTurnMax,
} from "../../../src/broker/disconnect-line.ts";
import { encodePacket, type Properties } from "../../../src/mqtt/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { connecting, publishing } from "../../support/raw-mqtt.ts";

const crowdCount = 10 * disconnectsPerTurnMax;
const lastId = `c${crowdCount - 1}`;
const will = { topic: "will", payload: Buffer.from("gone"), qos: 1, retain: false } as const;
const subscribed = { qos: 1, noLocal: false, retainAsPublished: false, retainHandling: 0 } as const;
const disconnect = Buffer.from([0xe0, 0]);
const ping = Buffer.from([0xc0, 0]);

/** Without the network, which would spread them over time. */
function connect(
  { broker }: BrokerWorld,
  clientId: string,
  properties: Properties = { sessionExpiryS: 3600 },
  keepAliveS = 0,
) {
  const nothing = (): void => undefined;
  const calls = { write: nothing, pause: nothing, resume: nothing, end: nothing, destroy: nothing };
  const transport = { remote: `${clientId}:1`, unsentBytes: 0, ...calls };
  const handlers = broker.accept(transport);
  const fields = { will: { ...will, properties: {} }, properties, keepAliveS };
  handlers.onData(encodePacket(connecting(clientId, fields), 5));
  return Object.assign(handlers, { transport });
}

/** All have said DISCONNECT and closed, in the turn that is under way. */
async function leaveTogether() {
  const world = await BrokerWorld.start();
  const crowd = Array.from({ length: crowdCount }, (_, index) => connect(world, `c${index}`));
  await world.advance(500);
  for (const one of crowd) {
    one.onData(disconnect);
    one.onClose(undefined);
  }
  return world;
}

test("DISCONNECTs that come together are served a few in each turn, and no will goes out", async () => {
  const world = await leaveTogether();
  const { counters } = world.broker;
  expect(counters.disconnects).toBe(disconnectsPerTurnMax);
  const nextTurn = new Promise((tell) => world.clock.soon(() => tell(counters.disconnects)));
  await world.advance(500);
  expect(await nextTurn).toBe(2 * disconnectsPerTurnMax);
  expect([counters.disconnects, world.broker.counts().connections]).toEqual([crowdCount, 0]);
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", 0);
});

test("a turn serves fewer DISCONNECTs where each takes long", async () => {
  const clock = new SimClock();
  const line = new DisconnectLine(clock);
  let readCount = 0;
  vi.spyOn(clock, "elapsedMs").mockImplementation(() => (readCount * disconnectsMsMax) / 2);
  for (const clientId of "abcdef") if (!line.join(clientId, () => readCount++)) readCount++;
  expect(readCount).toBe(2);
  const nextTurn = new Promise((tell) => clock.soon(() => tell(readCount)));
  await clock.advance(1);
  expect([await nextTurn, readCount]).toEqual([4, 6]);
});

test("a DISCONNECT long behind a large SUBSCRIBE is served in the turn that has room for it", async () => {
  const world = await BrokerWorld.start();
  const client = connect(world, "c");
  await world.advance(500);
  const filters = Array.from({ length: 300 }, (_, at) => ({
    filter: `${at}`,
    options: subscribed,
  }));
  client.onData(encodePacket({ type: "subscribe", packetId: 1, properties: {}, filters }, 5));
  await world.advance(500);
  client.onData(disconnect);
  expect(world.broker.counters.disconnects).toBe(1);
});

test("a client that is back before its DISCONNECT had its turn takes nothing over", async () => {
  const world = await leaveTogether();
  connect(world, lastId);
  await settle();
  await world.advance(500);
  expect(world.broker.counters).toMatchObject({ disconnects: crowdCount, takeovers: 0 });
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", 0);
});

test("nor does it wait for that turn", async () => {
  const world = await leaveTogether();
  using soon = vi.spyOn(SimProcessClock.prototype, "soon");
  soon.mockImplementation((task) => void world.clock.schedule(100, task));
  connect(world, lastId);
  await world.advance(250);
  const servedCount = 4 * disconnectsPerTurnMax;
  expect(world.broker.counters.disconnects).toBe(servedCount + 1);
});

test("a stop reads the DISCONNECTs that wait", async () => {
  const world = await leaveTogether();
  const closing = world.broker.close();
  await settle();
  await world.clock.complete(closing);
  expect(world.broker.counters).toMatchObject({ disconnects: crowdCount, endsServer: 0 });
});

/** The last of the crowd keeps nothing and has `t`; `p` stays. `fillTurn` lets the others leave. */
async function startWithLast(options: BrokerWorldOptions = {}) {
  const world = await BrokerWorld.start(options);
  const others = Array.from({ length: disconnectsPerTurnMax }, (_, at) => connect(world, `c${at}`));
  const last = connect(world, lastId, { receiveMaximum: 1 });
  const p = connect(world, "p");
  await world.advance(500);
  const filters = [{ filter: "t", options: subscribed }];
  last.onData(encodePacket({ type: "subscribe", packetId: 1, filters, properties: {} }, 5));
  await world.advance();
  const fillTurn = () => {
    for (const one of others) one.onData(disconnect);
  };
  return { world, last, p, fillTurn };
}

test("a client whose DISCONNECT waits has no will when its queue runs full meanwhile", async () => {
  const { world, last, p, fillTurn } = await startWithLast({ sessions: { memoryQueueMax: 2 } });
  fillTurn();
  last.onData(disconnect);
  for (let id = 1; id <= 5; id++) p.onData(encodePacket(publishing("t", "x", { id }), 5));
  await world.advance(500);
  expect(world.broker.sessions).toMatchObject({
    counters: { memoryQueueFull: 1, willsPublished: 0 },
  });
});

test("nor when an operator ends it meanwhile", async () => {
  const { world, last, fillTurn } = await startWithLast();
  fillTurn();
  last.onData(disconnect);
  world.broker.clients.kick(lastId);
  await world.advance(500);
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", 0);
});

test("a DISCONNECT is read in its turn though the client has ceased to be read meanwhile", async () => {
  const { world, last, fillTurn } = await startWithLast({
    settings: { outboundBufferBytesMax: 1000 },
  });
  fillTurn();
  last.onData(disconnect);
  last.transport.unsentBytes = 10_000;
  await world.advance(500);
  expect(world.broker.counters.disconnects).toBe(disconnectsPerTurnMax + 1);
});

test("its first byte in the midst of another packet is no DISCONNECT, and does not wait", async () => {
  const { world, p, fillTurn } = await startWithLast();
  const packet = encodePacket(publishing("t", "x", { id: 1 }), 5);
  p.onData(packet.subarray(0, -1));
  fillTurn();
  p.onData(disconnect.subarray(0, 1));
  expect(world.broker.counters.publishesQos1).toBe(1);
});

/** The keep alive of all has passed, and two turns have ended some. */
async function fallSilentTogether() {
  const world = await BrokerWorld.start();
  const crowd = Array.from({ length: crowdCount }, (_, at) => connect(world, `c${at}`, {}, 10));
  await world.advance(500);
  for (const one of crowd) one.onData(ping);
  const { counters } = world.broker;
  await world.advance(14_000);
  using soon = vi.spyOn(SimProcessClock.prototype, "soon");
  soon.mockImplementation((task) => void world.clock.schedule(100, task));
  await world.clock.runUntil(() => counters.endsKeepAlive > disconnectsPerTurnMax);
  return { world, crowd, counters };
}

test("a crowd that has fallen silent is ended a few in each turn, and all wills go out", async () => {
  const { world, counters } = await fallSilentTogether();
  expect(counters.endsKeepAlive).toBe(2 * disconnectsPerTurnMax);
  await world.advance(500);
  expect(counters.endsKeepAlive).toBe(crowdCount);
  expect(world.broker.sessions).toHaveProperty("counters.willsPublished", crowdCount);
});

test("who is heard before its turn stays, and is timed anew", async () => {
  const { world, crowd, counters } = await fallSilentTogether();
  for (const one of crowd) one.onData(ping);
  await world.advance(14_000);
  expect(counters.endsKeepAlive).toBe(2 * disconnectsPerTurnMax);
  await world.advance(2000);
  expect(counters.endsKeepAlive).toBe(crowdCount);
});
