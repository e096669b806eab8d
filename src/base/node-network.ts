// The real network: TCP and Unix sockets on node:net, Nagle's algorithm off, with what may stand
// between them and MQTT: PROXY header, TLS, WebSocket. The last two are loaded with the first listener
// that has them: ws alone takes a program longer than all else of this room.
//
// Invariant: a listener's errors after it listens are counted, since nothing useful can be done
// about one failed accept.

import fs from "node:fs";
import net from "node:net";
import { parentDir } from "./disk.ts";
import {
  type ByteConnection,
  connectTimeoutMs,
  formatAddress,
  type ListenAddress,
  type Listener,
  type ListenOptions,
  type Network,
  networkErrors,
  type PeerCertificate,
  type TlsMaterial,
} from "./network.ts";
import {
  type Accept,
  errnoOf,
  NodeConnection,
  remoteOf,
  StagedConnection,
} from "./node-connection.ts";
import { acceptHandles } from "./node-handles.ts";
import { ProxyDoor } from "./node-proxy.ts";
import type { TlsDoor } from "./node-tls.ts";
import { acceptPaceMs, noteAccept } from "./node-turn.ts";
import type { WebSocketDoor } from "./node-websocket.ts";

/**
 * Connections that the system holds until a turn of the event loop takes them; Node's own 511 is less
 * than what comes back at once behind a restart. Those beyond try again after a second, then after
 * two. The system may bound it further (`net.core.somaxconn`).
 */
const waitingAcceptsMax = 4096;

export const nodeNetwork: Network = { listen, connect };

async function listen(
  address: ListenAddress,
  accept: Accept,
  options: ListenOptions = {},
): Promise<Listener> {
  const door = await openDoor(accept, options);
  try {
    return await listenOnce(address, door);
  } catch (error) {
    const isStale =
      "path" in address && errnoOf(error) === "EADDRINUSE" && (await isDeserted(address));
    if (!isStale) throw listenError(address, error);
    fs.unlinkSync(address.path);
  }
  try {
    return await listenOnce(address, door);
  } catch (error) {
    throw listenError(address, error);
  }
}

/**
 * Silence after which the system asks whether a peer is still there. MQTT's own keep alive may be
 * off, or eighteen hours; a peer that lost its power would hold its descriptor for as long.
 */
const probeAfterMs = 60_000;

function listenOnce(address: ListenAddress, door: Door): Promise<Listener> {
  return new Promise((resolve, reject) => {
    const options = { noDelay: true, keepAlive: true, keepAliveInitialDelay: probeAfterMs };
    const server = net.createServer(options, (socket) => {
      if (!door.isBehind) noteAccept(door.paceMs);
      door.open(socket);
    });
    server.once("error", reject);
    server.once("listening", () => {
      server.off("error", reject);
      if (door.isPlain) acceptHandles(server, probeAfterMs, door.accept);
      resolve(new NodeListener(server, door));
    });
    if ("path" in address) listenAtPath(server, address.path);
    else server.listen({ ...address, backlog: waitingAcceptsMax });
  });
}

/** The group may connect; who is in it is the operator's choice. */
const socketMode = 0o660;

/** The mode is set between bind and listen: a connection that was made before it would stay. */
function listenAtPath(server: net.Server, path: string): void {
  if (net.BoundSocket !== undefined && "isPipe" in net.BoundSocket.prototype) {
    const bound = new net.BoundSocket({ path } as net.BoundSocketOptions);
    try {
      fs.chmodSync(path, socketMode);
      server.listen(bound, waitingAcceptsMax);
    } finally {
      // Nothing, once the server has taken it.
      bound[Symbol.dispose]();
    }
    return;
  }
  // The first releases of Node.js 26 do both in one call.
  server.listen({ path, backlog: waitingAcceptsMax, exclusive: true });
  try {
    if (server.listening) fs.chmodSync(path, socketMode);
  } catch (error) {
    server.close();
    throw error;
  }
}

type Inner = { readonly tls: TlsDoor | undefined; readonly webSocket: WebSocketDoor | undefined };

/** @throws NETWORK_TLS_INVALID. */
async function openDoor(accept: Accept, options: ListenOptions): Promise<Door> {
  const { tls, webSocket } = options;
  return new Door(accept, options, {
    tls: tls && new (await import("./node-tls.ts")).TlsDoor(tls),
    webSocket: webSocket && new (await import("./node-websocket.ts")).WebSocketDoor(webSocket),
  });
}

/** The way of a socket from its accept to its connection. */
class Door {
  readonly accept: Accept;
  readonly refused: (remote: string, reason: string) => void;
  readonly #proxy: ProxyDoor | undefined;
  readonly #tls: TlsDoor | undefined;
  readonly #webSocket: WebSocketDoor | undefined;

  constructor(accept: Accept, { proxy, refused = () => undefined }: ListenOptions, inner: Inner) {
    this.accept = accept;
    this.refused = refused;
    this.#proxy =
      proxy && new ProxyDoor(proxy, (socket, reason) => refused(remoteOf(socket), reason));
    this.#tls = inner.tls;
    this.#webSocket = inner.webSocket;
  }

  setTls(material: TlsMaterial): void {
    this.#tls?.setMaterial(material);
  }

  close(): void {
    this.#proxy?.close();
  }

  /** Nothing stands between the socket and MQTT. */
  get isPlain(): boolean {
    return this.#proxy === undefined && this.#tls === undefined && this.#webSocket === undefined;
  }

  /** More accepts would only wait here, where their time runs, and not in the system's queue. */
  get isBehind(): boolean {
    return this.#tls?.isBehind === true || this.#webSocket?.isBehind === true;
  }

