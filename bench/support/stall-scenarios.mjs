// The crowds of stalls.mjs, which fill the outbound total, and the healthy readers beside them.
// Each of those has a topic of its own; a line says what was sent to it, what came, and how late.

import { setTimeout as pause } from "node:timers/promises";
import { counterOf } from "./disk.mjs";
import { Client, connecting, lasting, publishing, subscribing } from "./mqtt-client.mjs";

/** Durable sessions with a backlog of large messages, unless they get `liveBytes` at QoS 0. */
export const stallScenarios = [
  { name: "stalled" },
  { name: "returning", returnsAfterMs: 4000 },
  { name: "slow", bytesPerMs: 100 },
  { name: "live", liveBytes: 1_000_000, crowdFactor: 3 },
];

const backlog = { count: 2, sizeBytes: 8_000_000 };
const first = { sizeBytes: backlog.sizeBytes, qos: 1, everyMs: Infinity, isNew: true };
/** Each has had one such message before the crowd comes, unless it `isNew`. */
const healthy = [
  { name: "1k-qos0", sizeBytes: 1000, qos: 0, burst: 200, everyMs: 200 },
  { name: "20k-qos0", sizeBytes: 20_000, qos: 0, everyMs: 200 },
  { name: "200k-qos1", sizeBytes: 200_000, qos: 1, everyMs: 200 },
  { name: "1m-qos0", sizeBytes: 1_000_000, qos: 0, everyMs: 200 },
  { name: "8m-qos1", sizeBytes: backlog.sizeBytes, qos: 1, everyMs: 5000 },
  { name: "8m-first", ...first },
  { name: "7m-first", ...first, sizeBytes: 7_000_000 },
  { name: "8m-first-clean", ...first, session: {} },
];
/** The healthy begin when the crowd has come, and have so long for their last message. */
const marginMs = 1000;

/** Connects the healthy, and stores the backlog. `run` resolves with the figures. */
export async function prepareStall(broker, scenario, { crowd, seconds }) {
  const ids = Array.from({ length: crowd * (scenario.crowdFactor ?? 1) }, (_, n) => `c${n}`);
  const clients = new Set();
  const open = () => {
    const client = new Client(broker.port);
    clients.add(client);
    return client;
  };
  const readers = await Promise.all(healthy.map((kind) => prepareReader(open, kind)));
  const gather = await (scenario.liveBytes ? prepareLive : prepareBacklog)(open, ids, scenario);
  const run = async () => {
    const untilMs = performance.now() + 1000 * seconds;
    const crowding = gather(untilMs);
    await pause(Math.min(marginMs, 100 * seconds));
    await Promise.all([crowding, ...readers.map(({ feed }) => feed(untilMs))]);
    await pause(Math.max(0, untilMs - performance.now()) + marginMs);
    const cuts = await counterOf(broker, "flagstone_broker_outbound_cuts_total");
    return { cuts, ...Object.fromEntries(readers.map(({ name, figures }) => [name, figures])) };
  };
  return { run, end: () => [...clients].map((client) => client.end()) };
}

async function prepareReader(open, { name, sizeBytes, qos, burst = 1, everyMs, isNew, session }) {
  const figures = { sent: 0, got: 0 };
  const reader = await subscribed(open, name, name, qos, session);
  const publisher = await connected(open, `to ${name}`);
  const ack = (packetId) => {
    if (qos > 0) reader.say({ type: "puback", packetId, reasonCode: 0, properties: {} });
  };
  if (!isNew) {
    publisher.say(publishing(name, Buffer.alloc(sizeBytes), qos, 65_535));
    ack((await reader.next()).packetId);
  }
  reader.onPacket = ({ type, payload, packetId }) => {
    if (type !== "publish") return;
    const lateMs = Math.round(performance.now() - payload.readDoubleBE());
    figures.got++;
    figures.lateMsMax = Math.max(figures.lateMsMax ?? 0, lateMs);
    ack(packetId);
  };
  const feed = async (untilMs) => {
    const payload = Buffer.alloc(sizeBytes);
    for (;;) {
      payload.writeDoubleBE(performance.now());
      const packet = () => publishing(name, payload, qos, (figures.sent++ % 65_535) + 1);
      publisher.say(...Array.from({ length: burst }, packet));
      if (performance.now() + everyMs >= untilMs) return;
      await pause(everyMs);
    }
  };
  return { name, figures, feed };
}

async function prepareBacklog(open, ids, { returnsAfterMs = Infinity, bytesPerMs }) {
  for (const id of ids) (await subscribed(open, id, "crowd", 1)).end();
  const publisher = await connected(open, "to crowd");
  for (let n = 1; n <= backlog.count; n++) {
    await publisher.ask(publishing("crowd", Buffer.alloc(backlog.sizeBytes, n), 1, n));
  }
  const comeBack = (id) => {
    const { socket } = open().say(connecting(id, lasting(3600)));
    socket.removeAllListeners("data").pause();
    if (bytesPerMs === undefined) return socket;
    return socket.resume().on("data", ({ length }) => {
      socket.pause();
      setTimeout(() => socket.resume(), length / bytesPerMs);
    });
  };
  return async (untilMs) => {
    let sockets = ids.map(comeBack);
    while (performance.now() + returnsAfterMs < untilMs) {
      await pause(returnsAfterMs);
      for (const socket of sockets) socket.destroy();
      sockets = ids.map(comeBack);
    }
  };
}

/** Each has messages of its own, which go round as fast as they are taken. */
async function prepareLive(open, ids, { liveBytes }) {
  for (const id of ids) (await subscribed(open, id, id, 0, {})).socket.pause();
  const publisher = await connected(open, "to crowd");
  const payload = Buffer.alloc(liveBytes);
  return async (untilMs) => {
    for (let n = 0; performance.now() < untilMs; n++) {
      payload.writeUInt32BE(n, liveBytes - 4);
      await publisher.ask(publishing(ids[n % ids.length], payload, 1, 1));
    }
  };
}

async function connected(open, clientId, more) {
  const client = open();
  await client.ask(connecting(clientId, more));
  return client;
}

async function subscribed(open, clientId, filter, qos, more = lasting(3600)) {
  const client = await connected(open, clientId, more);
  await client.ask(subscribing(filter, qos));
  return client;
}
