import { once } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import { setImmediate as nextTurn } from "node:timers/promises";
import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import { type ByteConnection, systemClock } from "../../../src/base/index.ts";
import { departuresMsMax, departuresPerTurnMax } from "../../../src/base/node-departures.ts";
import { acceptHandles } from "../../../src/base/node-handles.ts";

let server: net.Server;
const made: Array<{ destroy(): void }> = [];

afterEach(() => {
  server.close();
  for (const one of made.splice(0)) one.destroy();
  vi.unstubAllEnvs();
});

class Heard {
  text = "";
  drains = 0;
  readonly memories = new Set<ArrayBufferLike>();
  readonly closes: Array<Error | undefined> = [];

  onData(bytes: Buffer): void {
    this.text += bytes.toString();
    this.memories.add(bytes.buffer);
  }

  onDrain(): void {
    this.drains++;
  }

  onClose(error: Error | undefined): void {
    this.closes.push(error);
  }
}

async function listening(): Promise<boolean> {
  server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  return acceptHandles(server, 60_000, (connection) => {
    const heard = new Heard();
    server.emit("handle", connection, heard);
    return heard;
  });
}

function connect(): net.Socket {
  const { port } = server.address() as net.AddressInfo;
  const client = net.connect({ port, host: "127.0.0.1", allowHalfOpen: true });
  made.push(client);
  return client;
}

async function dial() {
  const client = connect();
  const [connection, heard] = (await once(server, "handle")) as [ByteConnection, Heard];
  made.push(connection);
  return { client, connection, heard };
}

/** More than the buffers of the system take. */
const much = Buffer.alloc(24 * 1024 * 1024, "x");

async function allOf(client: net.Socket): Promise<Buffer> {
  return Buffer.concat(await client.toArray());
}

test("connections of a server are read into one buffer", async () => {
  expect(await listening()).toBe(true);
  const [one, two] = [await dial(), await dial()];
  one.client.write("one");
  two.client.write("two");
  await expect.poll(() => one.heard.text + two.heard.text).toBe("onetwo");
  expect(new Set([...one.heard.memories, ...two.heard.memories]).size).toBe(1);
});

test("what came during a pause outlasts the reads of others, and comes before the rest", async () => {
  await listening();
  const [paused, other] = [await dial(), await dial()];
  paused.connection.pause();
  paused.client.write("held");
  other.client.write("one");
  await expect.poll(() => other.heard.text).toBe("one");
  paused.client.end(" and more");
  other.client.write("two");
  await expect.poll(() => other.heard.text).toBe("onetwo");
  expect([paused.heard.text, paused.heard.closes]).toEqual(["", []]);
  paused.connection.resume();
  await expect.poll(() => paused.heard.closes).toEqual([undefined]);
  expect(paused.heard.text).toBe("held and more");
});

test("a peer that leaves during a pause is noticed", async () => {
  await listening();
  const { client, connection, heard } = await dial();
  connection.pause();
  client.end();
  await expect.poll(() => heard.closes).toEqual([undefined]);
});

test("what the system does not take at once waits in order, and its end is told once", async () => {
  await listening();
  const [slow, other] = [await dial(), await dial()];
  slow.connection.write(much);
  slow.connection.write(Buffer.from("last"));
  other.connection.write(Buffer.from("other"));
  expect([slow.connection.unsentBytes, other.connection.unsentBytes]).toEqual([much.length + 4, 0]);
  slow.connection.end();
  const all = await allOf(slow.client);
  expect([all.length, all.toString("latin1", much.length)]).toEqual([much.length + 4, "last"]);
  expect([slow.connection.unsentBytes, slow.heard.drains, other.heard.drains]).toEqual([0, 1, 0]);
});

test("a peer that has ended its side gets what was queued for it", async () => {
  await listening();
  const { client, connection, heard } = await dial();
  connection.write(much);
  client.end();
  expect((await allOf(client)).length).toBe(much.length);
  await expect.poll(() => heard.closes).toEqual([undefined]);
});

test("a reset under a write that waits is told once, as an error", async () => {
  await listening();
  const { client, connection, heard } = await dial();
  connection.write(much);
  await once(client, "readable");
  client.resetAndDestroy();
  await expect.poll(() => heard.closes).toMatchObject([{ code: "NETWORK_FAILED" }]);
  connection.write(much);
  connection.end();
  expect([heard.closes.length, heard.drains]).toEqual([1, 0]);
});

