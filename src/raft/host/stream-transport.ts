// Frames over byte streams: TCP, TLS, or the simulated network.
//
// Each host dials each of its peers and sends on that connection only; what it accepts it only reads.
// A connection begins with a hello each way (docs/formats/raft.md); later ones tell of a renewed start.
// Keeps: nothing is taken from a stranger but one small frame; a site is let in by the allow-list,
// and under mTLS only with a certificate that names it; every frame of a connection is of the disk
// that said hello; a member's disk speaks on one connection, the newest meant for this site, and copies
// of it on none; a queue is bounded, and what does not move or is not answered for long, or is said
// not to arrive, or goes to an earlier start of a peer than the one that speaks, is cut off
// and dialled anew.

import {
  type ByteConnection,
  type Cancel,
  type Clock,
  type ConnectionHandlers,
  type Counters,
  createCounters,
  formatAddress,
  type ListenAddress,
  type Listener,
  type Logger,
  type Network,
  toError,
} from "../../base/index.ts";
import { raftErrors } from "../errors.ts";
import { FrameCutter } from "./frame-cutter.ts";
import { encodeFrame, isHello, openFrame } from "./frames.ts";
import {
  decodeHello,
  encodeHello,
  type Hello,
  helloBytesMax,
  type Self,
  versionMax,
  versionMin,
} from "./hello.ts";
import type { Identity, Uuid } from "./identity.ts";
import { copyRefusal, type Life, type OwnLife, Speakers } from "./life.ts";
import { LinkWatch } from "./link-watch.ts";
import type { Member } from "./members.ts";
import { PeerAddresses } from "./peer-addresses.ts";
import type { Transport, TransportEvents } from "./ports.ts";

export type StreamSettings = {
  readonly listen: ListenAddress;
  /** Where peers reach this host; they are told, and try there when their own address of it fails. */
  readonly address?: ListenAddress | undefined;
  /** By the names of peers: where they are looked for, beside the address that they come with. */
  readonly peers?: ReadonlyMap<string, ListenAddress> | undefined;
  readonly frameBytesMax: number;
  /** Bytes to one peer that its network has not taken; at the brim frames are refused. */
  readonly queueBytesMax: number;
  /** Accepted connections; at the brim the oldest that is no member's is closed. */
  readonly connectionsMax: number;
  /** From the connection to the end of the hello. */
  readonly helloMs: number;
  /** A connection is given up when its queue has not moved, or its peer not answered, for so long. */
  readonly stuckMs: number;
  /** Waits between two attempts to dial, doubled from the first up to the second. */
  readonly redialMs: readonly [first: number, last: number];
  /** A copy of the directory is known for one when it is older than this. Two syncs each time. */
  readonly renewMs: number;
};

export const defaultStreamSettings: Omit<StreamSettings, "listen"> = {
  frameBytesMax: 16 * 1024 * 1024,
  queueBytesMax: 64 * 1024 * 1024,
  connectionsMax: 256,
  helloMs: 5_000,
  stuckMs: 10_000,
  // Well below an election: a peer that is back should not cost another one.
  redialMs: [100, 500],
  renewMs: 10_000,
};

export type StreamComponents = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly identity: Identity;
  /** Of this start of the directory; without one, peers cannot tell copies of it apart. */
  readonly life?: OwnLife | undefined;
  /** `renewLife` of the directory; without it, peers know no copy that was made during this start. */
  readonly renew?: ((life: OwnLife) => Promise<OwnLife>) | undefined;
  /** `retireLife` of the directory; without it, a copy that is started again may overtake the other. */
  readonly retire?: ((life: OwnLife) => Promise<void>) | undefined;
  /** This peer has heard of a later start of the directory. Told once; `close` waits for `retire`. */
  readonly onCopy?: ((peer: Member) => void) | undefined;
  /** Who this host is among the members, for peers that were away when it came. */
  readonly self?: Self | undefined;
  /** A site that is no peer says so of itself. It is let in if this call makes it one (`setPeers`). */
  readonly onGuest?: ((guest: Member) => void) | undefined;
  /** Such a peer may be of the cluster before a recovery: it does not say what is a copy. */
  readonly isGuest?: ((peer: Member) => boolean) | undefined;
};

