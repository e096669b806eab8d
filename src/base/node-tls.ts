// The server side of TLS. Sockets come from a listener that has accepted them; what becomes of each
// is told by its key, since Node does not say which socket lies below a secure one.

import { constants } from "node:crypto";
import type net from "node:net";
import tls from "node:tls";
import { systemClock } from "./clock.ts";
import { toError } from "./errors.ts";
import { networkErrors, type PeerCertificate, type TlsMaterial, type TlsRules } from "./network.ts";
import { endsOf } from "./node-connection.ts";
import { Hellos } from "./node-hellos.ts";
import { writeInPieces } from "./node-tls-pieces.ts";
import { Strangers } from "./node-tls-strangers.ts";

export type Handshake = {
  done(socket: tls.TLSSocket, certificate: PeerCertificate | undefined): void;
  failed(reason: string): void;
};

/** `_parent`, the socket below, is not promised: only what becomes of one that has gone needs it. */
type Secure = tls.TLSSocket & { readonly _parent?: net.Socket };

/** The broker cuts whoever has not logged in; this bound is only for what it does not know of. */
const handshakeTimeoutMs = 120_000;
/**
 * A ticket holds only the client's own certificate, and each resumption renews it. So all tickets end
 * this often: it bounds how long a client outlasts its authorities, for one full handshake.
 */
const ticketsMsMax = 3_600_000;
/** Of a connection in a second; a KeyUpdate of TLS 1.3 makes one or two. */
const newKeysMax = 64;
/** A record: type u8 | version u16 | length u16 | so many bytes (RFC 8446, 5.1). */
const [lengthAt, headBytes, lengthMax] = [3, 5, 2 ** 14];
const [handshakeType, versionMajor] = [22, 3];

export class TlsDoor {
  readonly #server: tls.Server;
  readonly #rules: TlsRules;
  readonly #waiting = new Map<string, Handshake>();
  readonly #bySocket = new WeakMap<object, Handshake>();
  readonly #strangers = new Strangers();
  readonly #hellos = new Hellos(isPartOfHello);
  #material: TlsMaterial;
  #ticketsSinceMs = systemClock.elapsedMs();

  /** @throws NETWORK_TLS_INVALID. */
  constructor(rules: TlsRules) {
    this.#rules = rules;
    this.#material = rules.material;
    checkMaterial(rules.material);
    const { clientCertificate } = rules;
    this.#server = tls.createServer({
      ...contextOf(rules, rules.material),
      requestCert: clientCertificate !== "none",
      rejectUnauthorized: clientCertificate === "required",
      handshakeTimeout: handshakeTimeoutMs,
    });
    this.#server.on("secureConnection", (socket) => {
      // Behind a reset the system tells no peer any more; the socket below has been told before.
      const handshake = this.#take(socket, (socket as Secure)._parent);
      if (clientCertificate === "required" && hasExpired(socket)) {
        // In this order: Node dies when the socket below goes first, inside of this event.
        socket.destroy();
        handshake?.failed("the client's certificate has expired");
      } else {
        limitNewKeys(socket, () => {
          socket.once("close", () => handshake?.failed("a flood of key updates")).destroy();
          this.#strangers.hold();
        });
        writeInPieces(socket);
        handshake?.done(socket, certificateOf(socket));
      }
    });
    this.#server.on("tlsClientError", (error, socket) => {
      // Node has closed one whose certificate it refuses: that has no key any more.
      const { authorizationError: fault, _parent = {} } = socket as Secure;
      if (fault) this.#bySocket.get(_parent)?.failed(refusalOf(String(fault)));
      else this.#take(socket)?.failed(reasonOf(error));
      socket.destroy();
    });
  }

  /** Handshakes wait for their turn. */
  get isBehind(): boolean {
    return this.#hellos.isBehind;
  }

  /** One that ends before its turn has come is told nothing. */
  handle(socket: net.Socket, handshake: Handshake): void {
    this.#hellos.add(socket, () => this.#begin(socket, handshake));
  }

  #begin(socket: net.Socket, handshake: Handshake): void {
    const hasOldTickets = systemClock.elapsedMs() - this.#ticketsSinceMs >= ticketsMsMax;
    if (hasOldTickets && this.#rules.clientCertificate !== "none") this.#use(this.#material);
    const key = endsOf(socket);
    this.#waiting.set(key, handshake);
    this.#bySocket.set(socket, handshake);
    this.#strangers.add(socket);
    socket.once("close", () => {
      if (this.#waiting.get(key) === handshake) this.#waiting.delete(key);
      this.#strangers.delete(socket);
    });
    this.#server.emit("connection", socket);
  }

  /** The client of a socket that was handled has logged in. */
  admit(socket: net.Socket): void {
    this.#strangers.delete(socket);
  }

  /** @throws NETWORK_TLS_INVALID, and nothing has changed. */
  setMaterial(material: TlsMaterial): void {
    checkMaterial(material);
    this.#use(material);
  }

  /** A context has keys of its own for tickets; a handshake under way stays with the old one. */
  #use(material: TlsMaterial): void {
    this.#server.setSecureContext(contextOf(this.#rules, material));
    this.#material = material;
    this.#ticketsSinceMs = systemClock.elapsedMs();
  }

  #take(socket: net.Socket, named = socket): Handshake | undefined {
    const key = endsOf(named);
    const handshake = this.#waiting.get(key);
    this.#waiting.delete(key);
    if (handshake === undefined) socket.destroy();
    return handshake;
  }
}

