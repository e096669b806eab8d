// Plain connections on the handles that Node's sockets are made of, without those sockets: two streams
// and an emitter cost more to make than all else of a connection, and a buffer for each read
// (docs/decisions/057-connections.md). All connections of a listener are read into one buffer.
//
// All of this file stands on what Node does not document. Where the runtime does not look as
// expected a server is left alone: its sockets come by events, to node-connection.ts.

import type net from "node:net";
import { performance } from "node:perf_hooks";
import { getSystemErrorName } from "node:util";
import {
  type ByteConnection,
  type ConnectionHandlers,
  formatAddress,
  networkErrors,
} from "./network.ts";
import { type Accept, isReset, resetPauseMsMax, unknownRemote } from "./node-connection.ts";
import { closeInTurn, depart } from "./node-departures.ts";
import { acceptPaceMs, noteAccept } from "./node-turn.ts";

/** Numbers that calls return and `oncomplete` is told are 0, or a negative errno. */
type Request = { oncomplete: (errno: number) => void; bytes?: Uint8Array };

/** Those of Unix sockets lack the last three. */
type Handle = {
  readonly bytesWritten: number;
  readonly writeQueueSize: number;
  onread: () => void;
  useUserBuffer(buffer: Buffer): void;
  readStart(): number;
  readStop(): number;
  writeBuffer(request: Request, bytes: Uint8Array): number;
  shutdown(request: Request): number;
  close(closed: () => void): void;
  getpeername?(into: { address?: string; port?: number }): number;
  setNoDelay?(isOn: boolean): number;
  setKeepAlive?(isOn: boolean, afterS: number): number;
};

type ServerHandle = Handle & { onconnection?: (errno: number, handle: Handle) => void };

/** Node's own module of streams. The last read and write leave their results in its state. */
type Streams = {
  readonly WriteWrap: new () => Request;
  readonly ShutdownWrap: new () => Request;
  readonly streamBaseState: Int32Array;
  readonly kReadBytesOrError: number;
  readonly kLastWriteWasAsync: number;
};

/** Of the connections of a listener. */
type Shared = {
  readonly streams: Streams;
  readonly readBuffer: Buffer;
  /** A write that the system takes whole leaves its request unused. */
  request: Request;
};

/** What libuv reads at once; more is no faster. */
const readBytes = 64 * 1024;
/** Served together; half of those that one address may have before their login. */
const crowdMax = 32;
const crowdWaitMsMax = 2;
const ignore = (): void => undefined;
const handleCalls = ["useUserBuffer", "readStart", "readStop", "writeBuffer", "shutdown"] as const;

/**
 * From now on connections of a listening server come to `accept` in place of its `connection` event,
 * with Nagle's algorithm off and probes after `probeAfterMs` of silence. False: the runtime has no such
 * handles, and nothing has changed.
 */
export function acceptHandles(server: net.Server, probeAfterMs: number, accept: Accept): boolean {
  const listening = (server as { _handle?: ServerHandle | null })._handle;
  const ownWay = listening?.onconnection;
  if (!listening || typeof ownWay !== "function") return false;
  const streams = findStreams();
  if (!streams || handleCalls.some((name) => typeof listening[name] !== "function")) return false;
  const readBuffer = Buffer.allocUnsafeSlow(readBytes);
  const shared = { streams, readBuffer, request: new streams.WriteWrap() };
  const setOptions = (handle: Handle): void => {
    handle.setNoDelay?.(true);
    handle.setKeepAlive?.(true, probeAfterMs / 1000);
  };
  // Five calls of the system less for each connection.
  const areInherited = process.platform === "linux";
  if (areInherited) setOptions(listening);
  const arrived = gathering((handle) => {
    if (!server.listening) return handle.close(ignore);
    if (!areInherited) setOptions(handle);
    const connection = new HandleConnection(handle, shared);
    connection.serve(accept(connection));
  });
  listening.onconnection = (errno, handle) => {
    if (errno !== 0) return ownWay.call(listening, errno, handle);
    noteAccept(acceptPaceMs.plain);
    arrived(handle);
  };
  return true;
}

/**
 * libuv accepts one connection in a poll. Served so, each of a crowd would have a flush of
 * the log to itself: they wait for each other as long as every poll brings one more.
 */
function gathering(serve: (handle: Handle) => void): (handle: Handle) => void {
  const handles: Handle[] = [];
  const look = (countBefore: number, untilMs: number): void => {
    const { length } = handles;
    const mayWait = length > countBefore && length < crowdMax && performance.now() < untilMs;
    if (mayWait) setImmediate(look, length, untilMs);
    else for (const handle of handles.splice(0)) serve(handle);
  };
  return (handle) => {
    if (handles.push(handle) === 1) setImmediate(look, 0, performance.now() + crowdWaitMsMax);
  };
}

function findStreams(): Streams | undefined {
  // Whoever asks for warnings of what may be deprecated one day shall get none from here.
  const flags = [...process.execArgv, process.env.NODE_OPTIONS].join(" ");
  if (flags.includes("--pending-deprecation") || process.env.NODE_PENDING_DEPRECATION) return;
  try {
    const found = (process as unknown as { binding(name: string): Streams }).binding("stream_wrap");
    const isAsExpected =
      [found.WriteWrap, found.ShutdownWrap].every((made) => typeof made === "function") &&
      [found.kReadBytesOrError, found.kLastWriteWasAsync].every(
        (index) => typeof found.streamBaseState[index] === "number",
      );
    return isAsExpected ? found : undefined;
  } catch {
    // Another runtime, or Node's model of permissions.
    return undefined;
  }
}

