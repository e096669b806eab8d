// Mutual TLS between hosts: the network port on node:tls. Both sides show a certificate of the
// cluster's authority; whom it must name is judged by the transport, which knows the members.
//
// Keeps: no byte passes before both certificates are verified; an error of a socket reaches its
// owner through `onClose` only, once; handshakes that fail are told to `refused`.

import { constants } from "node:crypto";
import type net from "node:net";
import tls from "node:tls";
import {
  type ConnectionHandlers,
  endsOf,
  formatAddress,
  type ListenAddress,
  type Listener,
  type ListenOptions,
  type Network,
  networkErrors,
  takenBy,
  toError,
  writeInPieces,
} from "../../base/index.ts";
import type { NamedConnection } from "./stream-transport.ts";

/** PEM texts. */
export type PeerCertificates = {
  readonly certificate: string;
  readonly key: string;
  /** The authority whose certificates are taken, and no other. */
  readonly authority: string;
};

type Open = (connection: NamedConnection) => ConnectionHandlers;

export interface TlsNetwork extends Network {
  /** For handshakes from now on; connections live on. @throws what TLS refuses; the old ones stay. */
  renew(certificates: PeerCertificates): void;
}

export function createTlsNetwork(certificates: PeerCertificates): TlsNetwork {
  let pair = pairOf(certificates);
  const servers = new Set<tls.Server>();
  return {
    listen: async (address, accept, options = {}) => {
      const server = createServer(pair, accept, options);
      servers.add(server);
      server.once("close", () => servers.delete(server));
      return listen(server, address, options).catch((error: unknown) => {
        servers.delete(server);
        throw error;
      });
    },
    connect: (address, open) => connect(pair, address, open),
    renew: (renewed) => {
      tls.createSecureContext(pairOf(renewed));
      pair = pairOf(renewed);
      for (const server of servers) server.setSecureContext(pair);
    },
  };
}

function pairOf({ certificate, key, authority }: PeerCertificates): Pair {
  // No member resumes a session: ticket after ticket would outlast the certificate.
  const secureOptions = constants.SSL_OP_NO_TICKET;
  return { cert: certificate, key, ca: authority, minVersion: "TLSv1.3", secureOptions };
}

type Pair = Pick<tls.SecureContextOptions, "cert" | "key" | "ca" | "minVersion" | "secureOptions">;

const handshakeTimeoutMs = 5_000;
/** Each takes a descriptor. At the brim the oldest fails: whoever came last may be a member. */
const handshakesMax = 256;
/** Of one address, which may stand for all members. Each may compute for some 3 ms, all in one turn. */
const handshakesPerAddressMax = 32;

function createServer(pair: Pair, accept: Open, { refused }: ListenOptions): tls.Server {
  const rules = {
    requestCert: true,
    rejectUnauthorized: true,
    handshakeTimeout: handshakeTimeoutMs,
  };
  const server = tls.createServer({ ...pair, ...rules, noDelay: true }, (socket) => {
    attach(socket, accept);
  });
  boundHandshakes(server);
  server.on("tlsClientError", (error, socket) => {
    refused?.(socket.remoteAddress ?? "", error.message);
    socket.destroy();
  });
  return server;
}

function listen(
  server: tls.Server,
  address: ListenAddress,
  { refused }: ListenOptions,
): Promise<Listener> {
  return new Promise((resolve, reject) => {
    const details = { address: formatAddress(address) };
    server.once("error", (error: NodeJS.ErrnoException) => {
      const isTaken = error.code === "EADDRINUSE";
      const make = isTaken ? networkErrors.addressInUse : networkErrors.addressInvalid;
      reject(make({ ...details, errno: error.code }, error));
    });
    server.listen({ ...address }, () => {
      server.removeAllListeners("error");
      server.on("error", (error) => refused?.("", error.message));
      const bound = server.address();
      const isPath = bound === null || typeof bound === "string";
      resolve({
        address: isPath ? { path: bound ?? "" } : { host: bound.address, port: bound.port },
        close: async () => {
          server.close();
        },
      });
    });
  });
}

