// How the bytes of a socket come to its connection: by `data` events, for each of which Node allocates
// a buffer, or out of one buffer that all sockets of a listener share.
//
// Node has `onread` for that, but not for the sockets that a server makes. So they are made here, of
// the handles that it accepts. This is the one file that touches what Node does not document; where a
// server does not look as expected it is left alone, and its sockets are read by events.

import net from "node:net";

export interface SocketReads {
  /** Bytes are valid during the call. */
  start(onData: (bytes: Buffer) => void): void;
  pause(): void;
  resume(): void;
}

export function eventReads(socket: net.Socket): SocketReads {
  return {
    start: (onData) => socket.on("data", onData),
    pause: () => socket.pause(),
    resume: () => socket.resume(),
  };
}

type ServerHandle = { onconnection?: (errno: number, handle: unknown) => void };

/** What libuv reads at once; more is no faster. */
const readBytes = 64 * 1024;

/**
 * From now on sockets of a listening server come to `accept` in place of its `connection` event,
 * without its options. Does nothing where the runtime has no such handles.
 */
export function shareReadBuffer(
  server: net.Server,
  accept: (socket: net.Socket, reads: SocketReads) => void,
): void {
  const listening = (server as { _handle?: ServerHandle | null })._handle;
  const ownWay = listening?.onconnection;
  if (!listening || typeof ownWay !== "function") return;
  const buffer = Buffer.allocUnsafeSlow(readBytes);
  listening.onconnection = (errno, handle) => {
    if (errno !== 0 || !takesBuffer(handle)) return ownWay.call(listening, errno, handle);
    const reads = new SharedReads(handle, buffer);
    accept(reads.socket, reads);
  };
}

function takesBuffer(handle: unknown): boolean {
  return typeof (handle as { useUserBuffer?: unknown } | undefined)?.useUserBuffer === "function";
}

/** A paused socket is read once more, as a stream is: so a peer that just leaves is noticed. */
class SharedReads implements SocketReads {
  readonly socket: net.Socket;
  #onData: ((bytes: Buffer) => void) | undefined;
  #isPaused = false;
  /** Came during a pause; nothing more is read until it is handed on. */
  #held: Buffer | undefined;

  constructor(handle: unknown, buffer: Buffer) {
    const callback = (sizeBytes: number): boolean => this.#read(buffer.subarray(0, sizeBytes));
    const options = { handle, onread: { buffer, callback }, readable: true, writable: true };
    this.socket = new net.Socket(options);
  }

  start(onData: (bytes: Buffer) => void): void {
    this.#onData = onData;
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    if (this.#held !== undefined) queueMicrotask(() => this.#handOn());
  }

  /** Whether to read on. */
  #read(bytes: Buffer): boolean {
    if (this.#isPaused) this.#held = Buffer.from(bytes);
    else this.#onData?.(bytes);
    return this.#held === undefined;
  }

  #handOn(): void {
    const held = this.#held;
    if (held === undefined || this.#isPaused) return;
    this.#held = undefined;
    this.#onData?.(held);
    this.socket.resume();
  }
}
