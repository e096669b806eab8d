// Node keeps the buffer into which it has encrypted a write, and only the size of the process shows it.

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import tls from "node:tls";
import { beforeAll, expect, onTestFinished, test } from "vitest";
import { type ByteConnection, nodeNetwork } from "../../../src/base/index.ts";
import { pieceBytesMax } from "../../../src/base/node-tls-pieces.ts";
import { server } from "../../support/certificates.ts";

const host = "127.0.0.1";
const material = { ...server, ca: undefined };
const secure = { material, versionMin: "TLSv1.2", clientCertificate: "none" } as const;

/** Its peer compares what comes with `wanted`, and keeps nothing. */
async function openPair(wanted: Buffer) {
  const opened = Promise.withResolvers<ByteConnection>();
  const drained = Promise.withResolvers<void>();
  const closed = Promise.withResolvers<void>();
  const accept = (connection: ByteConnection) => ({
    onData: () => opened.resolve(connection),
    onDrain: drained.resolve,
    onClose: () => closed.resolve(),
  });
  const listener = await nodeNetwork.listen({ host, port: 0 }, accept, { tls: secure });
  const { port } = listener.address as { port: number };
  const isWhole = Promise.withResolvers<boolean>();
  let readBytes = 0;
  const callback = (count: number, bytes: Uint8Array): boolean => {
    const end = Math.min(readBytes + count, wanted.length);
    if (wanted.compare(bytes, 0, count, readBytes, end) !== 0) isWhole.resolve(false);
    readBytes = end;
    if (readBytes === wanted.length) isWhole.resolve(true);
    return true;
  };
  const onread = { buffer: Buffer.alloc(64 * 1024), callback };
  const options = { host, port, rejectUnauthorized: false, onread };
  const peer = tls.connect(options);
  await once(peer, "secureConnect");
  peer.on("error", () => undefined).write("x");
  const connection = await opened.promise;
  onTestFinished(() => {
    peer.destroy();
    connection.destroy();
    return listener.close();
  });
  const ends = { drained: drained.promise, closed: closed.promise, isWhole: isWhole.promise };
  return { connection, peer, ...ends };
}

const plentyBytes = 128e6;
/** Not collected between the tests: that would make up for what is kept. */
let plenty: Buffer;
beforeAll(() => {
  plenty = Buffer.alloc(plentyBytes, randomBytes(1009));
  return () => {
    plenty = Buffer.alloc(0);
  };
});

test.each([
  ["one write", plentyBytes],
  ["many that waited together", 50_000],
])("an idle connection does not keep the memory of %s", async (_name, writeBytes) => {
  const { connection, drained, isWhole } = await openPair(plenty);
  const bytesBefore = process.memoryUsage.rss();
  for (let at = 0; at < plenty.length; at += writeBytes) {
    connection.write(plenty.subarray(at, at + writeBytes));
  }
  await drained;
  expect(await isWhole).toBe(true);
  expect(process.memoryUsage.rss() - bytesBefore).toBeLessThan(plenty.length / 2);
});

test("writes around the size of a piece come whole and in order, before the end", async () => {
  const near = [pieceBytesMax - 1, pieceBytesMax, pieceBytesMax + 1];
  const sizes = [pieceBytesMax + 1, ...near, 1, 2 * pieceBytesMax - 1, 1, 3 * pieceBytesMax, 7];
  const writes = sizes.map((size) => randomBytes(size));
  const { connection, isWhole } = await openPair(Buffer.concat(writes));
  for (const bytes of writes) connection.write(bytes);
  connection.end();
  expect(await isWhole).toBe(true);
});

test("pieces do not wait a turn each", async () => {
  const pieceCount = 12;
  const bytes = randomBytes(pieceCount * pieceBytesMax);
  const { connection } = await openPair(bytes);
  connection.write(bytes);
  let turns = 0;
  for (; connection.unsentBytes > 0; turns++) await new Promise(setImmediate);
  expect(turns).toBeLessThan(pieceCount);
});

test.each(["connection", "peer"] as const)("the %s may end between two pieces", async (who) => {
  const pair = await openPair(plenty);
  pair.connection.write(plenty);
  await new Promise(setImmediate);
  pair[who].destroy();
  await pair.closed;
});
