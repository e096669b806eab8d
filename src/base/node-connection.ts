// Connections on sockets of Node: TCP, Unix and TLS ones, whose bytes are MQTT's as they come; and
// staged ones, whose bytes begin after a handshake.
//
// Invariant: an error of a socket reaches its owner through `onClose` only, once.

import type net from "node:net";
import { toError } from "./errors.ts";
import {
  type ByteConnection,
  type ConnectionHandlers,
  formatAddress,
  networkErrors,
  type PeerCertificate,
} from "./network.ts";
import { closeSocketInTurn, depart } from "./node-departures.ts";

export type Accept = (connection: ByteConnection) => ConnectionHandlers;

/**
 * For so long a paused connection that was reset keeps what it has not handed on: longer than a line of
 * readers takes but under overload, and short for its will.
 */
export const resetPauseMsMax = 3000;
const pauseLookMs = 20;

export class NodeConnection implements ByteConnection {
  readonly remote: string;
  readonly certificate: PeerCertificate | undefined;
  readonly #socket: net.Socket;
  #handlers: ConnectionHandlers | undefined;
  #isClosing = false;
  #awaitsDrain = false;
  #error: Error | undefined;

  constructor(socket: net.Socket, remote: string, certificate?: PeerCertificate) {
    this.#socket = socket;
    this.remote = remote;
    this.certificate = certificate;
  }

