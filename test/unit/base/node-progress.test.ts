// That a slow line is told from a stalled one rests on more of Node than it documents.

import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { expect, onTestFinished, test, vi } from "vitest";
import { WebSocket } from "ws";
import { type ByteConnection, type ListenOptions, nodeNetwork } from "../../../src/base/index.ts";
import { server } from "../../support/certificates.ts";

const host = "127.0.0.1";
const trusting = { rejectUnauthorized: false };
const material = { ...server, ca: undefined };
const secure = { material, versionMin: "TLSv1.2", clientCertificate: "none" } as const;
const webSocket = {
  path: "/",
  origins: [],
  isOpen: true,
  messageBytesMax: 1000,
  strangerBytesMax: 1000,
};

/** Resolves with the socket that the client reads from. */
async function dial({ tls: isSecure, webSocket }: ListenOptions, port: number) {
  if (webSocket !== undefined) {
    const client = new WebSocket(`${isSecure ? "wss" : "ws"}://${host}:${port}/`, "mqtt", trusting);
    const [response] = await once(client, "upgrade");
    return response.socket as net.Socket;
  }
  return isSecure ? tls.connect(port, host, trusting) : net.connect(port, host);
}

test.each<[string, ListenOptions]>([
  ["TCP", {}],
  ["TLS", { tls: secure }],
  ["WebSocket", { webSocket }],
  ["WebSocket over TLS", { tls: secure, webSocket }],
])(
  "what the network takes of a write shows before that is finished, and TLS alone copies it: %s",
  async (_name, options) => {
    let accepted: ByteConnection | undefined;
    const accept = (connection: ByteConnection) => {
      accepted = connection;
      const onData = () => connection.write(Buffer.alloc(40e6));
      return { onData, onDrain: () => undefined, onClose: () => undefined };
    };
    const listener = await nodeNetwork.listen({ host, port: 0 }, accept, options);
    const socket = await dial(options, (listener.address as { port: number }).port);
    onTestFinished(() => {
      socket.destroy();
      accepted?.destroy();
      return listener.close();
    });
    let readBytes = 0;
    let wantedBytes = 1;
    socket.on("data", (bytes) => {
      readBytes += bytes.length;
      if (readBytes >= wantedBytes) socket.pause();
    });
    // Also a WebSocket's frame of one byte.
    socket.write(Buffer.from([0x82, 0x81, 0, 0, 0, 0, 0]));
    const patiently = { timeout: 30_000 };
    await vi.waitFor(() => expect(readBytes).toBeGreaterThan(0), patiently);
    wantedBytes = accepted!.takenBytes! + 1e6;
    socket.resume();
    await vi.waitFor(() => expect(accepted!.takenBytes).toBeGreaterThan(wantedBytes), patiently);
    expect(accepted!.unsentBytes).toBeGreaterThanOrEqual(40e6);
    expect(accepted!.takenBytes).toBeLessThan(40e6);
    expect(accepted!.writesInPlace).toBe(options.tls === undefined);
  },
);
