// Floods that never reach MQTT, and so need no login: of TLS itself, and of HTTP before an upgrade.

import { createCipheriv, createHmac } from "node:crypto";
import { once } from "node:events";
import { readdirSync } from "node:fs";
import net from "node:net";
import { Duplex, getDefaultHighWaterMark } from "node:stream";
import { setImmediate as nextTurn, setTimeout as pause } from "node:timers/promises";
import tls from "node:tls";
import { expect, onTestFinished, test, vi } from "vitest";
import {
  type ByteConnection,
  type ListenOptions,
  nodeNetwork,
  systemClock,
} from "../../../src/base/index.ts";
import { departuresPerTurnMax } from "../../../src/base/node-departures.ts";
import { Hellos, hellosMsMax } from "../../../src/base/node-hellos.ts";
import { turnCounters } from "../../../src/base/node-turn.ts";
import { authority, server, weak } from "../../support/certificates.ts";

const nothing = (): void => undefined;
const secure: ListenOptions = {
  tls: { material: { ...server, ca: undefined }, versionMin: "TLSv1.2", clientCertificate: "none" },
};

const sizes = { messageBytesMax: 1000, strangerBytesMax: 1000 };
const webSocket = { path: "/mqtt", origins: [], isOpen: false, ...sizes };

async function listen(options: ListenOptions) {
  const seen = { text: "", refused: [] as string[], closes: 0 };
  const onData = (bytes: Buffer): void => {
    seen.text += bytes;
  };
  const accepted: ByteConnection[] = [];
  const listener = await nodeNetwork.listen(
    { host: "127.0.0.1", port: 0 },
    (connection) => {
      accepted.push(connection);
      return { onData, onDrain: nothing, onClose: () => void seen.closes++ };
    },
    { refused: (_, reason) => seen.refused.push(reason), ...options },
  );
  onTestFinished(async () => {
    vi.restoreAllMocks();
    await listener.close();
  });
  const connect = (): net.Socket => {
    const socket = net.connect(listener.address as { port: number }).on("error", nothing);
    onTestFinished(() => void socket.destroy());
    return socket.setNoDelay();
  };
  return { connect, seen, accepted };
}

async function dial(options: ListenOptions) {
  const { connect, ...rest } = await listen(options);
  return { socket: connect(), ...rest };
}

/** HKDF-Expand-Label of RFC 8446, 7.1, for one block. */
function expand(secret: Buffer, label: string, length: number): Buffer {
  const info = [0, length, 6 + label.length, ...Buffer.from(`tls13 ${label}`), 0, 1];
  return createHmac("sha256", secret).update(Buffer.from(info)).digest().subarray(0, length);
}