/** By its first record, which is all of it from honest clients. */
export function isPartOfHello(seen: Buffer): boolean {
  const [type, major = versionMajor] = seen;
  if (type !== handshakeType || major !== versionMajor) return false;
  if (seen.length < headBytes) return true;
  const length = seen.readUInt16BE(lengthAt);
  return length <= lengthMax && seen.length < headBytes + length;
}

/** They bring no data, so no rate counts them. Only the log of keys tells; its lines are not read. */
function limitNewKeys(socket: tls.TLSSocket, onFlood: () => void): void {
  let [count, untilMs] = [0, 0];
  socket.on("keylog", () => {
    const nowMs = systemClock.elapsedMs();
    if (nowMs >= untilMs) [count, untilMs] = [0, nowMs + 1000];
    if (++count <= newKeysMax) return;
    socket.removeAllListeners("keylog");
    onFlood();
  });
}

function contextOf({ versionMin }: TlsRules, { cert, key, ca }: TlsMaterial) {
  // Each would be a handshake that no rate counts.
  const secureOptions = constants.SSL_OP_NO_RENEGOTIATION;
  return { cert, key, ...(ca !== undefined && { ca }), minVersion: versionMin, secureOptions };
}

function checkMaterial({ cert, key, ca }: TlsMaterial): void {
  if (!/-----BEGIN [A-Z ]*CERTIFICATE-----/.test(cert)) {
    throw networkErrors.tlsInvalid({ reason: "the certificate file holds no PEM certificate" });
  }
  if (!/-----BEGIN [A-Z ]*PRIVATE KEY-----/.test(key)) {
    throw networkErrors.tlsInvalid({ reason: "the key file holds no PEM private key" });
  }
  try {
    tls.createSecureContext({ cert, key, ...(ca !== undefined && { ca }) });
  } catch (error) {
    throw networkErrors.tlsInvalid({ reason: toError(error).message }, error);
  }
}

/** Nobody looks at its dates again when a session is resumed, and each resumption renews the ticket. */
function hasExpired(socket: tls.TLSSocket): boolean {
  const { valid_to } = socket.getPeerCertificate();
  return valid_to !== undefined && Date.parse(valid_to) * 1000 < systemClock.wallUs();
}

function certificateOf(socket: tls.TLSSocket): PeerCertificate | undefined {
  if (!socket.authorized || hasExpired(socket)) return undefined;
  const { subject, subjectaltname, fingerprint256 } = socket.getPeerCertificate();
  if (subject === undefined) return undefined;
  const commonName: unknown = subject.CN;
  return {
    // Several common names are no identity.
    commonName: typeof commonName === "string" && commonName !== "" ? commonName : undefined,
    alternativeNames: alternativeNames(subjectaltname ?? ""),
    fingerprint: fingerprint256,
  };
}

/**
 * `DNS:a.example, IP Address:10.0.0.1`. Left out: names with a quote or comma inside, and what Node
 * says in the place of one that it cannot read (`othername:<unsupported>`).
 */
function alternativeNames(text: string): string[] {
  return text.split(", ").flatMap((item) => {
    const value = item.slice(item.indexOf(":") + 1);
    return /^$|^<|"/.test(value) ? [] : [value];
  });
}

/** Node has no name for what OpenSSL's security level refuses. */
function refusalOf(code: string): string {
  if (code !== "UNSPECIFIED") return code;
  return "the client's certificate is refused; has it or its authority a key below 2048 bits of RSA?";
}

function reasonOf(error: Error): string {
  return "code" in error && error.code !== undefined ? String(error.code) : error.message;
}
