// The floods of floods.mjs: clients that send one kind of small packet as fast as they are read.
// They read their answers, and speak MQTT 3.1.1, which has no Receive Maximum.

import { once } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import WebSocket from "ws";
import { encodePacket } from "../../dist/mqtt/index.js";
import { Client, connecting, publishing, subscribing } from "./mqtt-client.mjs";

const ack = (type) => (packetId) => [{ type, packetId, reasonCode: 0, properties: {} }];
const leaving = (filter) => ({
  type: "unsubscribe",
  packetId: 2,
  filters: [filter],
  properties: {},
});
const changing = (id) => [subscribing(`t/${id}`, 1), leaving(`t/${id}`)];

export const floodScenarios = [
  { name: "puback", packetsOf: ack("puback") },
  { name: "pubrec", packetsOf: ack("pubrec") },
  { name: "pubrel", packetsOf: ack("pubrel") },
  { name: "pubcomp", packetsOf: ack("pubcomp") },
  { name: "pingreq", packetsOf: () => [{ type: "pingreq" }] },
  { name: "qos0", packetsOf: () => [publishing("t", "", 0, 0)] },
  { name: "topics", packetsOf: (id, client) => [publishing(`t/${client}/${id}`, "", 0, 0)] },
  { name: "qos1", packetsOf: (id) => [publishing("t", "", 1, id)] },
  { name: "qos2", packetsOf: (id) => [publishing("t", "", 2, id), ...ack("pubrel")(id)] },
  { name: "denied", packetsOf: () => [publishing("$SYS/t", "", 0, 0)] },
  { name: "retained", packetsOf: (id) => [publishing(`t/${id}`, "v", 1, id, true)] },
  { name: "filters", packetsOf: changing },
  { name: "durable-filters", packetsOf: changing, isDurable: true },
  { name: "durable-pubrel", packetsOf: ack("pubrel"), isDurable: true },
  {
    name: "websocket",
    packetsOf: () => [publishing("t", "v".repeat(4000), 0, 0)],
    listener: "ws",
  },
];

const chunkBytes = 64 * 1024;

/** Connects all. `run` resolves when the time is over, and rejects where one was ended. */
export async function prepareFlood(broker, scenario, { flooders, seconds }) {
  const open = scenario.listener === "ws" ? openWebSocket : openTcp;
  const clients = [];
  for (let index = 0; index < flooders; index++) {
    const hello = connecting(`c${index}`, { level: 4, cleanStart: !scenario.isDurable });
    const chunk = chunkOf((id) => scenario.packetsOf(id, index));
    clients.push(await open(broker, hello, chunk));
  }
  const run = async () => {
    for (const { socket, chunk } of clients) {
      const write = () => socket.write(chunk, (error) => error || setImmediate(write));
      write();
    }
    await pause(1000 * seconds);
    if (clients.some(({ socket }) => socket.destroyed)) throw new Error("a client was ended");
  };
  return { run, end: () => clients.map(({ socket }) => socket.resetAndDestroy()) };
}

async function openTcp({ port }, hello, chunk) {
  const client = new Client(port, 4);
  await client.ask(hello);
  return { socket: client.socket.removeAllListeners("data").resume(), chunk };
}

/** Each byte is a message by itself, with a mask of zeros. */
async function openWebSocket({ listenerPort }, hello, chunk) {
  const webSocket = new WebSocket(`ws://127.0.0.1:${listenerPort}/mqtt`, ["mqtt"]);
  const [[{ socket }]] = await Promise.all([once(webSocket, "upgrade"), once(webSocket, "open")]);
  webSocket.send(encodePacket(hello, 4));
  await once(webSocket, "message");
  const frames = Buffer.alloc(7 * chunk.length, Buffer.from([0x82, 0x81, 0, 0, 0, 0, 0]));
  for (const [at, byte] of chunk.entries()) frames[7 * at + 6] = byte;
  return { socket, chunk: frames };
}

function chunkOf(packetsOf) {
  const parts = [];
  for (let sizeBytes = 0; sizeBytes < chunkBytes; sizeBytes += parts.at(-1).length) {
    parts.push(Buffer.concat(packetsOf(parts.length + 1).map((one) => encodePacket(one, 4))));
  }
  return Buffer.concat(parts);
}