/** A record of TLS 1.3; the last byte of `inner` is its type. */
function seal(secret: Buffer, sequence: number, inner: number[]): Buffer {
  const head = Buffer.from([23, 3, 3, 0, 0]);
  head.writeUInt16BE(inner.length + 16, 3);
  const nonce = expand(secret, "iv", 12);
  nonce.writeUInt16BE(nonce.readUInt16BE(10) ^ sequence, 10);
  const cipher = createCipheriv("aes-128-gcm", expand(secret, "key", 16), nonce).setAAD(head);
  const body = [cipher.update(Buffer.from(inner)), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat([head, ...body]);
}

/** Node makes the handshake, and cannot send KeyUpdate. Gives what sends so many, then records of "x". */
async function updatingPeer(socket: net.Socket) {
  const stream = new Duplex({
    read: nothing,
    write: (bytes, _, done) => socket.write(bytes, done),
  });
  socket.on("data", (bytes) => stream.push(bytes));
  const peer = tls.connect({ socket: stream, ca: authority, ciphers: "TLS_AES_128_GCM_SHA256" });
  let secret: Buffer;
  let sequence = 0;
  peer.on("error", nothing).on("keylog", (line) => {
    const [name, , hex] = `${line}`.trim().split(" ");
    if (name === "CLIENT_TRAFFIC_SECRET_0") secret = Buffer.from(hex!, "hex");
  });
  await once(peer.resume(), "session");
  const update = (): Buffer => {
    const record = seal(secret, sequence, [24, 0, 0, 1, 0, 22]);
    [secret, sequence] = [expand(secret, "traffic upd", 32), 0];
    return record;
  };
  return (updateCount: number, recordCount = 1, recordBytes = 1): void => {
    const content = [...Buffer.alloc(recordBytes, "x"), 23];
    const updates = Array.from({ length: updateCount }, update);
    const records = Array.from({ length: recordCount }, () => seal(secret, sequence++, content));
    socket.write(Buffer.concat([...updates, ...records]));
  };
}

test("keys of TLS may be updated again and again, but not in a flood", async () => {
  const { socket, seen } = await dial(secure);
  const update = await updatingPeer(socket);
  for (let second = 1; second <= 5; second++) {
    vi.spyOn(systemClock, "elapsedMs").mockReturnValue(1e9 + 1000 * second);
    update(20);
    await expect.poll(() => seen.text, { timeout: 10_000 }).toHaveLength(second);
  }
  expect(seen.refused).toEqual([]);
  update(1000);
  const ended = { refused: ["TLS: a flood of key updates"], closes: 1 };
  await expect.poll(() => seen, { timeout: 10_000 }).toMatchObject(ended);
});

test("a turn reads one flood of key updates of strangers, and whoever has logged in", async () => {
  const { connect, seen, accepted } = await listen(secure);
  const peers = [];
  for (let index = 0; index < 6; index++) peers.push(await updatingPeer(connect()));
  const [stranger, member] = peers.splice(4);
  accepted[5]!.admitted?.();
  // The system tells first of a socket that it has just told of.
  await nextTurn().then(nextTurn);
  for (const flood of peers) flood(100, 0);
  stranger!(0);
  member!(0, 2);
  const turns: Array<{ cuts: number; bytes: number }> = [];
  while (seen.text.length < 3 && turns.length < 10_000) {
    await nextTurn();
    turns.push({ cuts: seen.refused.length, bytes: seen.text.length });
  }
  const cutsInTurns = turns.map(({ cuts }, at) => cuts - (turns[at - 1]?.cuts ?? 0));
  expect(cutsInTurns.filter((cuts) => cuts > 0)).toEqual([1, 1, 1, 1]);
  expect(turns.find(({ cuts }) => cuts === 1)?.bytes).toBe(2);
  expect(seen.text).toBe("xxx");
});

test("strangers who flood as the one before them is cut do not keep an older one unread", async () => {
  const textAtCuts: string[] = [];
  const floods: Array<(updateCount: number, recordCount: number) => void> = [];
  const refused = (): void => {
    textAtCuts.push(seen.text);
    floods.pop()?.(100, 0);
  };
  const { connect, seen } = await listen({ ...secure, refused });
  const older = await updatingPeer(connect());
  for (let index = 0; index < 4; index++) floods.push(await updatingPeer(connect()));
  await nextTurn().then(nextTurn);
  floods.pop()!(100, 0);
  older(0);
  await expect.poll(() => textAtCuts, { timeout: 10_000 }).toHaveLength(4);
  expect(textAtCuts.slice(1)).toEqual(["x", "x", "x"]);
});

test("a stranger that is paused and full outlives the flood of another", async () => {
  const { connect, seen, accepted } = await listen(secure);
  const [paused, flood] = [await updatingPeer(connect()), await updatingPeer(connect())];
  accepted[0]!.pause();
  // Just full: a further read would stop it anew.
  const fullBytes = getDefaultHighWaterMark(false);
  paused(0, fullBytes / 8192, 8192);
  for (let turn = 0; turn < 20; turn++) await nextTurn();
  flood(100, 0);
  await expect.poll(() => seen.closes, { timeout: 10_000 }).toBe(1);
  accepted[0]!.resume();
  await nextTurn();
  paused(0);
  await expect.poll(() => seen.text.length, { timeout: 10_000 }).toBe(fullBytes + 1);
  expect(seen.closes).toBe(1);
});

test("TLS 1.2 is not negotiated a second time", async () => {
  const { socket } = await dial(secure);
  const peer = tls.connect({ socket, ca: authority, maxVersion: "TLSv1.2" }).resume();
  await once(peer, "secureConnect");
  const outcome = await new Promise((done) => peer.on("error", done).renegotiate({}, done));
  expect(outcome).toMatchObject({ code: "ERR_SSL_NO_RENEGOTIATION" });
});

test("a client whose key is too weak is refused with a hint at that", async () => {
  const material = { ...secure.tls!.material, ca: weak.cert };
  const { socket, seen } = await dial({
    tls: { ...secure.tls!, material, clientCertificate: "required" },
  });
  const options = { ...weak, socket, ca: authority, ciphers: "DEFAULT@SECLEVEL=1" };
  tls
    .connect(options)
    .on("error", () => undefined)
    .resume();
  await expect.poll(() => seen.refused).toEqual([expect.stringContaining("below 2048 bits")]);
});

test("requests of HTTP without end are cut, and few of them answered", async () => {
  const { socket, seen } = await dial({ webSocket });
  socket.resume().write("GET / HTTP/1.1\r\nHost: x\r\nExpect: x\r\n\r\n".repeat(10_000));
  await new Promise((closed) => socket.on("close", closed));
  expect(seen.refused).toEqual(["WebSocket: more than 16384 bytes before an upgrade"]);
  expect(socket.bytesRead).toBeLessThan(100_000);
});

test("of the requests before an upgrade only the first is parsed", async () => {
  const { socket, seen } = await dial({ webSocket });
  socket.resume().write("GET / HTTP/1.1\r\nHost: x\r\n\r\n".repeat(400));
  await once(socket, "close");
  expect(seen.refused).toEqual(["WebSocket: plain HTTP"]);
});

test("an upgrade that announces a body is refused, and told", async () => {
  const { socket, seen } = await dial({ webSocket });
  const headers = "Host: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 5";
  socket.resume().write(`GET /mqtt HTTP/1.1\r\n${headers}\r\n\r\n`);
  await once(socket, "close");
  expect(seen.refused).toEqual(["WebSocket: an upgrade with a body"]);
});

test("a message that comes in one read with the upgrade is not lost", async () => {
  const { socket, seen } = await dial({ webSocket });
  const head = [
    "GET /mqtt HTTP/1.1",
    "Host: x",
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Protocol: mqtt",
    `Sec-WebSocket-Key: ${Buffer.alloc(16).toString("base64")}`,
  ];
  const frame = "\x82\x86\0\0\0\0a\r\n\r\nb";
  socket.resume().write(`${head.join("\r\n")}\r\n\r\n${frame}`, "latin1");
  await expect.poll(() => seen.text, { timeout: 10_000 }).toBe("a\r\n\r\nb");
});

/** The first flight of a client. */
function recordedHello(): Promise<Buffer> {
  return new Promise((write) => tls.connect({ socket: new Duplex({ read: nothing, write }) }));
}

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

const doors = {
  TLS: {
    options: secure,
    hello: recordedHello,
    enter: async (socket: net.Socket) => {
      const send = await updatingPeer(socket);
      send(0);
    },
  },
  WebSocket: {
    options: { webSocket },
    hello: async () => upgrade,
    enter: async (socket: net.Socket) => {
      socket.write(upgrade);
      await once(socket, "data");
      socket.write(Buffer.from([0x82, 0x81, 0, 0, 0, 0, 0x78]));
    },
  },
};

const doorNames = ["TLS", "WebSocket"] as const;

test.each(doorNames)(
  "hellos of %s in one poll are answered one a turn where each is dear",
  async (door) => {
    const { connect, accepted } = await listen(doors[door].options);
    const hello = await doors[door].hello();
    const crowd = Array.from({ length: 10 }, connect);
    await expect.poll(() => accepted, { timeout: 10_000 }).toHaveLength(crowd.length);
    let nowMs = 0;
    vi.spyOn(systemClock, "elapsedMs").mockImplementation(() => (nowMs += hellosMsMax));
    for (const socket of crowd) socket.resume().write(hello);
    let turnCount = 0;
    for (; crowd.some(({ bytesRead }) => bytesRead === 0); turnCount++) await nextTurn();
    expect(turnCount).toBeGreaterThanOrEqual(crowd.length);
  },
);

test.each(doorNames)("ends over %s that have waited are told, paused or not", async (door) => {
  const { connect, seen, accepted } = await listen(doors[door].options);
  const crowd = Array.from({ length: departuresPerTurnMax + 2 }, connect);
  await Promise.all(crowd.map(doors[door].enter));
  await expect.poll(() => seen.text, { timeout: 10_000 }).toHaveLength(crowd.length);
  for (const connection of accepted) connection.pause();
  await nextTurn();
  for (const socket of crowd) socket.destroy();
  await expect.poll(() => seen.closes, { timeout: 10_000 }).toBe(crowd.length);
});

test.each([
  ["TLS", "destroy"],
  ["TLS", "resetAndDestroy"],
  ["WebSocket", "destroy"],
  ["WebSocket", "resetAndDestroy"],
] as const)(
  "the sockets of a crowd over %s are closed in turns, behind its %s",
  async (door, cut) => {
    const { connect, seen } = await listen(doors[door].options);
    const crowd = Array.from({ length: 4 * departuresPerTurnMax }, connect);
    await Promise.all(crowd.map(doors[door].enter));
    await expect.poll(() => seen.text, { timeout: 10_000 }).toHaveLength(crowd.length);
    const openCount = () => readdirSync("/proc/self/fd").length;
    for (const socket of crowd) socket[cut]();
    for (let before = openCount(); seen.closes < crowd.length; before = openCount()) {
      await nextTurn();
      // Those of a turn, and the first of the line behind them.
      expect(before - openCount()).toBeLessThanOrEqual(2 * departuresPerTurnMax);
    }
    expect(seen.closes).toBe(crowd.length);
  },
);

test.each(doorNames)("while hellos of %s wait, long turns earn no accepts", async (door) => {
  const { connect, accepted } = await listen(doors[door].options);
  const pollsFor = async (isBehind: boolean): Promise<number> => {
    using _ = vi.spyOn(Hellos.prototype, "isBehind", "get").mockReturnValue(isBehind);
    await pause(30); // which counts as work
    const [before, count] = [turnCounters.acceptPolls, accepted.length];
    connect();
    await expect.poll(() => accepted.length, { timeout: 10_000 }).toBeGreaterThan(count);
    await nextTurn().then(nextTurn);
    return turnCounters.acceptPolls - before;
  };
  expect([await pollsFor(true), (await pollsFor(false)) > 0]).toEqual([0, true]);
});

test("a head that ends in bare line feeds is refused without a wait for more", async () => {
  const { socket, seen } = await dial({ webSocket });
  socket.resume().write("GET / HTTP/1.0\n\n");
  await expect.poll(() => seen.refused, { timeout: 10_000 }).toHaveLength(1);
});

test.each([
  ["Sec-WebSocket-Key", "short"],
  ["Sec-WebSocket-Version", "7"],
  ["Sec-WebSocket-Protocol", "mqtt, mqtt"],
  ["Upgrade", "h2c"],
])("an upgrade with a wrong %s is told as refused", async (name, value) => {
  const { socket, seen } = await dial({ webSocket });
  const headers = Object.entries({
    Host: "a",
    Connection: "Upgrade",
    Upgrade: "websocket",
    "Sec-WebSocket-Key": Buffer.alloc(16).toString("base64"),
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Protocol": "mqtt",
    [name]: value,
  });
  socket.write(`GET /mqtt HTTP/1.1\r\n${headers.map((h) => `${h.join(": ")}\r\n`).join("")}\r\n`);
  expect(String(await once(socket, "data"))).toContain("HTTP/1.1 400");
  expect(seen.refused).toEqual(["WebSocket: a malformed upgrade"]);
});
