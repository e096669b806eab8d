// Resets that a write, an accept or a handshake meets, on real sockets.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import net from "node:net";
import { Duplex } from "node:stream";
import tls from "node:tls";
import { describe, expect, onTestFinished, test } from "vitest";
import WebSocket from "ws";
import { type ByteConnection, type ListenOptions, nodeNetwork } from "../../../src/base/index.ts";
import { authority, server } from "../../support/certificates.ts";

const host = "127.0.0.1";
const secure: ListenOptions = {
  tls: { material: { ...server, ca: undefined }, versionMin: "TLSv1.2", clientCertificate: "none" },
};
const framed: ListenOptions = {
  webSocket: {
    path: "/mqtt",
    origins: [],
    isOpen: true,
    messageBytesMax: 100_000,
    strangerBytesMax: 100_000,
  },
};
const proxied: ListenOptions = { proxy: { trusts: () => true, headerWaitMs: 5000, waitingMax: 1 } };

/** Resolves behind the handshakes, with the way to say something. */
async function shakeHands(below: net.Socket, options: ListenOptions) {
  if (options.proxy) below.write("PROXY TCP4 203.0.113.7 10.0.0.1 50312 1883\r\n");
  const socket = options.tls ? tls.connect({ socket: below, host, ca: authority }) : below;
  socket.on("error", () => undefined);
  if (!options.webSocket) return (text: string) => void socket.write(text);
  const webSocket = new WebSocket(`ws://${host}/mqtt`, "mqtt", { createConnection: () => socket });
  await once(webSocket, "open");
  return (text: string) => webSocket.send(Buffer.from(text));
}

async function turns(count: number): Promise<void> {
  for (let turn = 0; turn < count; turn++) await new Promise(setImmediate);
}

async function listen(options: ListenOptions) {
  const heard = { text: "", closes: 0 };
  const made: ByteConnection[] = [];
  const accept = (connection: ByteConnection) => {
    made.push(connection);
    return {
      onData: (bytes: Uint8Array) => {
        if (heard.closes === 0) heard.text += Buffer.from(bytes).toString();
      },
      onDrain: () => undefined,
      onClose: () => void heard.closes++,
    };
  };
  const listener = await nodeNetwork.listen({ host, port: 0 }, accept, options);
  onTestFinished(() => listener.close());
  return { heard, made, port: (listener.address as { port: number }).port };
}

async function dial(options: ListenOptions) {
  const { heard, made, port } = await listen(options);
  const below = net.connect({ host, port, noDelay: true });
  await once(below, "connect");
  const say = await shakeHands(below, options);
  say("hello ");
  await expect.poll(() => heard.text, { timeout: 10_000 }).toBe("hello ");
  return { connection: made[0]!, heard, say, reset: () => below.resetAndDestroy() };
}

describe.each([
  ["TLS", secure],
  ["WebSocket", framed],
  ["WebSocket in TLS", { ...secure, ...framed }],
  ["TCP behind a PROXY header", proxied],
])("%s", (_name, options) => {
  test("what came before a reset is read, though a write has met the reset", async () => {
    const { connection, heard, say, reset } = await dial(options);
    say("bye");
    reset();
    connection.write(Buffer.from("unheard"));
    connection.write(Buffer.from("unheard too"));
    await expect.poll(() => heard).toEqual({ text: "hello bye", closes: 1 });
  });

  test("a reset that a write has met ends a paused connection too", async () => {
    const { connection, heard, say, reset } = await dial(options);
    connection.pause();
    say("bye");
    reset();
    connection.write(Buffer.from("unheard"));
    await expect.poll(() => heard.closes, { timeout: 10_000 }).toBe(1);
  });

  test("and what stands behind a short pause is not lost to it", async () => {
    const { connection, heard, say, reset } = await dial(options);
    connection.pause();
    for (let piece = 0; piece < 4; piece++) {
      say("x".repeat(25_000));
      await turns(5);
    }
    reset();
    connection.write(Buffer.from("unheard"));
    await turns(5);
    connection.resume();
    await expect.poll(() => [heard.text.length, heard.closes]).toEqual([100_006, 1]);
  });

  test.each(["end", "destroy"] as const)("%s behind such a write is told once", async (call) => {
    const { connection, heard, reset } = await dial(options);
    reset();
    connection.write(Buffer.from("unheard"));
    connection[call]();
    await expect.poll(() => heard.closes).toBe(1);
  });

  test("what a paused one has read before a reset is handed on before its close", async () => {
    const { connection, heard, say, reset } = await dial(options);
    connection.pause();
    say("bye");
    // One turn has it read, and the next sees that through.
    await turns(2);
    reset();
    await expect.poll(() => heard).toEqual({ text: "hello bye", closes: 1 });
  });
});

test.each([
  ["TCP", {}],
  ["TCP where others send a PROXY header", { proxy: { ...proxied.proxy!, trusts: () => false } }],
  ["TLS", secure],
  ["WebSocket", framed],
])("%s: who is reset before its accept does not pass for a local peer", async (_name, options) => {
  const { made, port } = await listen(options);
  // This process accepts nothing meanwhile.
  const peer = `const socket = net.connect(${port}, "${host}", () => socket.resetAndDestroy())`;
  execFileSync(process.execPath, ["--eval", peer]);
  await expect.poll(() => made.length).toBe(1);
  expect(made[0]?.remote).toMatch(/^(0\.0\.0\.0:0|127\.0\.0\.1:\d+)$/);
});

test("TLS: what came with the end of the handshake is read, though a reset is behind it", async () => {
  const { heard, port } = await listen(secure);
  const below = net.connect({ host, port, noDelay: true });
  await once(below, "connect");
  // In one write: with nothing unsent, the reset overtakes nothing.
  let held: Buffer[] | undefined;
  const between = new Duplex({
    read: () => undefined,
    write: (bytes, _encoding, done) => {
      if (held === undefined) below.write(bytes);
      else held.push(bytes);
      done();
    },
  });
  below.on("data", (bytes) => {
    held = held ?? [];
    between.push(bytes);
  });
  const socket = tls.connect({ socket: between, host, ca: authority, minVersion: "TLSv1.3" });
  onTestFinished(() => void socket.destroy());
  await once(socket, "secureConnect");
  await new Promise((resolve) => socket.write("bye", resolve));
  below.write(Buffer.concat(held ?? []));
  below.resetAndDestroy();
  await expect.poll(() => heard).toEqual({ text: "bye", closes: 1 });
});
