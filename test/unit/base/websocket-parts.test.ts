// What a peer that has logged in may make the port hold of a message that is not complete.

import { once } from "node:events";
import type { Socket } from "node:net";
import { expect, onTestFinished, test, vi } from "vitest";
import WebSocket from "ws";
import { type ByteConnection, nodeNetwork } from "../../../src/base/index.ts";

const webSocket = {
  ...{ path: "/mqtt", origins: [], isOpen: false },
  ...{ messageBytesMax: 1_000_000, strangerBytesMax: 10_000 },
};

/** Its listener says goodbye when `wantedBytes` have come. `closed` is the code of the end. */
async function admittedPeer(wantedBytes: number) {
  let receivedBytes = 0;
  const parts: number[] = [];
  const served: ByteConnection[] = [];
  const listener = await nodeNetwork.listen(
    { host: "127.0.0.1", port: 0 },
    (connection) => {
      connection.admitted?.();
      served.push(connection);
      return {
        onData: (bytes) => {
          receivedBytes += bytes.length;
          if (receivedBytes >= wantedBytes) connection.end();
        },
        onPart: (keptBytes) => void parts.push(keptBytes),
        onDrain: () => undefined,
        onClose: () => void served.pop(),
      };
    },
    { webSocket },
  );
  const { port } = listener.address as { port: number };
  const socket = new WebSocket(`ws://127.0.0.1:${port}/mqtt`, ["mqtt"]);
  onTestFinished(async () => {
    socket.terminate();
    await listener.close();
  });
  await once(socket, "open");
  const closed = new Promise<number>((resolve) => socket.once("close", resolve));
  return { socket, parts, served, closed };
}

test("small parts of a message, each among many pongs, do not keep reads without end", async () => {
  const { socket, closed } = await admittedPeer(1);
  for (let part = 0; part < 100; part++) {
    socket.send(Buffer.from([part]), { fin: false });
    for (let pong = 0; pong < 400; pong++) socket.pong(Buffer.alloc(125));
  }
  socket.send(Buffer.from("end"));
  expect(await closed).toBe(1006);
});

test.each([200, 100_000])("a message in parts of %i is told before its end", async (sizeBytes) => {
  const { socket, parts } = await admittedPeer(1);
  for (let sent = 0; sent < 200_000; sent += sizeBytes) {
    socket.send(Buffer.alloc(sizeBytes), { fin: false });
    socket.ping();
    await once(socket, "pong");
  }
  expect(parts.at(-1)).toBeGreaterThan(130_000);
});

test("pings of an idle peer are no part of a message", async () => {
  const { socket, parts } = await admittedPeer(1);
  for (let ping = 0; ping < 600; ping++) {
    socket.ping(Buffer.alloc(125));
    await once(socket, "pong");
  }
  expect(parts).toEqual([]);
});

test("the largest message may come in very small parts, again and again", async () => {
  const { socket, closed } = await admittedPeer(3_000_000);
  for (let part = 1; part <= 30_000; part++) {
    socket.send(Buffer.alloc(100), { fin: part % 10_000 === 0 });
  }
  expect(await closed).toBe(1000);
});

test("a message far beyond the largest is told 1009, and not cut while it is sent", async () => {
  const { socket, closed } = await admittedPeer(1);
  const error = await new Promise((sent) => socket.send(Buffer.alloc(30_000_000), sent));
  expect([error, await closed]).toEqual([null, 1009]);
});

test("fragments count as the objects that they are", async () => {
  const { socket, parts } = await admittedPeer(1);
  for (let part = 0; part < 1000; part++) socket.send(Buffer.alloc(1), { fin: false });
  socket.ping();
  await once(socket, "pong");
  expect(parts.at(-1)).toBeGreaterThan(400_000);
});

test("a connection that was ended collects no large message", async () => {
  const { socket, closed } = await admittedPeer(1);
  socket.pause();
  socket.send(Buffer.alloc(1));
  socket.send(Buffer.alloc(900_000), { fin: false });
  const send = () => new Promise((sent) => socket.pong(undefined, true, sent));
  // Well within the wait for its goodbye.
  await expect.poll(send, { timeout: 4000 }).toBeInstanceOf(Error);
  socket.resume();
  await closed;
});

test("nor does it keep one that it had, while its peer is silent", async () => {
  const { socket, served } = await admittedPeer(1);
  socket.send(Buffer.alloc(900_000), { fin: false });
  socket.ping();
  await once(socket, "pong");
  socket.pause();
  served[0]!.end();
  await expect.poll(() => served.length, { timeout: 4000 }).toBe(0);
});

test("who talks on behind the goodbye hears it, and is not parsed any more", async () => {
  const { socket, served, closed } = await admittedPeer(1);
  const stream = (socket as WebSocket & Record<"_socket", Socket>)._socket;
  // It never says its own.
  vi.spyOn(socket, "close").mockImplementation(() => undefined);
  served[0]!.end();
  socket.send(Buffer.alloc(1));
  await expect.poll(() => stream.readableEnded, { timeout: 4000 }).toBe(true);
  expect(await closed).toBe(1000);
});

const nothing = Buffer.alloc(0);

test.each<[string, number, (socket: WebSocket, n: number) => void]>([
  ["empty messages", 1006, (socket) => socket.send(nothing)],
  ["empty fragments", 1006, (socket, n) => socket.send(nothing, { fin: n % 1000 === 0 })],
  ["tiny fragments", 1008, (socket, n) => socket.send(Buffer.alloc(1), { fin: n % 5000 === 0 })],
  ["pongs", 1006, (socket) => socket.pong()],
  ["messages of a byte or none", 1000, (socket, n) => socket.send(Buffer.alloc(n % 2))],
])("a flood of %s ends with %i", async (_, code, send) => {
  const { socket, closed } = await admittedPeer(100_000);
  for (let n = 1; n <= 50_000; n++) send(socket, n);
  socket.send(Buffer.alloc(100_000));
  expect(await closed).toBe(code);
});
