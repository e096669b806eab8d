// WebSocket on accepted sockets: the HTTP upgrade, then a connection whose bytes are those of binary
// messages, however they are cut: those of one read are handed on together. The one home of ws.
//
// Refused: other paths (404), pages of strange origins (403), peers that offer neither `mqtt` nor
// `mqttv3.1` (400), what is no upgrade (426); then text messages (1003), too large ones (1009), those
// in too many parts (1008), those that take far more of the stream than they hold, and floods of
// pings, pongs or empty frames.

import http, { type IncomingMessage } from "node:http";
import net from "node:net";
import type { Duplex } from "node:stream";
import { WebSocket, WebSocketServer } from "ws";
import {
  type ConnectionHandlers,
  networkErrors,
  type PeerCertificate,
  type WebSocketRules,
} from "./network.ts";
import { errnoOf, isPlain, readBeforeReset, type Served, takenBy } from "./node-connection.ts";
import { closeSocketInTurn, depart } from "./node-departures.ts";
import { Hellos } from "./node-hellos.ts";

export type Upgrade = {
  done(connection: Served): void;
  failed(reason: string): void;
};

const subprotocols = ["mqtt", "mqttv3.1"];
const headerBytesMax = 8 * 1024;
/** A head, and as much of a peer that does not wait for its answer. */
const httpBytesMax = 2 * headerBytesMax;
const method = "GET ";
const headEnd = "\r\n\r\n";
const closeTimeoutMs = 5000;
/** Parts of a message: more cost more memory than they bring bytes. */
const fragmentsMax = 16_384;
/** Of the stream for each of them, but for the first thousand. */
const fragmentBytesMin = 64;
/** Of the stream, beside the largest message: the heads of its parts, and the read before it. */
const framingBytesMax = 512 * 1024;
/** Reads that may be a ping alone: an idle peer sends those without end. `fragmentsMax` bounds them. */
const idleReadBytesMax = 256;
/** The read in which the last message has ended is not told as a part of the next. */
const readBytesMax = 64 * 1024;
/** Of a client's ping or pong, with its mask. */
const controlHeadBytes = 6;
/** Parts of the stream that make no whole frame yet. */
const chunksMax = 65_536;
/** What a fragment or a read counts as: its objects lie in the heap, of which there is less. */
const pieceBytes = 512;
/** Of the stream for a byte of a message. One that is a message by itself takes seven. */
const streamPerByteMax = 16;
/** Beyond that, in large reads: no rate counts what holds nothing, and each frame costs time. */
const wastedBytesMax = 2 * readBytesMax;
/** Pings that came before their answers could leave; one more ends the connection. */
const pongsMax = 60;
const unsupportedData = 1003;
const normalClosure = 1000;

type Waiting = {
  readonly upgrade: Upgrade;
  readonly remote: string;
  readonly certificate: PeerCertificate | undefined;
  /** What followed the head in its read, kept from the parser; set once the head has ended. */
  behindHead?: Buffer;
};

export class WebSocketDoor {
  readonly #rules: WebSocketRules;
  readonly #http: http.Server;
  readonly #webSockets: WebSocketServer;
  readonly #waiting = new WeakMap<Duplex, Waiting>();
  readonly #hellos = new Hellos(isPartOfHead);

