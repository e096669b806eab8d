import { once } from "node:events";
import net from "node:net";
import { afterEach, expect, test } from "vitest";
import { type SocketReads, shareReadBuffer } from "../../../src/base/node-reads.ts";

let server: net.Server;
const sockets: net.Socket[] = [];

afterEach(() => {
  server.close();
  for (const socket of sockets.splice(0)) socket.destroy();
});

async function listening(): Promise<void> {
  server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
}

function share(): void {
  shareReadBuffer(server, (socket, reads) => server.emit("shared", socket, reads));
}

async function dial(event = "shared") {
  const client = net.connect((server.address() as net.AddressInfo).port, "127.0.0.1");
  const [socket, reads] = (await once(server, event)) as [net.Socket, SocketReads | undefined];
  sockets.push(client, socket);
  const texts: string[] = [];
  const memories = new Set<ArrayBufferLike>();
  reads?.start((bytes) => {
    texts.push(bytes.toString());
    memories.add(bytes.buffer);
  });
  return { client, socket, reads, memories, text: () => texts.join("") };
}

test("sockets of a server are read into one buffer", async () => {
  await listening();
  share();
  const [one, two] = [await dial(), await dial()];
  one.client.write("one");
  two.client.write("two");
  await expect.poll(() => one.text() + two.text()).toBe("onetwo");
  expect(new Set([...one.memories, ...two.memories]).size).toBe(1);
});

test("what came during a pause outlasts the reads of others, and comes before the rest", async () => {
  await listening();
  share();
  const [paused, other] = [await dial(), await dial()];
  paused.reads?.pause();
  paused.client.write("held");
  await expect.poll(() => paused.socket.bytesRead).toBe(4);
  paused.client.end(" and more");
  other.client.write("other");
  await expect.poll(other.text).toBe("other");
  expect([paused.text(), paused.socket.bytesRead]).toEqual(["", 4]);
  paused.reads?.resume();
  await once(paused.socket, "close");
  expect(paused.text()).toBe("held and more");
});

test("a peer that leaves during a pause is noticed", async () => {
  await listening();
  share();
  const { client, socket, reads } = await dial();
  reads?.pause();
  client.end();
  expect(await once(socket, "close")).toEqual([false]);
});

test("a server without a handle to take over goes on with its own sockets", async () => {
  server = net.createServer();
  share();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { client, socket } = await dial("connection");
  client.write("x");
  expect(String(await once(socket, "data"))).toBe("x");
});
