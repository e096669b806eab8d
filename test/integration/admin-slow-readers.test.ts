// Clients that ask and do not read, over a socket.

import { once } from "node:events";
import { Server } from "node:http";
import { connect, Socket } from "node:net";
import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import { openAdmin } from "../../src/admin/server.ts";
import { SeededRandom, SimDisk, silentLogger, systemClock } from "../../src/base/index.ts";
import { adminSettings, paperNode } from "../support/admin-world.ts";

afterEach(() => void vi.restoreAllMocks());

/** A key has one place. */
async function open() {
  const [clock, random] = [systemClock, new SeededRandom(1)];
  const disk = new SimDisk({ clock, random });
  const components = { disk, clock, random, logger: silentLogger, version: "1", helpOf: String };
  const settings = { ...adminSettings, requestsMax: 2 };
  const listen = vi.spyOn(Server.prototype, "listen");
  const server = await openAdmin(settings, "data", paperNode().host, components);
  onTestFinished(() => server.close());
  const authorization = `Bearer ${await server.createFirstKey()}`;
  const head = `host: 127.0.0.1\r\nauthorization: ${authorization}\r\n`;
  const ask = (path: string, times = 1) => {
    const socket = connect(server.port, "127.0.0.1").on("error", () => undefined);
    onTestFinished(() => void socket.destroy());
    socket.write(`GET /api/v1/${path} HTTP/1.1\r\n${head}\r\n`.repeat(times));
    return socket;
  };
  const statusOf = async (socket: Socket) => {
    await once(socket, "readable");
    return Number(String(socket.read(12)).slice(9));
  };
  const file = { read: async (chunk: Buffer) => chunk.length, close: vi.fn() };
  vi.spyOn(server.tasks, "exported").mockReturnValue({ path: "export", bytes: 2 ** 30 });
  vi.spyOn(disk, "open").mockResolvedValue(file as never);
  /** Those that were counted, as "reason count". */
  const cuts = async () => {
    const url = `http://127.0.0.1:${server.port}/metrics`;
    const text = await (await fetch(url, { headers: { authorization } })).text();
    const lines = text.matchAll(/admin_connections_cut_total\{reason="(\w+)"\} ([1-9]\d*)/g);
    return [...lines].map(([, reason, count]) => `${reason} ${count}`);
  };
  const http = listen.mock.contexts[0] as Server;
  return { tasks: server.tasks, port: server.port, http, file, ask, statusOf, cuts };
}

test("of many requests sent at once on one connection few are worked on, and it is closed", async () => {
  const { ask, cuts } = await open();
  const texts = vi.spyOn(JSON, "stringify");
  const warn = vi.spyOn(silentLogger, "warn");
  const socket = ask("openapi.json", 300);
  await new Promise((resolve) => socket.once("data", resolve).once("close", resolve));
  expect(texts.mock.calls.filter(([value]) => value?.openapi).length).toBeLessThan(10);
  await expect.poll(() => socket.destroyed).toBe(true);
  expect(warn.mock.calls.map(([event]) => event)).toEqual(["admin.connection_cut"]);
  expect(await cuts()).toEqual(["unanswered_max 1"]);
});

test("an answer keeps the place of its request until it is read or given up; a stream does not", async () => {
  const { tasks, ask, statusOf } = await open();
  vi.spyOn(tasks, "get").mockReturnValue({ id: "x".repeat(2 ** 24) } as never);
  expect(await statusOf(ask("tasks/1/export"))).toBe(200);
  expect(await statusOf(ask("events"))).toBe(200);
  for (const end of ["resume", "destroy"] as const) {
    const stalled = ask("tasks/1");
    expect(await statusOf(stalled)).toBe(200);
    expect(await statusOf(ask("tasks"))).toBe(429);
    stalled[end]();
    await expect.poll(() => statusOf(ask("tasks")), { timeout: 4000 }).toBe(200);
  }
});

test("who reads nothing for long is let go, but not who waits as long for an answer", async () => {
  const { tasks, file, ask, statusOf, cuts } = await open();
  const { setTimeout } = Socket.prototype;
  vi.spyOn(Socket.prototype, "setTimeout").mockImplementation(function (this: Socket, ms) {
    return setTimeout.call(this, ms / 200);
  });
  expect(await statusOf(ask("tasks/1/export"))).toBe(200);
  const letGo = vi.waitFor(() => expect(file.close).toHaveBeenCalled(), 4000);
  vi.spyOn(tasks, "get").mockReturnValue(letGo.then(() => ({})) as never);
  expect(await statusOf(ask("tasks/1"))).toBe(200);
  expect(await cuts()).toEqual(["not_reading 1"]);
});

test("connections beyond those of an address, and beyond all, are counted", async () => {
  const { port, http, cuts } = await open();
  const dial = () => connect({ port, host: "127.0.0.1", localAddress: "127.0.0.2" });
  for (let n = 0; n < 256; n++) await once(dial(), "connect");
  await once(dial(), "close");
  http.maxConnections = 256;
  await once(dial(), "close");
  http.maxConnections = 512;
  expect(await cuts()).toEqual(["connections_max 1", "address_max 1"]);
});

test("a head that is too large or too slow is answered and counted", async () => {
  const { port, http, ask, statusOf, cuts } = await open();
  expect(await statusOf(ask("x".repeat(200 * 1024)))).toBe(431);
  Object.assign(http, { headersTimeout: 1_000, connectionsCheckingInterval: 50 }).emit("listening");
  const slow = connect(port, "127.0.0.1");
  slow.write("GET /");
  expect(await statusOf(slow)).toBe(408);
  expect(await cuts()).toEqual(["request_timeout 1", "head_too_large 1"]);
});