/**
 * Behaves as a socket does. A paused one is read once more, so that a peer that just leaves is noticed.
 * When the peer has ended, what is queued is still sent. When it has reset the connection, what it sent
 * before is still read, up to a long pause: a write may hear of the reset first.
 */
class HandleConnection implements ByteConnection {
  readonly remote: string;
  unsentBytes = 0;
  readonly #handle: Handle;
  readonly #shared: Shared;
  #handlers: ConnectionHandlers | undefined;
  #state: "open" | "ended" | "ended by peer" | "closed" = "open";
  #isPaused = false;
  /** Of a write that failed; 0 while none has. */
  #writeErrno = 0;
  /** Came during a pause; nothing more is read until it is handed on. */
  #held: Buffer | undefined;

  constructor(handle: Handle, shared: Shared) {
    this.#handle = handle;
    this.#shared = shared;
    this.remote = remoteOf(handle);
  }

  serve(handlers: ConnectionHandlers): void {
    this.#handlers = handlers;
    if (this.#state === "closed") return;
    // What it returned would be the next buffer. Named first, so that it is made young (decision 053).
    const onRead = (): void => void this.#read();
    this.#handle.onread = onRead;
    this.#handle.useUserBuffer(this.#shared.readBuffer);
    this.#closeOn(this.#handle.readStart());
  }

  get writesInPlace(): boolean {
    return true;
  }

  get takenBytes(): number {
    return this.#state === "closed" ? 0 : this.#handle.bytesWritten - this.#handle.writeQueueSize;
  }

  write(bytes: Uint8Array): void {
    if (this.#state !== "open" || this.#writeErrno !== 0 || bytes.length === 0) return;
    const { streams, request } = this.#shared;
    const errno = this.#handle.writeBuffer(request, bytes);
    if (errno === 0 && streams.streamBaseState[streams.kLastWriteWasAsync] === 0) return;
    this.#shared.request = new streams.WriteWrap();
    if (errno === 0) this.#awaitWritten(request, bytes);
    else this.#writeFailed(errno);
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    if (this.#held !== undefined) queueMicrotask(() => this.#handOn());
  }

  end(): void {
    if (this.#state !== "open") return;
    this.#state = "ended";
    const request = new this.#shared.streams.ShutdownWrap();
    // It fails where the peer has gone, which the next read or write tells.
    request.oncomplete = ignore;
    this.#handle.shutdown(request);
  }

  destroy(): void {
    this.#close(undefined);
  }

  #read(): void {
    const { streams, readBuffer } = this.#shared;
    const result = streams.streamBaseState[streams.kReadBytesOrError] as number;
    if (result === 0 || this.#state === "closed") return;
    if (result < 0) return this.#depart(result);
    const bytes = readBuffer.subarray(0, result);
    if (!this.#isPaused) return this.#handlers?.onData(bytes);
    this.#held = Buffer.from(bytes);
    this.#handle.readStop();
    if (this.#writeErrno !== 0) this.#limitPause();
  }

  /** Its owner may wait for room that will never come. */
  #limitPause(): void {
    const held = this.#held;
    const look = (): void => {
      if (this.#held === held) this.#closeOn(this.#writeErrno);
    };
    setTimeout(look, resetPauseMsMax).unref();
  }

  #handOn(): void {
    const held = this.#held;
    if (held === undefined || this.#isPaused) return;
    this.#held = undefined;
    this.#closeOn(this.#handle.readStart());
    if (this.#state !== "closed") this.#handlers?.onData(held);
  }

  /** Apart from `#read`: what a closure holds is allocated for every read. */
  #depart(errno: number): void {
    closeInTurn(() => this.#readsEnded(errno));
  }

  #readsEnded(errno: number): void {
    if (this.#state === "closed") return;
    if (this.#writeErrno !== 0) this.#closeOn(this.#writeErrno);
    else if (getSystemErrorName(errno) !== "EOF") this.#closeOn(errno);
    else if (this.unsentBytes === 0) this.#close(undefined);
    else this.#state = "ended by peer";
  }

  #awaitWritten(request: Request, bytes: Uint8Array): void {
    this.unsentBytes += bytes.length;
    // Nothing else keeps them from the garbage collector.
    request.bytes = bytes;
    const onWritten = (errno: number): void => {
      if (errno !== 0) return this.#writeFailed(errno);
      if (this.#state === "closed") return;
      this.unsentBytes -= bytes.length;
      if (this.unsentBytes > 0) return;
      if (this.#state === "ended by peer") this.#close(undefined);
      else this.#handlers?.onDrain();
    };
    request.oncomplete = onWritten;
  }

  #writeFailed(errno: number): void {
    this.#writeErrno ||= errno;
    const isReading = this.#state !== "ended by peer";
    // Else no end of its reads is sure to come.
    if (!isReset(getSystemErrorName(errno)) || !isReading) this.#closeOn(errno);
    else if (this.#held !== undefined) this.#limitPause();
  }

  #closeOn(errno: number): void {
    if (errno === 0 || this.#state === "closed") return;
    this.#close(networkErrors.failed({ address: this.remote, errno: getSystemErrorName(errno) }));
  }

  #close(error: Error | undefined): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#held = undefined;
    this.#handle.close(() => depart(() => this.#handlers?.onClose(error)));
  }
}

function remoteOf(handle: Handle): string {
  if (handle.getpeername === undefined) return "unix";
  const peer: { address?: string; port?: number } = {};
  handle.getpeername(peer);
  const { address: host, port } = peer;
  return host === undefined || port === undefined ? unknownRemote : formatAddress({ host, port });
}