function boundHandshakes(server: tls.Server): void {
  const waiting = new Map<string, net.Socket>();
  const failOldest = ([oldest]: Iterable<[string, net.Socket]>): void => {
    if (oldest !== undefined && waiting.delete(oldest[0])) oldest[1].destroy();
  };
  server.on("secureConnection", (socket) => waiting.delete(endsOf(socket)));
  server.on("connection", (socket: net.Socket) => {
    const ends = endsOf(socket);
    waiting.set(ends, socket);
    socket.once("close", () => waiting.get(ends) === socket && waiting.delete(ends));
    const own = [...waiting].filter(([, other]) => other.remoteAddress === socket.remoteAddress);
    if (own.length > handshakesPerAddressMax) failOldest(own);
    if (waiting.size > handshakesMax) failOldest(waiting);
  });
}

function connect(pair: Pair, address: ListenAddress, open: Open): Promise<NamedConnection> {
  return new Promise((resolve, reject) => {
    // Hosts have many names; the transport compares the member's.
    const rules = { checkServerIdentity: () => undefined, rejectUnauthorized: true };
    const socket = tls.connect({ ...pair, ...address, ...rules });
    socket.setTimeout(handshakeTimeoutMs, () =>
      socket.destroy(new Error("handshake took too long")),
    );
    const fail = (cause: Error): void => {
      const errno = "code" in cause ? cause.code : cause.message;
      const details = { address: formatAddress(address), errno };
      const make = errno === "ECONNREFUSED" ? networkErrors.refused : networkErrors.failed;
      reject(make(details, cause));
    };
    socket.once("error", fail);
    socket.once("close", () => fail(new Error("closed in the handshake")));
    socket.once("secureConnect", () => {
      socket.setTimeout(0);
      socket.setNoDelay(true);
      socket.removeListener("error", fail);
      resolve(attach(socket, open));
    });
  });
}

function attach(socket: tls.TLSSocket, open: Open): NamedConnection {
  let isClosing = false;
  let error: Error | undefined;
  const remote = socket.remoteAddress
    ? formatAddress({ host: socket.remoteAddress, port: socket.remotePort ?? 0 })
    : "unix";
  // Under TLS every write is unsent for a moment, and node's own "drain" comes only behind a full
  // buffer: a queue of small frames would never be seen to move.
  const flushed = (): void => {
    if (socket.writableLength === 0 && !socket.destroyed) handlers.onDrain();
  };
  const connection: NamedConnection = {
    remote,
    peerNames: certificateNames(socket.getPeerCertificate()),
    get unsentBytes() {
      return socket.writableLength;
    },
    get takenBytes() {
      return takenBy(socket);
    },
    write: (bytes) => {
      if (!isClosing && socket.writable && bytes.length > 0) socket.write(bytes, flushed);
    },
    pause: () => {
      socket.pause();
    },
    resume: () => {
      socket.resume();
    },
    end: () => {
      isClosing = true;
      socket.end();
    },
    destroy: () => {
      isClosing = true;
      socket.destroy();
    },
  };
  writeInPieces(socket);
  const handlers = open(connection);
  socket.on("data", (bytes: Buffer) => {
    if (!socket.destroyed) handlers.onData(bytes);
  });
  socket.on("error", (cause) => {
    error = networkErrors.failed({ address: remote, errno: toError(cause).message }, cause);
  });
  socket.on("close", () => {
    isClosing = true;
    handlers.onClose(error);
  });
  return connection;
}

/** Whom it may stand for: its common name and DNS names, letter by letter, without wildcards. */
export function certificateNames({ subject, subjectaltname }: tls.PeerCertificate): string[] {
  const names = (subjectaltname ?? "").split(", ").filter((item) => item.startsWith("DNS:"));
  const common: unknown = subject?.CN;
  const found = names.map((item) => item.slice("DNS:".length));
  return [...new Set(typeof common === "string" ? [common, ...found] : found)];
}