  constructor(rules: WebSocketRules) {
    this.#rules = rules;
    this.#http = http.createServer({ maxHeaderSize: headerBytesMax }, (request, response) => {
      this.#waiting.get(request.socket)?.upgrade.failed("plain HTTP");
      response.writeHead(426, { upgrade: "websocket", connection: "close" });
      response.end("Connect with a WebSocket that speaks mqtt.\n");
    });
    this.#http.on("upgrade", (request, socket, head) => this.#onUpgrade(request, socket, head));
    this.#http.on("clientError", (error, socket) => {
      this.#waiting.get(socket)?.upgrade.failed(errnoOf(error));
      socket.destroy();
    });
    // A constant of its own: the types of ws do not know all of them yet.
    const options = {
      noServer: true,
      clientTracking: false,
      perMessageDeflate: false,
      maxPayload: rules.messageBytesMax,
      closeTimeout: closeTimeoutMs,
      maxFragments: fragmentsMaxBehind(0),
      maxBufferedChunks: chunksMax,
      autoPong: false,
      handleProtocols: (offered: Set<string>) =>
        subprotocols.find((name) => offered.has(name)) ?? false,
    };
    this.#webSockets = new WebSocketServer(options);
  }

  /** Upgrades wait for their turn. */
  get isBehind(): boolean {
    return this.#hellos.isBehind;
  }

  handle(socket: net.Socket, waiting: Waiting): void {
    readBeforeReset(socket);
    closeSocketInTurn(socket);
    this.#hellos.add(socket, () => this.#begin(socket, waiting));
  }

  #begin(socket: net.Socket, waiting: Waiting): void {
    this.#waiting.set(socket, waiting);
    this.#http.emit("connection", socket);
    // Node's parser gets one head: it would answer hundreds of requests in one read.
    const parse = socket.listeners("data").at(-1) as (bytes: Buffer) => void;
    let readBytes = 0;
    socket.off("data", parse).on("data", (bytes: Buffer) => {
      // What came while it waited is handed on all the same.
      if (socket.destroyed) return;
      readBytes += bytes.length;
      if (readBytes > httpBytesMax) {
        waiting.upgrade.failed(`more than ${httpBytesMax} bytes before an upgrade`);
        socket.destroy();
      } else if (waiting.behindHead === undefined) {
        const end = bytes.indexOf(headEnd);
        if (end < 0) return parse(bytes);
        waiting.behindHead = bytes.subarray(end + headEnd.length);
        parse(bytes.subarray(0, end + headEnd.length));
      }
    });
    socket.resume();
  }

  #onUpgrade(request: IncomingMessage, socket: Duplex, head: Buffer): void {
    // Node would take off its parser, but does not know the count that stands in its place.
    socket.removeAllListeners("data");
    const waiting = this.#waiting.get(socket);
    if (waiting === undefined) {
      // For such a request Node hands over a stream of its own.
      this.#waiting.get(request.socket)?.upgrade.failed("an upgrade with a body");
      socket.destroy();
      return;
    }
    this.#waiting.delete(socket);
    const { upgrade, remote, certificate, behindHead } = waiting;
    const refusal = refusalOf(request, remote, this.#rules);
    if (refusal !== undefined) {
      upgrade.failed(refusal.reason);
      socket.end(`HTTP/1.1 ${refusal.status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n`);
      return;
    }
    const { strangerBytesMax, messageBytesMax } = this.#rules;
    const early = behindHead === undefined ? head : Buffer.concat([head, behindHead]);
    let isUpgraded = false;
    this.#webSockets.handleUpgrade(request, socket, early, (webSocket) => {
      isUpgraded = true;
      const names = { remote, certificate, strangerBytesMax, messageBytesMax };
      upgrade.done(new WebSocketConnection(webSocket, socket, names));
    });
    // ws decides within the call, and answers what it refuses by itself.
    if (!isUpgraded && socket.writableEnded) upgrade.failed("a malformed upgrade");
  }
}

function isPartOfHead(seen: Buffer): boolean {
  const isGet = method.startsWith(seen.toString("latin1", 0, method.length));
  return (
    isGet && seen.length <= headerBytesMax && !seen.includes(headEnd) && !seen.includes("\n\n")
  );
}

type Refusal = { readonly status: string; readonly reason: string };

function refusalOf(
  request: IncomingMessage,
  remote: string,
  rules: WebSocketRules,
): Refusal | undefined {
  const path = (request.url ?? "").split("?", 1)[0] ?? "";
  if (path !== rules.path) {
    return { status: "404 Not Found", reason: `path ${JSON.stringify(path.slice(0, 200))}` };
  }
  const { origin, host } = request.headers;
  if (origin !== undefined && !mayOriginate(origin, { host, remote }, rules)) {
    return { status: "403 Forbidden", reason: `origin ${JSON.stringify(origin.slice(0, 200))}` };
  }
  const offered = (request.headers["sec-websocket-protocol"] ?? "").split(",");
  if (offered.some((name) => subprotocols.includes(name.trim()))) return undefined;
  return { status: "400 Bad Request", reason: "neither mqtt nor mqttv3.1 is offered" };
}

