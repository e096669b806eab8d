// The crowds of crowds.mjs. Each gathers at its own pace, and then all its clients act in one turn
// of this process.

import { once } from "node:events";
import { connect } from "node:net";
import { Duplex } from "node:stream";
import { setTimeout as pause } from "node:timers/promises";
import tls from "node:tls";
import { encodePacket } from "../../dist/mqtt/index.js";
import { connecting, lasting, publishing, subscribing } from "./mqtt-client.mjs";

const atOnce = 20;
const nothing = () => undefined;
const ping = encodePacket({ type: "pingreq" }, 5);
const upgrade = [
  "GET /mqtt HTTP/1.1",
  "Host: localhost",
  "Connection: Upgrade",
  "Upgrade: websocket",
  "Sec-WebSocket-Version: 13",
  "Sec-WebSocket-Protocol: mqtt",
  `Sec-WebSocket-Key: ${Buffer.alloc(16).toString("base64")}`,
  "\r\n",
].join("\r\n");

const connectOf = (index, more) => encodePacket(connecting(`c${index}`, more), 5);
const willOf = (index) => ({
  topic: `state/${index}`,
  payload: Buffer.from("off"),
  qos: 1,
  retain: true,
  properties: {},
});

export const crowdScenarios = [
  { name: "connects", prepare: arriving((index) => connectOf(index)) },
  { name: "durable-connects", prepare: arriving((index) => connectOf(index, lasting(600))) },
  { name: "hellos", listener: "tls", prepare: arrivingOverTls },
  { name: "upgrades", listener: "ws", prepare: arriving(() => upgrade) },
  { name: "news", prepare: told(enterPlain, 0) },
  { name: "durable-news", prepare: told(enterDurable, 1) },
  { name: "silence", prepare: silent(() => ({})) },
  { name: "silence-wills", prepare: silent((index) => ({ will: willOf(index), ...lasting(600) })) },
  { name: "close", prepare: leaving(enterPlain, "destroy") },
  { name: "close-tls", listener: "tls", prepare: leaving(enterTls, "destroy") },
  { name: "reset-tls", listener: "tls", prepare: leaving(enterTls, "resetAndDestroy") },
  { name: "close-ws", listener: "ws", prepare: leaving(enterWebSocket, "destroy") },
  { name: "reset-ws", listener: "ws", prepare: leaving(enterWebSocket, "resetAndDestroy") },
];

/** Sockets that are open, and have gone through `enter`. */
async function gather({ port, listenerPort }, count, enter = nothing) {
  const sockets = [];
  const work = async () => {
    while (sockets.length < count) {
      const socket = connect(listenerPort ?? port, "127.0.0.1").on("error", nothing);
      const index = sockets.push(socket) - 1;
      await once(socket, "connect");
      await enter(socket, index);
    }
  };
  await Promise.all(Array.from({ length: atOnce }, work));
  await pause(500); // until the broker has accepted the last
  return { sockets, end: () => sockets.map((socket) => socket.destroy()) };
}

/** @throws where the broker hangs up first. */
function ask(socket, bytes) {
  socket.write(bytes);
  return new Promise((resolve, reject) => {
    socket.once("data", resolve).once("close", () => reject(new Error("closed, not answered")));
  });
}

function enterPlain(socket, index) {
  return ask(socket, connectOf(index));
}

function enterDurable(socket, index) {
  return ask(socket, connectOf(index, lasting(600)));
}

function enterTls(socket, index) {
  const secure = tls.connect({ socket, rejectUnauthorized: false }).on("error", nothing);
  return ask(secure, connectOf(index));
}

async function enterWebSocket(socket, index) {
  await ask(socket, upgrade);
  const packet = connectOf(index);
  // One binary frame, masked with zeros.
  await ask(socket, Buffer.from([0x82, 0x80 | packet.length, 0, 0, 0, 0, ...packet]));
}

/** Their first bytes come together, as behind a balancer that has held them. */
function arriving(firstBytes) {
  return async (broker, count) => {
    const { sockets, end } = await gather(broker, count);
    const all = sockets.map((_, index) => firstBytes(index));
    const run = async () => void (await Promise.all(sockets.map((one, at) => ask(one, all[at]))));
    return { run, end };
  };
}

async function arrivingOverTls(broker, count) {
  const hello = await new Promise((write) => {
    tls.connect({ socket: new Duplex({ read: nothing, write }) });
  });
  return arriving(() => hello)(broker, count);
}

/** All get one small message, which the first of them sends. */
function told(enter, qos) {
  return async (broker, count) => {
    const { sockets, end } = await gather(broker, count, async (socket, index) => {
      await enter(socket, index);
      await ask(socket, encodePacket(subscribing("news", qos), 5));
    });
    const run = async () => {
      sockets[0].write(encodePacket(publishing("news", "hello", qos, qos), 5));
      await Promise.all(sockets.map((socket) => once(socket, "data")));
    };
    return { run, end };
  };
}

/** All have pinged in the same moment, and say nothing more. */
function silent(fieldsOf) {
  return async (broker, count) => {
    const keepAliveS = Math.ceil(count / 1000);
    const enter = (socket, index) =>
      ask(socket, connectOf(index, { keepAliveS, ...fieldsOf(index) }));
    const { sockets, end } = await gather(broker, count, enter);
    await Promise.all(sockets.map((socket) => ask(socket, ping)));
    const run = async () => {
      await Promise.all(sockets.map((socket) => socket.closed || once(socket.resume(), "close")));
      await allGone(broker);
    };
    return { run, end };
  };
}

function leaving(enter, cut) {
  return async (broker, count) => {
    const { sockets, end } = await gather(broker, count, enter);
    const run = () => {
      for (const socket of sockets) socket[cut]();
      return allGone(broker);
    };
    return { run, end };
  };
}

/** But for the bystander. */
async function allGone({ metricsPort }) {
  for (;;) {
    await pause(250);
    const text = await (await fetch(`http://127.0.0.1:${metricsPort}/metrics`)).text();
    if (Number(/^flagstone_clients_connected (\d+)$/m.exec(text)[1]) <= 1) return;
  }
}
