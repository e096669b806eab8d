// Pongs wait in the stream in which the owner's bytes do, and count as unsent.

import { once } from "node:events";
import { expect, onTestFinished, test } from "vitest";
import WebSocket from "ws";
import { type ByteConnection, type ListenOptions, nodeNetwork } from "../../../src/base/index.ts";
import { authority, server } from "../../support/certificates.ts";

const webSocket = {
  ...{ path: "/mqtt", origins: [], isOpen: false },
  ...{ messageBytesMax: 1_000_000, strangerBytesMax: 10_000 },
};
const secure: ListenOptions = {
  tls: { material: { ...server, ca: undefined }, versionMin: "TLSv1.2", clientCertificate: "none" },
};
const schemes = [
  ["ws", {}],
  ["wss", secure],
] as const;

/** `unsentAtData`: what an owner sees who would write its answer. */
async function dial(scheme: string, options: ListenOptions) {
  const heard = { drains: 0, unsentAtData: [] as number[] };
  const made: ByteConnection[] = [];
  const accept = (connection: ByteConnection) => {
    made.push(connection);
    return {
      onData: () => void heard.unsentAtData.push(connection.unsentBytes),
      onDrain: () => void heard.drains++,
      onClose: () => undefined,
    };
  };
  const address = { host: "127.0.0.1", port: 0 };
  const listener = await nodeNetwork.listen(address, accept, { ...options, webSocket });
  const { port } = listener.address as { port: number };
  const peer = new WebSocket(`${scheme}://127.0.0.1:${port}/mqtt`, "mqtt", { ca: authority });
  onTestFinished(async () => {
    peer.terminate();
    await listener.close();
  });
  await once(peer, "open");
  return { connection: made[0]!, heard, peer };
}

test.each(schemes)("%s: a drain is told though a pong is the last to leave", async (...how) => {
  const { connection, heard, peer } = await dial(...how);
  peer.pause();
  connection.write(Buffer.alloc(32 * 1024 * 1024));
  peer.ping("asked");
  peer.send(Buffer.from("behind the ping"));
  await expect.poll(() => heard.unsentAtData.length).toBe(1);
  expect(heard.drains).toBe(0);
  peer.resume();
  expect(String(await once(peer, "pong"))).toBe("asked");
  await expect.poll(() => [connection.unsentBytes, heard.drains]).toEqual([0, 1]);
});

test.each(schemes)("%s: a drain follows where nothing but a pong was unsent", async (...how) => {
  const { connection, heard, peer } = await dial(...how);
  peer.ping();
  peer.send(Buffer.from("behind the ping"));
  await once(peer, "pong");
  await expect.poll(() => [connection.unsentBytes, heard.unsentAtData.length]).toEqual([0, 1]);
  expect(heard.drains).toBeGreaterThanOrEqual(Math.sign(heard.unsentAtData[0]!));
});