/** Pages may speak to the host they came from; what runs on loopback is not the web. */
function mayOriginate(
  origin: string,
  { host = "", remote }: { readonly host: string | undefined; readonly remote: string },
  { origins, isOpen }: WebSocketRules,
): boolean {
  if (origins.includes("*") || origins.includes(origin)) return true;
  if (origins.length > 0) return false;
  try {
    const { hostname } = new URL(origin);
    const own = new URL(`http://${host}`).hostname;
    if (["localhost", "127.0.0.1", "[::1]"].includes(hostname)) return true;
    return hostname === own && !(isOpen && isOnLoopback(remote) && isName(own));
  } catch {
    return false; // "null", and whatever else is no URL
  }
}

function isOnLoopback(remote: string): boolean {
  return /^(127\.|\[?(::ffff:127\.|::1\]))/.test(remote);
}

/** `hostname` as URLs have it: IPv6 in brackets. */
function isName(hostname: string): boolean {
  return !hostname.startsWith("[") && !net.isIPv4(hostname);
}

/** Until the end of the next read, of a message that has taken so much of the stream. */
function fragmentsMaxBehind(streamBytes: number): number {
  return Math.min(fragmentsMax, Math.floor((streamBytes + readBytesMax) / fragmentBytesMin));
}

/** What ws keeps of a message. It has no public word for that: tests hold its version to these. */
type Receiver = Record<"_fragments" | "_buffers", Buffer[]> & Record<"_maxFragments", number>;

type Names = {
  readonly remote: string;
  readonly certificate: PeerCertificate | undefined;
  readonly strangerBytesMax: number;
  readonly messageBytesMax: number;
};

class WebSocketConnection implements Served {
  readonly remote: string;
  readonly certificate: PeerCertificate | undefined;
  readonly #webSocket: WebSocket;
  readonly #receiver: Receiver;
  readonly #socket: Duplex;
  #handlers: ConnectionHandlers | undefined;
  #isClosing = false;
  #awaitsDrain = false;
  #unsentPongCount = 0;
  #error: Error | undefined;
  /** Read since the last message: a part of the next, however small, keeps all of its read alive. */
  #heldBytes = 0;
  /** The small reads that this leaves out, less pings and pongs. */
  #drippedBytes = 0;
  /** Large reads, less what their messages account for. */
  #wastedBytes = 0;
  readonly #strangerBytesMax: number;
  readonly #admittedBytesMax: number;
  #isAdmitted = false;
  /** Of the read under way. Clients send one for each packet, or for each of its fields. */
  #messages: Buffer[] = [];

  constructor(webSocket: WebSocket, socket: Duplex, names: Names) {
    this.remote = names.remote;
    this.certificate = names.certificate;
    this.#strangerBytesMax = names.strangerBytesMax;
    this.#admittedBytesMax = names.messageBytesMax + framingBytesMax;
    this.#webSocket = webSocket;
    this.#receiver = (webSocket as WebSocket & Record<"_receiver", Receiver>)._receiver;
    this.#socket = socket;
  }

