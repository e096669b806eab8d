// What the parser of HTTP is given in a turn, of connections that send without end and of others.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import { type AddressInfo, connect, type Socket } from "node:net";
import { Readable } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { PacedReads, shareMs, turnMsMax } from "../../../src/admin/paced-reads.ts";
import { openAdmin } from "../../../src/admin/server.ts";
import { SeededRandom, SimDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { adminSettings, adminWorld, paperNode } from "../../support/admin-world.ts";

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
  const reads = new PacedReads({ ...systemClock, elapsedMs }, () => counts.waits++);
  server.on("connection", (socket) => reads.add(socket));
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

/** Sockets of paper. Time passes only by their slices, and by the handlers behind those. */
function paperPort() {
  const counts = { nowMs: 0, waits: 0 };
  const reads = new PacedReads(
    { ...systemClock, elapsedMs: () => counts.nowMs },
    () => counts.waits++,
  );
  const open = (parseMs: number, handlerMs = 0) => {
    const socket = new Readable({ read: () => undefined });
    const peer = {
      socket,
      slices: 0,
      send: (slices: number) => socket.push("\n".repeat(64 * slices)),
    };
    socket
      .on("end", () => undefined)
      .on("data", () => {
        peer.slices++;
        counts.nowMs += parseMs;
        queueMicrotask(() => {
          counts.nowMs += handlerMs;
        });
      });
    reads.add(socket as Socket);
    onTestFinished(() => void socket.destroy());
    return peer;
  };
  const flood = (count: number) => {
    const peers = Array.from({ length: count }, () => open(1));
    for (const peer of peers) peer.send(1000);
    return peers;
  };
  /** What each took. */
  const turns = async (count: number, before?: () => void): Promise<number[]> => {
    const spentMs: number[] = [];
    while (spentMs.length < count) {
      const beganMs = counts.nowMs;
      before?.();
      await nextTurn();
      spentMs.push(counts.nowMs - beganMs);
    }
    return spentMs;
  };
  return { reads, counts, open, flood, turns };
}

test("floods have one share of a turn between them, and each its part", async () => {
  const { flood, turns } = paperPort();
  const floods = flood(200);
  const spentMs = await turns(200);
  expect(Math.max(...spentMs)).toBe(turnMsMax);
  expect(spentMs.at(-1)).toBe(turnMsMax);
  const slices = floods.map((peer) => peer.slices);
  expect(Math.min(...slices)).toBeGreaterThanOrEqual(2 * shareMs);
});

test("what handlers take behind the parser counts for the turn", async () => {
  const { open, flood, turns } = paperPort();
  flood(8);
  await turns(2);
  const peers = Array.from({ length: 100 }, () => open(0, 4));
  for (const peer of peers) peer.send(1);
  expect(Math.max(...(await turns(100)))).toBeLessThan(turnMsMax + 4);
  expect(peers.map((peer) => peer.slices)).toEqual(peers.map(() => 1));
});

test.each([1, 100])("who takes little comes before floods of %i turns", async (floodTurns) => {
  const { open, flood, turns } = paperPort();
  flood(200);
  await turns(floodTurns);
  const honest = open(0.125);
  await turns(1);
  honest.send(1);
  // The first sixteen have found a short line; a round takes fifty turns.
  await turns(floodTurns === 1 ? 6 : 2);
  expect(honest.slices).toBe(1);
});

test("the reads of a body do not each wait for a round of dear requests", async () => {
  const { open, turns } = paperPort();
  const scrapers = Array.from({ length: 100 }, () => open(0, 4));
  const ask = () => scrapers.map(({ socket, send }) => socket.readableLength === 0 && send(1));
  const honest = open(0.125);
  await turns(100, ask);
  await turns(30, () => ask() && honest.socket.readableLength === 0 && honest.send(1));
  expect(honest.slices).toBeGreaterThanOrEqual(10);
});

test("a pause of the process costs who was being read no more than a flood's wait", async () => {
  const { open, flood, turns } = paperPort();
  flood(20);
  await turns(10);
  const unlucky = open(1000);
  unlucky.send(2);
  await turns(30);
  expect(unlucky.slices).toBe(2);
});

test("newcomers without end do not keep a flood waiting for ever", async () => {
  const { counts, open, flood, turns } = paperPort();
  const floods = flood(20);
  await turns(10);
  const before = floods.map((peer) => peer.slices);
  await turns(200, () => {
    open(turnMsMax).send(1);
    counts.nowMs += turnMsMax;
  });
  expect(floods.filter((peer, at) => peer.slices === before[at]).length).toBe(0);
});

test("turns that take a connection are left short, but not all of them", async () => {
  const { reads, counts, flood, turns } = paperPort();
  flood(20);
  await turns(2);
  const spentMs = await turns(2 * (turnMsMax + 1), () => {
    reads.noteArrival();
    counts.nowMs++;
  });
  expect(spentMs.filter((ms) => ms > 1)).toHaveLength(2);
});

test("without a flood nobody waits, however long it stays", async () => {
  const { counts, open, turns } = paperPort();
  const peers = [open(1), open(1), open(1)];
  await turns(1);
  await turns(50, () => peers.map((peer) => peer.send(1)));
  expect([counts.waits, counts.nowMs]).toEqual([0, 150]);
});

test("behind the last in line nobody waits, though the turns are long", async () => {
  const { counts, open, turns } = paperPort();
  const peer = open(1);
  await turns(1);
  peer.send(3);
  await turns(10, () => {
    counts.nowMs += 2 * turnMsMax;
    if (peer.slices >= 3) peer.send(1);
  });
  expect(counts.waits).toBe(1);
});

test("sockets that close leave the line", async () => {
  const { reads, flood, turns } = paperPort();
  const floods = flood(200);
  await turns(2);
  expect(reads.waitingCount).toBe(200);
  for (const { socket } of floods) socket.destroy();
  await turns(1);
  expect(reads.waitingCount).toBe(0);
});

test("scrapes that come together share one text, and a later one has its own", async () => {
  const { ask, node } = await adminWorld();
  const read = vi.spyOn(node.host, "metrics");
  await Promise.all([ask("/metrics"), ask("/metrics"), ask("/metrics")]);
  expect(read).toHaveBeenCalledTimes(1);
  await ask("/metrics");
  expect(read).toHaveBeenCalledTimes(2);
});

test("in a short line a connection that stays is not passed by new ones", async () => {
  const { counts, open, turns } = paperPort();
  const kept = open(shareMs);
  await turns(40, () => {
    if (kept.socket.readableLength === 0) kept.send(1);
    for (let n = 0; n < 3; n++) open(shareMs).send(1);
    counts.nowMs += 2 * turnMsMax;
  });
  expect(kept.slices).toBeGreaterThanOrEqual(10);
});