/** The write is the first to hear of the reset. */
async function writeBehindReset(prepare: (connection: ByteConnection) => unknown) {
  await listening();
  const { client, connection, heard } = await dial();
  await new Promise((resolve) => client.write("hello ", resolve));
  await expect.poll(() => heard.text).toBe("hello ");
  prepare(connection);
  client.write("bye");
  client.resetAndDestroy();
  connection.write(Buffer.from("unheard"));
  await expect
    .poll(() => heard.closes, { timeout: 10_000 })
    .toMatchObject([{ code: "NETWORK_FAILED" }]);
  return heard.text;
}

test("what came before a reset is read, though a write has met the reset", async () => {
  expect(await writeBehindReset(() => undefined)).toBe("hello bye");
});

test("a reset that a write has met ends a paused connection too", async () => {
  expect(await writeBehindReset((connection) => connection.pause())).toBe("hello ");
});

test("what stands behind a short pause is not lost to it", async () => {
  const pauseShortly = async (connection: ByteConnection) => {
    connection.pause();
    for (let turn = 0; turn < 5; turn++) await nextTurn();
    connection.resume();
  };
  expect(await writeBehindReset(pauseShortly)).toBe("hello bye");
});

test("a write that meets a reset ends a connection that is not read any more", async () => {
  await listening();
  const { client, connection, heard } = await dial();
  connection.pause();
  await new Promise((resolve) => client.write("held", resolve));
  await nextTurn();
  await nextTurn();
  client.resetAndDestroy();
  connection.write(Buffer.from("unheard"));
  await expect
    .poll(() => heard.closes, { timeout: 10_000 })
    .toMatchObject([{ code: "NETWORK_FAILED" }]);
});

test("connections that come in a crowd are served together, 32 at a time", async () => {
  await listening();
  const crowds: number[] = [];
  let count = 0;
  server.on("handle", (connection: ByteConnection) => {
    made.push(connection);
    if (count++ > 0) return;
    queueMicrotask(() => {
      crowds.push(count);
      count = 0;
    });
  });
  // However busy this machine is.
  const now = vi.spyOn(performance, "now").mockReturnValue(0);
  for (let left = 40; left > 0; left--) connect();
  await vi.waitUntil(() => made.length === 80, 10_000);
  now.mockRestore();
  expect(crowds).toEqual([32, 8]);
});

test("the system probes a connection that is silent", async () => {
  await listening();
  const { connection } = await dial();
  const port = Number(connection.remote.split(":")[1]).toString(16).toUpperCase().padStart(4, "0");
  const rows = readFileSync("/proc/net/tcp", "utf8").split("\n");
  // An earlier connection of that port may linger.
  const established = "01";
  const own = rows
    .map((row) => row.trim().split(/\s+/))
    .find((row) => row[3] === established && row[2]?.endsWith(port));
  const [timer, leftCs] = (own?.[5] ?? "").split(":").map((hex) => Number.parseInt(hex, 16));
  expect(timer, "the timer of probes").toBe(2);
  expect(leftCs).toBeLessThanOrEqual(6000);
});

test("where handles are not to be had a server goes on with its own sockets", async () => {
  vi.stubEnv("NODE_PENDING_DEPRECATION", "1");
  expect(await listening()).toBe(false);
  connect().write("x");
  const [socket] = (await once(server, "connection")) as [net.Socket];
  made.push(socket);
  expect(String(await once(socket, "data"))).toBe("x");
});

test("a crowd that is cut off leaves over several turns, each once and behind its last bytes", async () => {
  await listening();
  const crowd: Array<Awaited<ReturnType<typeof dial>>> = [];
  while (crowd.length < 8 * departuresPerTurnMax) crowd.push(await dial());
  for (const { client } of crowd) {
    client.write("last");
    client.destroy();
  }
  for (let before = 0; before < crowd.length;) {
    await new Promise(setImmediate);
    const count = crowd.filter(({ heard }) => heard.closes.length > 0).length;
    // Those of a turn, and the first of the line behind them.
    expect(count - before).toBeLessThanOrEqual(2 * departuresPerTurnMax);
    before = count;
  }
  for (const { heard } of crowd) expect([heard.text, heard.closes]).toEqual(["last", [undefined]]);
});

test("a turn tells of fewer ends where their handlers take long", async () => {
  await listening();
  const crowd: Array<Awaited<ReturnType<typeof dial>>> = [];
  while (crowd.length < departuresPerTurnMax) crowd.push(await dial());
  const endCount = () => crowd.filter(({ heard }) => heard.closes.length > 0).length;
  const clock = vi.spyOn(systemClock, "elapsedMs");
  clock.mockImplementation(() => endCount() * departuresMsMax);
  onTestFinished(() => clock.mockRestore());
  for (const { client } of crowd) client.destroy();
  for (let before = 0; before < crowd.length; before = endCount()) {
    await nextTurn();
    expect(endCount() - before).toBeLessThanOrEqual(2);
  }
});