/** A connection of mTLS says whom the peer's certificate names. */
export type NamedConnection = ByteConnection & { readonly peerNames?: readonly string[] };

export const streamCounterHelp = {
  dialled: "Connections made",
  accepted: "Connections taken",
  acceptsFailed: "Connections not taken: the accept or the TLS handshake failed, or gave way",
  dialsFailed: "Attempts to connect that failed",
  refused: "Connections refused: not a member, a wrong name, version or cluster",
  malformed: "Connections cut off over a frame that cannot be",
  crowded: "Connections closed at the limit",
  queuesFull: "Frames not taken for a full queue",
  stuck: "Connections given up since nothing moved, arrived or was answered",
} as const;

/** Of one peer: the table's address, the configured one, and a few that it has said. */
const reasonsMax = 8;
/** A node that has left dials twice a second until it is switched off. */
const refusalAgainMs = 60_000;
const ended = "the connection ended";
/** TLS 1.3 judges the certificate of the side that dials behind that side's handshake. */
const endedUnderTls =
  "the connection ended behind the handshake: the certificate of this node has to be valid now, of " +
  "the authority of the cluster, and good for clients as well as for servers";
const otherSite = "another site answers at this address";
const otherCluster =
  "it is of another cluster: look at its address, and compare the names of cluster and first members " +
  "at both. An empty directory comes into a cluster that is formed by a join, under a new name";

type Dial = {
  peer: Member;
  readonly addresses: PeerAddresses;
  connection: ByteConnection | undefined;
  /** Which start of the peer answered on it. */
  life: Life | undefined;
  isUp: boolean;
  waitMs: number;
  readonly watch: LinkWatch;
  /** Why the connection was given up by this side. */
  fault: string | undefined;
  cancel: Cancel | undefined;
  isClosed: boolean;
  /** By address. Told once a state lasts, not at each attempt. */
  readonly reasons: Map<string, string>;
};

export class StreamTransport implements Transport {
  readonly counters: Counters<typeof streamCounterHelp> = createCounters(streamCounterHelp);
  readonly #settings: StreamSettings;
  readonly #components: StreamComponents;
  readonly #dials = new Map<Uuid, Dial>();
  /** In the order in which they came. */
  readonly #accepted = new Set<ByteConnection>();
  readonly #speakers: Speakers;
  /** When each reason for a refusal was last logged. */
  readonly #refusedMs = new Map<string, number>();
  #events: TransportEvents | undefined;
  #listener: Listener | undefined;
  #life: OwnLife | undefined;
  /** A peer has said so. */
  #isCopy = false;
  /** Told once it lasts, not at each attempt. */
  #renewalFault = "";
  #cancelRenewal: Cancel | undefined;
  #renewing: Promise<void> | undefined;
  #retiring: Promise<void> | undefined;
  #isClosed = false;

  constructor(settings: StreamSettings, components: StreamComponents) {
    this.#settings = settings;
    this.#components = components;
    this.#life = components.life;
    this.#speakers = new Speakers(components.life?.heard);
  }

