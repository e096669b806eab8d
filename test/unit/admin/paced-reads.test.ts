// What the parser of HTTP is given in a turn, of connections that send without end and of others.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { expect, onTestFinished, test } from "vitest";
import { paceReads } from "../../../src/admin/paced-reads.ts";
import { openAdmin } from "../../../src/admin/server.ts";
import { SeededRandom, SimDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { adminSettings, paperNode } from "../../support/admin-world.ts";

const head = (line: string, more = "") => `${line} HTTP/1.1\r\nHost: localhost\r\n${more}\r\n`;
const patience = { timeout: 10_000 };

function dial(port: number) {
  const socket = connect(port, "127.0.0.1").on("error", () => undefined);
  onTestFinished(() => void socket.destroy());
  let text = "";
  socket.on("data", (bytes) => {
    text += bytes;
  });
  return { socket, answers: () => text.match(/HTTP\/1.1 \d+/g) ?? [] };
}

/** Each look at its clock takes `stepMs`. */
async function serve(stepMs: number, listener: RequestListener) {
  let nowMs = 0;
  const elapsedMs = (): number => {
    nowMs += stepMs;
    return nowMs;
  };
  const counts = { waits: 0 };
  const server = createServer(listener).listen(0, "127.0.0.1");
  server.on("connection", (socket) => {
    paceReads(socket, { ...systemClock, elapsedMs }, () => counts.waits++);
  });
  onTestFinished(() => void server.close());
  await once(server, "listening");
  return { counts, ...dial((server.address() as AddressInfo).port) };
}

test("of a flood of requests a slice is parsed, and five in a row are answered", async () => {
  const [clock, random] = [systemClock, new SeededRandom(1)];
  const disk = new SimDisk({ clock, random });
  const components = { disk, clock, random, logger: silentLogger, version: "1", helpOf: String };
  const settings = { ...adminSettings, port: 0 };
  const server = await openAdmin(settings, "data", paperNode().host, components);
  let parsed = 0;
  const count = () => parsed++;
  subscribe("http.server.request.start", count);
  onTestFinished(() => {
    unsubscribe("http.server.request.start", count);
    return server.close();
  });
  const { socket, answers } = dial(server.port);
  socket.write(head("GET /readyz").repeat(5));
  await expect.poll(answers, patience).toHaveLength(5);
  socket.write(head("GET /readyz").repeat(2000));
  await expect.poll(() => socket.destroyed, patience).toBe(true);
  // Later versions of Node stop at the cut by themselves.
  expect(parsed).toBeLessThanOrEqual(5 + 21);
});

test("a body in tiny chunks is parsed for a share of each turn, and comes whole", async () => {
  const bytesInTurns = new Map<number, number>();
  let body = "";
  const { socket, answers, counts } = await serve(1, (request, response) => {
    request.on("end", () => response.end());
    request.on("data", (bytes: Buffer) => {
      body += bytes;
      bytesInTurns.set(counts.waits, (bytesInTurns.get(counts.waits) ?? 0) + bytes.length);
    });
  });
  const digits = "0123456789".repeat(500);
  const chunks = digits.replace(/./g, "1\r\n$&\r\n");
  socket.write(`${head("POST /", "Transfer-Encoding: chunked\r\n")}${chunks}0\r\n\r\n`);
  await expect.poll(answers, patience).toHaveLength(1);
  expect(body).toBe(digits);
  // Two slices of 32, and what of the first turn was told late.
  expect(Math.max(...bytesInTurns.values())).toBeLessThanOrEqual(2 * 64);
});

test("a body without lines is not cut into slices", async () => {
  let pieces = 0;
  const { socket, answers } = await serve(0, (request, response) => {
    request.on("data", () => pieces++).on("end", () => response.end());
  });
  socket.write(head("POST /", "Content-Length: 1000000\r\n") + "x".repeat(1_000_000));
  await expect.poll(answers, patience).toHaveLength(1);
  expect(pieces).toBeLessThan(100);
});

test("a request that had to wait is answered, though its sender has ended behind it", async () => {
  const { socket, answers } = await serve(2, async (request, response) => {
    await request.toArray();
    response.end();
  });
  socket.end(head("POST /", "Content-Length: 1000\r\n") + "\n".repeat(1000));
  await once(socket, "close");
  expect(answers()).toEqual(["HTTP/1.1 200"]);
});

test.each([0, 1])("requests wait while Node has paused for answers (%i ms)", async (stepMs) => {
  const { socket, answers } = await serve(stepMs, (_, response) => response.end("x".repeat(4000)));
  socket.write(head("GET /").repeat(300));
  await expect.poll(answers, patience).toHaveLength(300);
});