  serve(handlers: ConnectionHandlers): void {
    this.#handlers = handlers;
    const webSocket = this.#webSocket;
    webSocket.binaryType = "nodebuffer";
    webSocket.on("message", (data: Buffer, isBinary: boolean) => this.#onMessage(data, isBinary));
    const onControl = ({ length }: Buffer): void => {
      this.#drippedBytes -= controlHeadBytes + length;
    };
    webSocket.on("pong", onControl).on("ping", (data: Buffer) => {
      onControl(data);
      this.#pong(data);
    });
    webSocket.on("error", (error) => {
      // ws keeps nothing from here on, and a reset would overtake the code that it sends.
      this.#socket.off("data", this.#count);
      this.#error = networkErrors.failed({ address: this.remote, errno: errnoOf(error) }, error);
    });
    webSocket.on("close", () => {
      this.#handOn();
      this.#isClosing = true;
      // Its turn to depart may be far off.
      this.#receiver._fragments = [];
      this.#receiver._buffers = [];
      depart(() => handlers.onClose(this.#error));
    });
    this.#socket.on("data", this.#count);
  }

  get unsentBytes(): number {
    return this.#webSocket.bufferedAmount;
  }

  get takenBytes(): number {
    return takenBy(this.#socket);
  }

  /** A server masks nothing, and nothing is compressed. */
  get writesInPlace(): boolean {
    return isPlain(this.#socket);
  }

  admitted(): void {
    this.#isAdmitted = true;
  }

  write(bytes: Uint8Array): void {
    if (this.#isClosing || this.#webSocket.readyState !== WebSocket.OPEN || bytes.length === 0) {
      return;
    }
    this.#webSocket.send(bytes, this.#flushed);
    this.#awaitsDrain ||= this.unsentBytes > 0;
  }

  pause(): void {
    this.#webSocket.pause();
  }

  resume(): void {
    this.#webSocket.resume();
  }

  end(): void {
    this.#isClosing = true;
    this.#webSocket.close(normalClosure);
    this.#dropLargePart();
  }

  destroy(): void {
    this.#isClosing = true;
    this.#webSocket.terminate();
  }

  /** Not left to ws: a pong counts as unsent, so the drain may be its to tell. */
  #pong(data: Buffer): void {
    if (this.#webSocket.readyState !== WebSocket.OPEN) return;
    if (this.#unsentPongCount++ >= pongsMax) return this.#webSocket.terminate();
    this.#webSocket.pong(data, false, () => {
      this.#unsentPongCount--;
      this.#flushed();
    });
    this.#awaitsDrain ||= this.unsentBytes > 0;
  }

  #onMessage(data: Buffer, isBinary: boolean): void {
    this.#heldBytes = 0;
    this.#drippedBytes = 0;
    this.#wastedBytes = Math.max(0, this.#wastedBytes - streamPerByteMax * data.length);
    if (this.#wastedBytes > wastedBytesMax) this.#refuse("frames that hold next to nothing");
    if (this.#isClosing) return this.#discardRest();
    if (isBinary) {
      if (this.#messages.push(data) === 1) queueMicrotask(this.#handOn);
      return;
    }
    this.#handOn();
    this.#isClosing = true;
    this.#error ??= networkErrors.refusedPeer({ address: this.remote, reason: "a text message" });
    this.#webSocket.close(unsupportedData);
  }

  readonly #handOn = (): void => {
    const messages = this.#messages;
    if (messages.length === 0) return;
    this.#messages = [];
    if (this.#isClosing) return;
    this.#handlers?.onData(
      messages.length === 1 ? (messages[0] as Buffer) : Buffer.concat(messages),
    );
  };

  readonly #count = (bytes: Buffer): void => {
    if (this.#isAdmitted && bytes.length <= idleReadBytesMax) this.#drippedBytes += bytes.length;
    else this.#heldBytes += bytes.length;
    if (bytes.length > idleReadBytesMax) this.#wastedBytes += bytes.length;
    if (-this.#drippedBytes > wastedBytesMax) return this.#refuse("a flood of pings or pongs");
    this.#receiver._maxFragments = fragmentsMaxBehind(this.#streamBytes());
    const keptBytes = this.#keptBytes();
    if (this.#isClosing) this.#dropLargePart();
    else if (keptBytes > 0) this.#handlers?.onPart?.(keptBytes);
    const bytesMax = this.#isAdmitted ? this.#admittedBytesMax : this.#strangerBytesMax;
    if (this.#heldBytes <= bytesMax) return;
    this.#refuse(`more than ${bytesMax} bytes without the end of a message`);
  };

  #streamBytes(): number {
    return this.#heldBytes + Math.max(0, this.#drippedBytes);
  }

  #keptBytes(): number {
    const { _fragments, _buffers } = this.#receiver;
    return this.#streamBytes() + pieceBytes * (_fragments.length + _buffers.length) - readBytesMax;
  }

  /** While it waits for the peer's goodbye ws goes on collecting, and nobody counts that. */
  #dropLargePart(): void {
    if (this.#keptBytes() > framingBytesMax) this.destroy();
  }

  /** The peer talks on behind our goodbye. Nobody times that, so its own is not looked for. */
  #discardRest(): void {
    if (this.#socket.writable) this.#socket.removeAllListeners("data").end().resume();
  }

  #refuse(reason: string): void {
    this.#error ??= networkErrors.refusedPeer({ address: this.remote, reason });
    if (!this.#socket.destroyed) this.destroy();
  }

  readonly #flushed = (): void => {
    if (!this.#awaitsDrain || this.unsentBytes > 0) return;
    if (this.#webSocket.readyState === WebSocket.CLOSED) return;
    this.#awaitsDrain = false;
    this.#handlers?.onDrain();
  };
}