  /** @throws what the network says about the address. */
  async start(events: TransportEvents): Promise<void> {
    this.#events = events;
    const { network } = this.#components;
    this.#listener = await network.listen(this.#settings.listen, (taken) => this.#accept(taken), {
      refused: () => this.counters.acceptsFailed++,
    });
    this.#planRenewal();
  }

  /** Where it listens; a port of 0 is replaced by the one that was given. */
  get address(): ListenAddress {
    return this.#listener?.address ?? this.#settings.listen;
  }

  setPeers(peers: readonly Member[]): void {
    const wanted = new Map(peers.map((peer) => [peer.siteId, peer]));
    this.#speakers.keep(new Set(peers.map(({ diskId }) => diskId)));
    for (const [siteId, dial] of this.#dials) {
      const peer = wanted.get(siteId);
      const isMoved = peer && formatAddress(peer.address) !== formatAddress(dial.peer.address);
      // A connection that stands is kept: a wrong address is taken back over it.
      if (peer !== undefined && (dial.isUp || !isMoved)) {
        dial.peer = peer;
        dial.addresses.known = peer.address;
      } else this.#endDial(siteId, dial);
    }
    for (const [siteId, peer] of wanted) {
      if (this.#dials.has(siteId) || this.#isClosed) continue;
      const none = { connection: undefined, life: undefined };
      const watch = new LinkWatch(this.#settings.stuckMs, this.#components.clock.elapsedMs());
      const rest = { ...none, watch, fault: undefined, cancel: undefined };
      const [waitMs] = this.#settings.redialMs;
      const addresses = new PeerAddresses(peer.address, this.#settings.peers?.get(peer.name));
      const reasons = new Map<string, string>();
      const dial = { ...rest, peer, addresses, reasons, isUp: false, waitMs, isClosed: false };
      this.#dials.set(siteId, dial);
      void this.#dial(dial);
    }
  }

  send(to: Uuid, frame: Uint8Array): boolean {
    const dial = this.#dials.get(to);
    const connection = dial?.connection;
    if (dial === undefined || connection === undefined || !dial.isUp) return false;
    if (connection.unsentBytes > this.#settings.queueBytesMax) {
      this.counters.queuesFull++;
      this.#checkStuck(dial, connection);
      return false;
    }
    connection.write(frame);
    this.#checkStuck(dial, connection);
    return true;
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    for (const [siteId, dial] of this.#dials) this.#endDial(siteId, dial);
    for (const connection of this.#accepted) connection.destroy();
    this.#cancelRenewal?.();
    await Promise.all([this.#listener?.close(), this.#renewing, this.#retiring]);
  }

  #planRenewal(): void {
    if (this.#isClosed) return;
    this.#cancelRenewal = this.#components.clock.schedule(this.#settings.renewMs, () => {
      this.#renewing = this.#renew().then(() => this.#planRenewal());
    });
  }

  async #renew(): Promise<void> {
    const { renew, logger } = this.#components;
    if (renew === undefined || this.#life === undefined) return;
    // A copy would catch up with its original by waiting.
    if (this.#isCopy || this.#welcomed().length === 0) return;
    try {
      this.#life = await renew({ ...this.#life, heard: this.#speakers.heard() });
    } catch (error) {
      // Nothing was promised, and the node goes on; but copies of it are not known from now on.
      const reason = toError(error).message;
      if (reason !== this.#renewalFault) logger.warn("raft.renewal_failed", { reason });
      this.#renewalFault = reason;
      return;
    }
    this.#renewalFault = "";
    this.#sayHelloAgain();
  }

  #noteCopy(peer: Member): void {
    const { life, onCopy, isGuest } = this.#components;
    if (this.#isCopy || peer.node <= (life?.formerNodeMax ?? 0) || isGuest?.(peer)) return;
    this.#isCopy = true;
    this.#retiring = this.#retire();
    onCopy?.(peer);
  }

  async #retire(): Promise<void> {
    const { retire, logger } = this.#components;
    // A renewal that is under way would write over it.
    await this.#renewing;
    if (retire === undefined || this.#life === undefined) return;
    try {
      await retire({ ...this.#life, heard: this.#speakers.heard() });
    } catch (error) {
      logger.error("raft.retirement_failed", { reason: toError(error).message });
    }
  }

  #checkStuck(dial: Dial, connection: ByteConnection): void {
    const fault = dial.watch.noteSend(this.#components.clock.elapsedMs(), connection);
    if (fault !== undefined) this.#giveUp(dial, fault);
  }

  #giveUp(dial: Dial, fault: string): void {
    if (dial.fault !== undefined) return;
    this.counters.stuck++;
    dial.fault = `the connection was given up: ${fault}`;
    dial.connection?.destroy();
  }

  #endDial(siteId: Uuid, dial: Dial): void {
    dial.isClosed = true;
    dial.cancel?.();
    dial.connection?.destroy();
    this.#dials.delete(siteId);
  }

  async #dial(dial: Dial): Promise<void> {
    const { network } = this.#components;
    try {
      await network.connect(dial.addresses.current, (connection) => this.#greet(dial, connection));
    } catch (error) {
      this.counters.dialsFailed++;
      this.#dialLater(dial, toError(error).message);
      dial.addresses.fail();
    }
  }

  #dialLater(dial: Dial, reason: string): void {
    if (dial.isClosed || this.#isClosed) return;
    const { clock, logger } = this.#components;
    const address = formatAddress(dial.addresses.current);
    if (reason !== dial.reasons.get(address)) {
      logger.warn("raft.peer_away", { peer: dial.peer.name, address, reason });
    }
    if (dial.reasons.size >= reasonsMax) dial.reasons.clear();
    dial.reasons.set(address, reason);
    dial.cancel = clock.schedule(dial.waitMs, () => void this.#dial(dial));
    dial.waitMs = Math.min(dial.waitMs * 2, this.#settings.redialMs[1]);
  }

  #greet(dial: Dial, connection: NamedConnection): ConnectionHandlers {
    const { clock } = this.#components;
    let reason = connection.peerNames === undefined ? ended : endedUnderTls;
    if (dial.isClosed || this.#isClosed) connection.destroy();
    dial.connection = connection;
    this.counters.dialled++;
    const cancel = clock.schedule(this.#settings.helloMs, () => {
      reason = "no hello came";
      connection.destroy();
    });
    const cutter = new FrameCutter(helloBytesMax);
    connection.write(this.#hello("", dial.peer.siteId));
    return {
      onData: (bytes) => {
        let refusal: string | undefined = "its hello cannot be";
        const isWhole = cutter.add(bytes, (frame) => {
          // Nothing is ever read from a peer that was dialled, but its one hello.
          refusal = dial.isUp ? "it spoke out of turn" : this.#judge(dial, frame, connection);
          if (refusal !== undefined) return false;
          cancel();
          reason = ended;
          this.#reached(dial);
          return true;
        });
        if (isWhole) return;
        reason = refusal;
        this.counters.refused++;
        connection.destroy();
      },
      onDrain: () => dial.watch.noteDrain(),
      onClose: (error) => {
        cancel();
        const wasUp = dial.isUp;
        dial.isUp = false;
        dial.connection = undefined;
        dial.life = undefined;
        if (wasUp) this.#events?.onDown(dial.peer.siteId);
        this.#dialLater(dial, dial.fault ?? error?.message ?? reason);
        dial.fault = undefined;
        if (!wasUp) dial.addresses.fail();
      },
    };
  }

  #reached(dial: Dial): void {
    dial.isUp = true;
    dial.watch.begin();
    dial.reasons.clear();
    dial.addresses.said = undefined;
    [dial.waitMs] = this.#settings.redialMs;
    const { logger } = this.#components;
    const { name: peer, node } = dial.peer;
    logger.info("raft.peer_reached", { peer });
    if (!dial.addresses.isElsewhere) return;
    const address = formatAddress(dial.addresses.current);
    const advice = `if it stays there, say \`flagstone cluster move ${node} --address ${address}\``;
    logger.warn("raft.peer_elsewhere", { peer, address, advice });
    this.#sayHelloAgain();
  }

  /** Why the hello of whom we dialled is not taken. */
  #judge(dial: Dial, bytes: Buffer, connection: NamedConnection): string | undefined {
    const { peer } = dial;
    const frame = this.#openHello(bytes);
    if (frame === "cluster") return otherCluster;
    if (typeof frame === "string") return `its hello has a wrong ${frame}`;
    const hello = frame.kind === "hello" ? decodeHello(frame.body) : undefined;
    if (hello === undefined) return "it does not say hello";
    if (frame.siteId !== peer.siteId) return otherSite;
    const misnamed = wrongName(peer, connection);
    if (misnamed === undefined && hello.refusal.startsWith(copyRefusal)) this.#noteCopy(peer);
    if (hello.refusal !== "") return `it refuses us: ${hello.refusal}`;
    if (hello.versionMax < versionMin || hello.versionMin > versionMax) return "no common version";
    if (misnamed !== undefined || frame.diskId !== peer.diskId) return misnamed;
    const copied = this.#speakers.refusalOf(frame.diskId, hello.life);
    if (copied !== undefined) return copied;
    this.#speakers.note(frame.diskId, hello.life);
    dial.life = hello.life;
    return undefined;
  }

  #accept(connection: NamedConnection): ConnectionHandlers {
    const { clock } = this.#components;
    const { helloMs, frameBytesMax } = this.#settings;
    if (this.#isClosed) connection.destroy();
    this.#accepted.add(connection);
    this.#makeRoom();
    this.counters.accepted++;
    let cancel = clock.schedule(helloMs, () => connection.destroy());
    let isRefused = false;
    const cutter = new FrameCutter(helloBytesMax);
    let sender: Buffer | undefined;
    let siteId = "";
    const onFrame = (frame: Buffer): boolean => {
      if (sender === undefined) {
        if (!this.#welcome(connection, frame)) return false;
        cancel();
        cutter.frameBytesMax = frameBytesMax;
        sender = Buffer.from(senderOf(frame));
        siteId = sender.toString("hex", 0, 16);
        this.#dials.get(siteId)?.watch.noteBytes(clock.elapsedMs());
        return true;
      }
      if (!senderOf(frame).equals(sender)) return false;
      if (isHello(frame)) return this.#noteRenewal(frame);
      this.#dials.get(siteId)?.watch.noteAnswer();
      this.#events?.onFrame(frame);
      return true;
    };
    return {
      onData: (bytes) => {
        if (isRefused) return;
        this.#dials.get(siteId)?.watch.noteBytes(clock.elapsedMs());
        if (cutter.add(bytes, onFrame)) return;
        this.counters.malformed++;
        // What was written of a refusal still leaves; but the other side may never end.
        isRefused = true;
        connection.end();
        cancel();
        cancel = clock.schedule(helloMs, () => connection.destroy());
      },
      onDrain: () => undefined,
      onClose: () => {
        cancel();
        this.#accepted.delete(connection);
        this.#speakers.closed(connection);
      },
    };
  }

  /** False ends the connection: the hello is damaged, or another start speaks by now. */
  #noteRenewal(bytes: Buffer): boolean {
    const frame = this.#openHello(bytes);
    if (typeof frame === "string") return false;
    const { siteId, diskId, body } = frame;
    const dial = this.#dials.get(siteId);
    if (dial?.peer.diskId !== diskId) return true;
    const hello = decodeHello(body);
    if (this.#speakers.refusalOf(diskId, hello?.life) !== undefined) return false;
    this.#speakers.note(diskId, hello?.life);
    if (hello !== undefined) this.#hear(siteId, hello);
    return true;
  }

  // Whoever came last may be a member: strangers that only wait give way to it.
  #makeRoom(): void {
    if (this.#accepted.size <= this.#settings.connectionsMax) return;
    for (const connection of this.#accepted) {
      if (this.#speakers.has(connection)) continue;
      this.counters.crowded++;
      this.#accepted.delete(connection);
      connection.destroy();
      return;
    }
  }

  #hello(refusal: string, to?: Uuid): Buffer {
    const { identity, self, clock } = this.#components;
    const { address } = this.#settings;
    const places = new Map(address === undefined ? [] : [[identity.siteId, address]]);
    for (const { peer, addresses } of this.#welcomed()) {
      if (addresses.isElsewhere) places.set(peer.siteId, addresses.current);
    }
    const isUnheard = to !== undefined && this.#dials.get(to)?.watch.isSilent(clock.elapsedMs());
    const said = { self, places, isUnheard };
    return encodeFrame(identity, "hello", encodeHello(refusal, this.#life, to, said));
  }

  #welcomed(): Dial[] {
    return [...this.#dials.values()].filter(({ isUp }) => isUp);
  }

  #sayHelloAgain(): void {
    for (const { connection, peer } of this.#welcomed())
      connection?.write(this.#hello("", peer.siteId));
  }

  #openHello(bytes: Buffer): ReturnType<typeof openFrame> {
    const { clusterId } = this.#components.identity;
    return openFrame(bytes, { clusterId, frameBytesMax: helloBytesMax, knows: () => true });
  }

  #welcome(connection: NamedConnection, bytes: Buffer): boolean {
    const { clock, logger } = this.#components;
    const refusal = this.#refusalOf(connection, bytes);
    connection.write(this.#hello(refusal ?? ""));
    if (refusal === undefined) return true;
    this.counters.refused++;
    // Told by the side that dials, once: a successor at the address of a dead member is no fault.
    if (refusal === otherSite) return false;
    const toldMs = this.#refusedMs.get(refusal);
    if (toldMs !== undefined && clock.elapsedMs() - toldMs < refusalAgainMs) return false;
    if (this.#refusedMs.size >= reasonsMax) this.#refusedMs.clear();
    this.#refusedMs.set(refusal, clock.elapsedMs());
    const error = raftErrors.peerRefused({ address: connection.remote, reason: refusal });
    logger.warn("raft.peer_refused", { remote: connection.remote, reason: error.message });
    return false;
  }

  // A member's disk speaks on this connection from here on, if there is nothing against it.
  #refusalOf(connection: NamedConnection, bytes: Buffer): string | undefined {
    const frame = this.#openHello(bytes);
    if (frame === "cluster") return "this is another cluster";
    if (typeof frame === "string") return `your hello has a wrong ${frame}`;
    const { siteId, diskId } = frame;
    const hello = frame.kind === "hello" ? decodeHello(frame.body) : undefined;
    // It would take the place of the connection on which its sender speaks to us.
    if (hello?.to !== undefined && hello.to !== this.#components.identity.siteId) return otherSite;
    if (hello?.self !== undefined && !this.#dials.has(siteId)) {
      const guest = { ...hello.self, siteId, diskId, removed: false };
      if (wrongName(guest, connection) === undefined) this.#components.onGuest?.(guest);
    }
    const dial = this.#dials.get(siteId);
    if (dial === undefined) return "your site is not a member here";
    const { peer } = dial;
    if (hello === undefined) return "you did not say hello";
    if (hello.versionMax < versionMin || hello.versionMin > versionMax) {
      return `you speak versions ${hello.versionMin} to ${hello.versionMax}, we ${versionMin} to ${versionMax}`;
    }
    const misnamed = wrongName(peer, connection);
    // Any other disk is only told who it is not, as the cluster forms or by whoever reads its frames.
    if (misnamed !== undefined || peer.diskId !== diskId) return misnamed;
    const copied = this.#speakers.refusalOf(diskId, hello.life);
    if (copied !== undefined) return copied;
    this.#speakers.take(diskId, hello.life, connection);
    this.#hear(siteId, hello);
    this.#leaveFormer(dial, hello);
    return undefined;
  }

  #hear(sender: Uuid, { places, isUnheard }: Hello): void {
    // Its frames pass for answers here, so only the peer can tell that ours are lost.
    const own = this.#dials.get(sender);
    if (isUnheard && own?.isUp && own.watch.shouldBeHeard(this.#components.clock.elapsedMs())) {
      this.#giveUp(own, "it says that nothing of ours arrives");
    }
    for (const [siteId, address] of places) {
      const dial = this.#dials.get(siteId);
      if (dial === undefined || dial.isUp) continue;
      // Where a third member reaches it may be of no use from here.
      if (siteId === sender || dial.addresses.said === undefined) dial.addresses.said = address;
    }
  }

  // A start that speaks has ended the ones before, also where a power cut or a network told nobody:
  // what is written to those arrives nowhere, and too little of it to look stuck soon.
  #leaveFormer(dial: Dial, { life, places }: Hello): void {
    if (life === undefined || dial.life === undefined || dial.life.mark === life.mark) return;
    dial.addresses.said = places.get(dial.peer.siteId);
    dial.connection?.destroy();
  }
}

function wrongName(peer: Member, { peerNames }: NamedConnection): string | undefined {
  if (peerNames === undefined || peerNames.includes(peer.name)) return undefined;
  return `the certificate names ${peerNames.join(", ") || "nobody"}, not ${peer.name}`;
}

/** Site and disk, as they stand in the head of a frame. */
function senderOf(frame: Buffer): Buffer {
  return frame.subarray(24, 56);
}