  get paceMs(): number {
    if (this.#tls !== undefined) return acceptPaceMs.tls;
    return this.#webSocket === undefined ? acceptPaceMs.plain : acceptPaceMs.webSocket;
  }

  open(socket: net.Socket): void {
    if (this.#proxy === undefined) {
      this.#enter(socket, remoteOf(socket), undefined);
      return;
    }
    const own = remoteOf(socket);
    this.#proxy.read(socket, (header) => {
      const { source, commonName } = header ?? {};
      const remote = source === undefined ? own : formatAddress(source);
      this.#enter(
        socket,
        remote,
        commonName === undefined ? undefined : behindBalancer(commonName),
      );
      // TLS takes what was put back by itself; a stream that flows already would drop it.
      if (header !== undefined && this.#tls === undefined) socket.resume();
    });
  }

  #enter(socket: net.Socket, remote: string, told: PeerCertificate | undefined): void {
    if (this.#tls === undefined && this.#webSocket === undefined) {
      const connection = new NodeConnection(socket, remote, told);
      connection.serve(this.accept(connection));
      return;
    }
    const staged = new StagedConnection(socket, remote);
    staged.serve(this.accept(staged));
    if (socket.destroyed) return;
    if (this.#tls === undefined) {
      this.#enterWebSocket(socket, staged, told);
      return;
    }
    const admit = () => this.#tls?.admit(socket);
    staged.onAdmitted = admit;
    this.#tls.handle(socket, {
      done: (secure, certificate = told) => {
        if (this.#webSocket === undefined) {
          staged.become(new NodeConnection(secure, remote, certificate));
        } else {
          this.#enterWebSocket(secure, staged, certificate);
        }
      },
      failed: (reason) => this.#fail(staged, `TLS: ${reason}`),
    });
  }

  #enterWebSocket(
    socket: net.Socket,
    staged: StagedConnection,
    certificate: PeerCertificate | undefined,
  ): void {
    const { remote } = staged;
    const upgrade = {
      done: (connection: Parameters<StagedConnection["become"]>[0]) => staged.become(connection),
      failed: (reason: string) => this.refused(remote, `WebSocket: ${reason}`),
    };
    this.#webSocket?.handle(socket, { upgrade, remote, certificate });
  }

  #fail(staged: StagedConnection, reason: string): void {
    this.refused(staged.remote, reason);
    staged.fail(reason);
  }
}

function behindBalancer(commonName: string): PeerCertificate {
  return { commonName, alternativeNames: [], fingerprint: undefined };
}

class NodeListener implements Listener {
  readonly address: ListenAddress;
  readonly #server: net.Server;
  readonly #door: Door;

  constructor(server: net.Server, door: Door) {
    this.#server = server;
    this.#door = door;
    const bound = server.address();
    if (bound === null || typeof bound === "string") this.address = { path: bound ?? "" };
    else this.address = { host: bound.address, port: bound.port };
    server.on("error", (error) => door.refused("", error.message));
  }

  setTls(material: TlsMaterial): void {
    this.#door.setTls(material);
  }

  // Node's callback waits for the connections to end; the descriptor is closed in the call itself.
  async close(): Promise<void> {
    this.#server.close();
    this.#door.close();
  }
}

function connect(address: ListenAddress, open: Accept): Promise<ByteConnection> {
  return new Promise((resolve, reject) => {
    const socket = net.connect({ ...address, noDelay: true });
    const fail = (error: Error): void => reject(connectError(address, error));
    socket.once("error", fail);
    socket.setTimeout(connectTimeoutMs, () => {
      socket.destroy(Object.assign(new Error("connect timed out"), { code: "ETIMEDOUT" }));
    });
    socket.once("connect", () => {
      socket.setTimeout(0).off("error", fail);
      resolve(attach(socket, open));
    });
  });
}

function attach(socket: net.Socket, open: Accept): ByteConnection {
  const connection = new NodeConnection(socket, remoteOf(socket));
  connection.serve(open(connection));
  return connection;
}

/** Whether it is a socket nobody answers at. A plain file refuses connections too: it is kept. */
async function isDeserted(address: { readonly path: string }): Promise<boolean> {
  if (!(await fs.promises.lstat(address.path)).isSocket()) return false;
  return new Promise((resolve) => {
    const socket = net.connect({ path: address.path });
    socket.once("connect", () => {
      socket.destroy();
      resolve(false);
    });
    socket.once("error", (error) => resolve(errnoOf(error) === "ECONNREFUSED"));
  });
}

function listenError(address: ListenAddress, cause: unknown): Error {
  const details = { address: formatAddress(address), errno: errnoOf(cause) };
  switch (details.errno) {
    case "EADDRINUSE":
      return networkErrors.addressInUse(details, cause);
    case "EADDRNOTAVAIL":
    case "EINVAL":
    case "ENOTFOUND":
    case "EAFNOSUPPORT":
    case "ENOENT":
      return networkErrors.addressInvalid(details, cause);
    case "EACCES":
    case "EPERM":
      // libuv says EACCES for a socket in a folder that does not exist.
      return "path" in address && !fs.existsSync(parentDir(address.path))
        ? networkErrors.addressInvalid(details, cause)
        : networkErrors.denied(details, cause);
    default:
      return networkErrors.failed(details, cause);
  }
}

function connectError(address: ListenAddress, cause: unknown): Error {
  const details = { address: formatAddress(address), errno: errnoOf(cause) };
  switch (details.errno) {
    case "ECONNREFUSED":
    case "ENOENT":
      return networkErrors.refused(details, cause);
    case "EACCES":
    case "EPERM":
      return networkErrors.denied(details, cause);
    default:
      return networkErrors.failed(details, cause);
  }
}
