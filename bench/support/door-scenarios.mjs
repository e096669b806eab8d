// The floods of floods.mjs that cost before MQTT sees a packet: of TLS itself, and at the port of the
// HTTP API. Their clients may be cut, and do not come back.

import { createCipheriv, createHmac } from "node:crypto";
import { once } from "node:events";
import { connect } from "node:net";
import { Duplex } from "node:stream";
import { setTimeout as pause } from "node:timers/promises";
import tls from "node:tls";
import { encodePacket } from "../../dist/mqtt/index.js";
import { Client, connecting, publishing } from "./mqtt-client.mjs";

const chunkBytes = 256 * 1024;
/** More than one read of the broker holds. */
const updates = 2500;
/** They cannot be sent twice, and are sealed beforehand. */
const recordsPerSecond = 5000;
const [handshakeType, dataType] = [22, 23];
const nothing = () => undefined;

const head = (line, more = "") => `${line} HTTP/1.1\r\nHost: localhost\r\n${more}\r\n`;
const chunked = head("GET /readyz", "Transfer-Encoding: chunked\r\n");

export const doorScenarios = [
  { name: "http-requests", open: httpFlood("", head("GET /")) },
  { name: "http-expect", open: httpFlood("", head("GET /", "Expect: x\r\n")) },
  { name: "http-chunks", open: httpFlood(chunked, "1\r\nx\r\n") },
  { name: "tls-updates", open: openUpdates, listener: "tls" },
  { name: "tls-records", open: openRecords, listener: "tls" },
];

export async function prepareDoorFlood(broker, { open }, { flooders, seconds }) {
  const clients = [];
  for (let index = 0; index < flooders; index++) clients.push(await open(broker, index, seconds));
  const witness = new Client(broker.port);
  await witness.ask(connecting("witness"));
  clients.push({ socket: witness.socket, begin: nothing });
  const run = async () => {
    for (const { begin } of clients) begin();
    await pause(1000 * seconds);
    // A turn may outlast that, and is told only behind its end.
    for (let turn = 0; turn < 3; turn++) await witness.ask({ type: "pingreq" });
  };
  return { run, end: () => clients.map(({ socket }) => socket.destroy()) };
}

function httpFlood(first, again) {
  const chunk = Buffer.from(again.repeat(chunkBytes / again.length));
  return async ({ metricsPort }) => {
    const socket = connect(metricsPort, "127.0.0.1").on("error", nothing).resume();
    await once(socket, "connect");
    const write = (bytes) => socket.write(bytes, (error) => error || setImmediate(write, chunk));
    return { socket, begin: () => write(Buffer.concat([Buffer.from(first), chunk])) };
  };
}

/** Without a login. */
async function openUpdates({ listenerPort }) {
  let { socket, secret } = await shakeHands(listenerPort);
  const records = Array.from({ length: updates }, () => {
    const record = sealer(secret)([24, 0, 0, 1, 0], handshakeType);
    secret = expand(secret, "traffic upd", 32);
    return record;
  });
  return { socket, begin: () => socket.write(Buffer.concat(records)) };
}

/** Each byte of its publishes is a record by itself. */
async function openRecords({ listenerPort }, index, seconds) {
  const { socket, secret } = await shakeHands(listenerPort);
  const seal = sealer(secret);
  socket.write(seal(encodePacket(connecting(`c${index}`, { level: 4 }), 4), dataType));
  const packet = encodePacket(publishing("t", "v".repeat(4000), 0, 0), 4);
  const bytes = Buffer.alloc(Math.ceil(recordsPerSecond * seconds), packet);
  const records = Buffer.concat(Array.from(bytes, (byte) => seal([byte], dataType)));
  return { socket, begin: () => socket.write(records) };
}

/** Node makes the handshake. What follows is sealed here: it cannot send KeyUpdate. */
async function shakeHands(port) {
  const socket = connect(port, "127.0.0.1").on("error", nothing);
  const write = (bytes, _, done) => socket.write(bytes, done);
  const stream = new Duplex({ read: nothing, write });
  socket.on("data", (bytes) => stream.push(bytes));
  const ciphers = "TLS_AES_128_GCM_SHA256";
  const peer = tls.connect({ socket: stream, ciphers, rejectUnauthorized: false });
  let secret;
  peer.on("error", nothing).on("keylog", (line) => {
    const [name, , hex] = `${line}`.trim().split(" ");
    if (name === "CLIENT_TRAFFIC_SECRET_0") secret = Buffer.from(hex, "hex");
  });
  await once(peer.resume(), "session");
  return { socket, secret };
}

/** HKDF-Expand-Label of RFC 8446, 7.1, for one block. */
function expand(secret, label, length) {
  const info = [0, length, 6 + label.length, ...Buffer.from(`tls13 ${label}`), 0, 1];
  return createHmac("sha256", secret).update(Buffer.from(info)).digest().subarray(0, length);
}

/** Makes the records of TLS 1.3 under one secret, in their order. */
function sealer(secret) {
  const [key, iv] = [expand(secret, "key", 16), expand(secret, "iv", 12)];
  let sequence = 0;
  return (content, type) => {
    const head = Buffer.from([dataType, 3, 3, 0, content.length + 17]);
    const nonce = Buffer.from(iv);
    nonce.writeInt32BE(iv.readInt32BE(8) ^ sequence++, 8);
    const cipher = createCipheriv("aes-128-gcm", key, nonce).setAAD(head);
    const sealed = cipher.update(Buffer.from([...content, type]));
    return Buffer.concat([head, sealed, cipher.final(), cipher.getAuthTag()]);
  };
}