  /** Starts to report. Called in the turn in which the socket was made: no event is missed. */
  serve(handlers: ConnectionHandlers): void {
    this.#handlers = handlers;
    const socket = this.#socket;
    readBeforeReset(socket);
    closeSocketInTurn(socket);
    socket.on("data", (bytes: Buffer) => {
      if (!socket.destroyed) handlers.onData(bytes);
    });
    socket.on("error", (error) => {
      this.#error = networkErrors.failed({ address: this.remote, errno: errnoOf(error) }, error);
    });
    socket.on("close", () => {
      const wasCut = !this.#isClosing;
      this.#isClosing = true;
      if (wasCut) handOnBuffered(socket, handlers);
      depart(() => handlers.onClose(this.#error));
    });
  }

  get unsentBytes(): number {
    return this.#socket.writableLength;
  }

  get takenBytes(): number {
    return takenBy(this.#socket);
  }

  get writesInPlace(): boolean {
    return isPlain(this.#socket);
  }

  write(bytes: Uint8Array): void {
    if (this.#isClosing || !this.#socket.writable || bytes.length === 0) return;
    this.#socket.write(bytes, this.#flushed);
    this.#awaitsDrain ||= this.#socket.writableLength > 0;
  }

  pause(): void {
    this.#socket.pause();
  }

  resume(): void {
    this.#socket.resume();
  }

  end(): void {
    this.#isClosing = true;
    this.#socket.end();
  }

  destroy(): void {
    this.#isClosing = true;
    this.#socket.destroy();
  }

  // Node's own "drain" comes only after more than 16 KiB; this one function serves all writes, so
  // that node can report the finished ones together.
  readonly #flushed = (): void => {
    if (!this.#awaitsDrain || this.#socket.writableLength > 0 || this.#socket.destroyed) return;
    this.#awaitsDrain = false;
    this.#handlers?.onDrain();
  };
}

/** A paused socket reads on, and may meet a reset by itself. */
function handOnBuffered(socket: net.Socket, handlers: ConnectionHandlers): void {
  for (let bytes = socket.read(); bytes !== null; bytes = socket.read()) handlers.onData(bytes);
}

/** A connection that can be given its handlers: what a handshake ends in. */
export type Served = ByteConnection & { serve(handlers: ConnectionHandlers): void };

/** A connection from the moment of its accept: until `become` it can only be given up. */
export class StagedConnection implements ByteConnection {
  readonly remote: string;
  onAdmitted: (() => void) | undefined;
  readonly #socket: net.Socket;
  #handlers: ConnectionHandlers | undefined;
  #inner: Served | undefined;
  #isPaused = false;
  #isAdmitted = false;
  #error: Error | undefined;

  constructor(socket: net.Socket, remote: string) {
    this.#socket = socket;
    this.remote = remote;
  }

  serve(handlers: ConnectionHandlers): void {
    this.#handlers = handlers;
    const socket = this.#socket;
    socket.on("error", (error) => {
      this.#error ??= networkErrors.failed({ address: this.remote, errno: errnoOf(error) }, error);
    });
    socket.once("close", () => {
      if (this.#inner === undefined) handlers.onClose(this.#error);
    });
  }

  /** The handshake is done. */
  become(inner: Served): void {
    if (this.#handlers === undefined || this.#socket.destroyed) {
      inner.destroy();
      return;
    }
    this.#inner = inner;
    inner.serve(this.#handlers);
    if (this.#isPaused) inner.pause();
    if (this.#isAdmitted) inner.admitted?.();
  }

  /** The handshake failed. */
  fail(reason: string): void {
    this.#error ??= networkErrors.refusedPeer({ address: this.remote, reason });
    this.#socket.destroy();
  }

  get certificate(): PeerCertificate | undefined {
    return this.#inner?.certificate;
  }

  get unsentBytes(): number {
    return this.#inner?.unsentBytes ?? 0;
  }

  get takenBytes(): number {
    return this.#inner?.takenBytes ?? 0;
  }

  get writesInPlace(): boolean {
    return this.#inner?.writesInPlace ?? false;
  }

  admitted(): void {
    this.#isAdmitted = true;
    this.onAdmitted?.();
    this.#inner?.admitted?.();
  }

  write(bytes: Uint8Array): void {
    this.#inner?.write(bytes);
  }

  pause(): void {
    this.#isPaused = true;
    this.#inner?.pause();
  }

  resume(): void {
    this.#isPaused = false;
    this.#inner?.resume();
  }

  end(): void {
    if (this.#inner === undefined) this.#socket.destroy();
    else this.#inner.end();
  }

  destroy(): void {
    this.#inner?.destroy();
    this.#socket.destroy();
  }
}

/**
 * A write may hear of a reset before all that the peer has sent is read, its DISCONNECT among it,
 * and a stream destroys itself when a write fails. So such a write fails only behind a turn of the
 * loop in which nothing was read, or a long pause. A peer on a Unix socket may have ended its reading
 * alone, and go on sending: it is served until it rests.
 */
export function readBeforeReset(socket: net.Socket): void {
  const { _write: write, _writev: writev } = socket;
  const writeOne: typeof write = (chunk, encoding, done) =>
    write.call(socket, chunk, encoding, behindReads(socket, done));
  const writeMany: typeof writev = (chunks, done) =>
    writev?.call(socket, chunks, behindReads(socket, done));
  socket._write = writeOne;
  if (writev) socket._writev = writeMany;
}

/** What Node has below a socket; below that of TLS it has another. */
type CountingHandle = { bytesWritten?: number; writeQueueSize?: number; _parent?: CountingHandle };

/** A socket tells only of whole writes, its handle of each byte. 0 where it has none, or is closed. */
export function takenBy(socket: object): number {
  const own = (socket as { _handle?: CountingHandle | null })._handle;
  const handle = own?._parent ?? own;
  return (handle?.bytesWritten ?? 0) - (handle?.writeQueueSize ?? 0);
}

/** Not by its class: TLS is loaded only where a listener has it. */
export function isPlain(socket: object): boolean {
  return !("encrypted" in socket);
}

type Written = (error?: Error | null) => void;

function behindReads(socket: net.Socket, done: Written): Written {
  return (error) => {
    if (!error || !isReset(errnoOf(error))) return done(error);
    let [bytesBefore, pausedMs, wasCalm] = [socket.bytesRead, 0, false];
    const look = (): void => {
      if (socket.bytesRead > bytesBefore)
        [bytesBefore, pausedMs, wasCalm] = [socket.bytesRead, 0, false];
      const holds = socket.isPaused() || socket.readableLength > 0;
      if (holds && !socket.destroyed && pausedMs < resetPauseMsMax) {
        [pausedMs, wasCalm] = [pausedMs + pauseLookMs, false];
        setTimeout(look, pauseLookMs);
      } else if (wasCalm) {
        done(error);
      } else {
        // The reads of this turn may be over.
        wasCalm = true;
        setImmediate(look);
      }
    };
    setImmediate(look);
  };
}

/** Of a write: the peer has gone. */
export function isReset(errno: string): boolean {
  return errno === "EPIPE" || errno === "ECONNRESET";
}

/**
 * A peer on TCP that has reset its connection before it was accepted. What it has sent is still read,
 * but the system no longer tells its address: for limits all of them have one.
 */
export const unknownRemote = "0.0.0.0:0";

export function remoteOf(socket: net.Socket): string {
  const { remoteAddress: host, remotePort: port } = socket;
  if (host !== undefined && port !== undefined) return formatAddress({ host, port });
  return socket.localPort === undefined ? "unix" : unknownRemote;
}

export function errnoOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : toError(error).message;
}

/** The same for a secure socket and the one below it, which Node does not name. */
export function endsOf(socket: net.Socket): string {
  return `${socket.remoteAddress}|${socket.remotePort}|${socket.localAddress}|${socket.localPort}`;
}
