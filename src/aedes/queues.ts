// Queues of clients: what was published for a client and is not acknowledged, in order of arrival.
// Aedes names a packet first by its broker and count, then, once sent, by a message id.
//
// Invariants: an entry and its body come and go in one entry of the log; changes of one packet
// happen one after the other, changes of different packets side by side. A client gets one copy
// however many of its subscriptions match; a connection is sent a packet once, and a packet keeps
// the id under which it was first sent. Where none is free it goes under Aedes's choice, which is
// not noted: the answer to that is for the packet that has the id, and this one comes again.

import { createLru, isCodedError, type Logger } from "../base/index.ts";
import { type MapWrite, mapKeyError } from "../store/index.ts";
import type { Bodies } from "./bodies.ts";
import { hasCleanStart } from "./handshake.ts";
import { formatNumber } from "./keys.ts";
import { KeyedLock, type Turn, Turns } from "./lock.ts";
import { type IdClaim, MessageIds } from "./message-ids.ts";
import { decodeEntry, encodeEntry, encodeNumber, type QueueEntry } from "./records.ts";
import type { AedesState } from "./state.ts";
import type { AedesClient, AedesPacket } from "./types.ts";

/** Receivers named in one record of the log; more make several, the body in the first. */
const receiversMax = 500;
/** Of their ids together, which the clients choose: a record has a bound. */
const idsLengthMax = 512 * 1024;

/** Where packets stand is remembered this far back; beyond, the queue is looked through. */
const placesBytesMax = 16 * 1024 * 1024;
const placeBytes = 100;

type Orders = ReadonlyMap<string, number>;

/** Broker id of packets that had none when they were stored. */
const earlyBrokerId = "flagstone";

/** Broker id of what a connection gets from its queue: its count is its order. No Aedes has it. */
const placeBrokerId = "flagstone/#";

/** What makes a publish its PUBREL, which may have none of its properties, and does not expire. */
const asRelease = { cmd: "pubrel", dup: false, properties: undefined, messageExpiry: undefined };

/** `isListed`: the name was only read from the queue, and may have been given again since. */
type Place = { readonly order: number; readonly isListed?: true };

export class Queues {
  readonly #state: AedesState;
  readonly #bodies: Bodies;
  readonly #logger: Logger;
  readonly #ids: MessageIds;
  readonly #lock = new KeyedLock();
  readonly #turns = new Turns();
  readonly #places = createLru<Place>(placesBytesMax, (_, name) => placeBytes + name.length);
  /**
   * Of each packet for as long as Aedes has it, which is their bound: a burst for many who are away
   * pushes out of `#places` what still waits in the emitter.
   */
  readonly #named = new Map<string, WeakRef<Orders>>();
  readonly #keptAlive = new WeakMap<AedesPacket, Orders>();
  readonly #gone = new FinalizationRegistry<string>((name) => {
    if (this.#named.get(name)?.deref() === undefined) this.#named.delete(name);
  });

  /** Orders of the packets that Aedes was given to send: their ids may name others. */
  readonly #givenOut = new WeakMap<AedesPacket, number>();
  /** Orders of what each connection was sent and has not finished. */
  readonly #sent = new WeakMap<AedesClient, Set<number>>();
  /** Offers under way, by name. Both connections of a takeover get one, and only one may queue it. */
  readonly #offers = new Map<string, { queued?: Promise<number> }>();

  constructor(state: AedesState, bodies: Bodies, logger: Logger) {
    this.#state = state;
    this.#bodies = bodies;
    this.#logger = logger;
    this.#ids = new MessageIds(state);
  }

  /** An id too long for a key would fail every publish to it. @throws STORE_KEY_INVALID. */
  checkClient(client: string): void {
    const error = mapKeyError(this.#entryKey(client, 0));
    if (error !== undefined) throw error;
  }

  /**
   * One copy for each client; tells where each stands. Resolves when all of it is durable. `first`
   * are writes that go along with the body, in the same entry of the log.
   */
  async enqueue(
    clients: readonly string[],
    packet: AedesPacket,
    first: MapWrite[] = [],
  ): Promise<Orders> {
    const orders = new Map<string, number>();
    const parts: Array<Promise<void>> = [];
    const { failedCount } = this.#state;
    let body = 0;
    for (const [at, part] of partsOf(clients).entries()) {
      const writes = at === 0 ? first : [];
      if (at === 0) body = this.#bodies.share(packet, part.length, writes);
      else this.#bodies.addUsers(body, part.length, writes);
      for (const client of part) {
        orders.set(client, this.#append(client, packet, body, writes));
      }
      parts.push(this.#write(writes, body));
      // Entries without their body would never be sent, and so never be cleared.
      if (this.#state.failedCount > failedCount) break;
    }
    if (parts.length === 0 && first.length > 0) parts.push(this.#write(first, undefined));
    await Promise.all(parts);
    return orders;
  }

  /** Queues what may have been sent before, with its id, in one entry of the log; tells where. */
  async restore(client: string, packet: AedesPacket, sent?: Set<number>): Promise<number> {
    const writes: MapWrite[] = [];
    const body = packet.cmd === "pubrel" ? undefined : this.#bodies.share(packet, 1, writes);
    const order = this.#state.takeNumber(writes);
    sent?.add(order);
    const { brokerId = earlyBrokerId, brokerCounter = order } = packet;
    const messageId = packet.messageId ?? undefined;
    const entry: QueueEntry =
      body === undefined
        ? releaseEntry(messageId)
        : { kind: "publish", messageId, brokerId, brokerCounter, body };
    writes.push({ key: this.#entryKey(client, order), value: encodeEntry(entry) });
    if (messageId !== undefined) {
      writes.push({ key: this.#state.keys.sent(client, messageId), value: encodeNumber(order) });
    }
    await this.#write(writes, body);
    return order;
  }

  /** The packets that stand there have this name now. */
  rename(orders: Orders, packet: AedesPacket): void {
    const { brokerId, brokerCounter } = packet;
    if (brokerId === undefined || brokerCounter === undefined) return;
    if (orders.size > 0) {
      const name = placeName("", brokerId, brokerCounter);
      this.#keptAlive.set(packet, orders);
      this.#named.set(name, new WeakRef(orders));
      this.#gone.register(orders, name);
    }
    for (const [client, order] of orders) {
      this.#places.set(placeName(client, brokerId, brokerCounter), { order });
    }
  }

  /**
   * Notes that Aedes is about to send a packet, and makes the packet say what is owed: its id is
   * the one that it had before, or a free one; what is released becomes its PUBREL. False: it is not
   * to be sent, since this connection has it or the client is done with it. Aedes offers a message
   * twice, live and from the queue, when it is published while the client connects.
   */
  async send(connection: AedesClient, packet: AedesPacket): Promise<boolean> {
    const sent = this.#sent.get(connection) ?? new Set();
    this.#sent.set(connection, sent);
    const order = await this.#noteOffer(connection, packet, sent);
    if (order === undefined) return false;
    this.#givenOut.set(packet, order);
    if (connection.connackSent !== false || hasCleanStart(connection)) return true;
    // Nothing may come before the CONNACK. The queue is read behind it, and has this packet.
    sent.delete(order);
    return false;
  }

  /** Where the packet stands, if it is now added to `sent`. */
  async #noteOffer(
    connection: AedesClient,
    packet: AedesPacket,
    sent: Set<number>,
  ): Promise<number | undefined> {
    const client = connection.id;
    const turn = this.#turns.take(client);
    const name = placeName(client, packet.brokerId ?? earlyBrokerId, packet.brokerCounter ?? 0);
    const offer = this.#offers.get(name) ?? {};
    this.#offers.set(name, offer);
    let claim: IdClaim | undefined;
    try {
      // What another Aedes brings is new: in the queue its name is one from before that one's start.
      const isOwn = packet.brokerId === connection.broker?.id;
      const known = this.#places.get(name)?.isListed ? undefined : this.#placeOf(client, packet);
      // So is that of an own one in an entry from before this start.
      const { firstNumber } = this.#state;
      const found = isOwn ? await this.#orderByName(client, packet, firstNumber) : known;
      claim = await this.#ids.claim(client, packet.messageId ?? 1);
      const freeId = claim?.messageId;
      packet.messageId = freeId ?? packet.messageId;
      await turn.before;
      const order = found ?? (offer.queued === undefined ? undefined : await offer.queued);
      if (order === undefined) {
        offer.queued = this.restore(client, { ...packet, messageId: freeId }, sent);
        turn.begun();
        return await offer.queued;
      }
      return await this.#lock.run(`${client}/${order}`, async () => {
        const entry = await this.#entryAt(client, order);
        if (entry === undefined || sent.has(order)) return undefined;
        sent.add(order);
        // What another persistence had queued may have one id twice.
        const hasId = (await this.#ids.readOrder(client, entry.messageId)) === order;
        const messageId = hasId ? entry.messageId : freeId;
        packet.messageId = messageId ?? packet.messageId;
        if (entry.kind === "release") Object.assign(packet, asRelease);
        const noted = { ...entry, messageId: hasId ? messageId : undefined };
        await this.#change(client, order, noted, { ...packet, messageId }, turn);
        return order;
      });
    } finally {
      turn.begun();
      claim?.end();
      this.#offers.delete(name);
    }
  }

  /**
   * Notes the id of a packet as it is given, or that its PUBREL takes its place. False: there is no
   * such packet. Changes of one client, here and in `send`, are made in the order of the calls,
   * since Aedes sends what it noted in that order. A message of another Aedes, or one stored just
   * before its receiver subscribed, is queued now.
   */
  async update(client: string, packet: AedesPacket): Promise<boolean> {
    const turn = this.#turns.take(client);
    try {
      const order =
        (isRelease(packet) ? undefined : await this.#orderByName(client, packet)) ??
        (await this.#ids.readOrder(client, packet.messageId));
      // Before the lock: who holds a lock waits for no turn.
      await turn.before;
      if (order === undefined) {
        if (isRelease(packet) || packet.topic === undefined) return false;
        const restored = this.restore(client, packet);
        turn.begun();
        await restored;
        return true;
      }
      return await this.#lock.run(`${client}/${order}`, async () => {
        const entry = await this.#entryAt(client, order);
        if (entry !== undefined) await this.#change(client, order, entry, packet, turn);
        return entry !== undefined;
      });
    } finally {
      turn.begun();
    }
  }

  /** REQUIRES: the lock of the entry, and that it is this turn. */
  async #change(
    client: string,
    order: number,
    entry: QueueEntry,
    packet: AedesPacket,
    turn: Turn,
  ): Promise<void> {
    const writes: MapWrite[] = [];
    const isReleased = isRelease(packet) && entry.kind === "publish";
    const { messageId } = packet;
    const changed = isRelease(packet) ? releaseEntry(messageId) : { ...entry, messageId };
    writes.push({ key: this.#entryKey(client, order), value: encodeEntry(changed) });
    await this.#ids.move(client, { before: entry.messageId, after: messageId }, order, writes);
    const write = (): Promise<void> => {
      const written = this.#write(writes, isReleased ? entry.body : undefined);
      turn.begun();
      return written;
    };
    await (isReleased ? this.#bodies.release(entry.body, writes, write) : write());
  }

  /**
   * Takes a packet out of the queue; undefined when it is not there. A packet that was never sent is
   * taken only as `packets` gave it out: Aedes also calls this for what it takes for a duplicate, be
   * it of a message that is on its way or of one that was overtaken and never sent.
   */
  async clear(connection: AedesClient, packet: AedesPacket): Promise<AedesPacket | undefined> {
    const client = connection.id;
    const order =
      this.#givenOut.get(packet) ?? (await this.#ids.readOrder(client, packet.messageId));
    if (order === undefined) return undefined;
    return this.#lock.run(`${client}/${order}`, async () => {
      const entry = await this.#entryAt(client, order);
      if (entry === undefined) return undefined;
      const cleared = await this.#packetOf(entry);
      const writes: MapWrite[] = [{ key: this.#entryKey(client, order), value: undefined }];
      await this.#ids.move(client, { before: entry.messageId, after: undefined }, order, writes);
      if (entry.kind === "release") await this.#write(writes, undefined);
      else await this.#bodies.release(entry.body, writes, () => this.#write(writes, entry.body));
      this.#sent.get(connection)?.delete(order);
      // `emptyOutgoingQueue` of Aedes puts the result into a stream that nobody reads.
      return connection.conn !== undefined && this.#givenOut.has(packet) ? undefined : cleared;
    });
  }

  /**
   * What is queued now, oldest first. What cannot be read is passed over and told. A connection gets
   * packets named by their places: their own names may be given again while they are on their way.
   */
  async *packets(reader: AedesClient): AsyncGenerator<AedesPacket> {
    const client = reader.id;
    const until = this.#state.takeNumber([]);
    const prefix = this.#state.keys.queue(client);
    for await (const { key, value } of this.#state.entries(prefix)) {
      const order = orderOf(key);
      if (order > until) return;
      try {
        const entry = this.#namedApart(client, decodeEntry(key, value), order);
        const packet = await this.#packetOf(entry);
        if (packet === undefined) continue;
        if (reader.conn === undefined) this.#remember(client, entry, order);
        else Object.assign(packet, { brokerId: placeBrokerId, brokerCounter: order });
        this.#givenOut.set(packet, order);
        yield packet;
      } catch (error) {
        if (!isCodedError(error) || error.kind !== "corrupt") throw error;
        this.#logger.error("aedes.record_skipped", { key, error });
      }
    }
  }

  #append(client: string, packet: AedesPacket, body: number, writes: MapWrite[]): number {
    const order = this.#state.takeNumber(writes);
    // Stored before Aedes counted it: its place is its name. Not under the broker that a will names.
    const { brokerCounter = order } = packet;
    const brokerId =
      packet.brokerCounter === undefined ? earlyBrokerId : (packet.brokerId ?? earlyBrokerId);
    const entry: QueueEntry = {
      kind: "publish",
      messageId: undefined,
      brokerId,
      brokerCounter,
      body,
    };
    writes.push({ key: this.#entryKey(client, order), value: encodeEntry(entry) });
    return order;
  }

  async #write(writes: readonly MapWrite[], body: number | undefined): Promise<void> {
    try {
      await this.#state.write(writes);
      if (body !== undefined) this.#bodies.settled(body);
    } catch (error) {
      if (body !== undefined) this.#bodies.settled(body, error);
      throw error;
    }
  }

  /** Undefined when the body went meanwhile. */
  async #packetOf(entry: QueueEntry): Promise<AedesPacket | undefined> {
    const { kind, messageId, brokerId, brokerCounter, body } = entry;
    if (kind === "release") return { cmd: "pubrel", messageId };
    const packet = await this.#bodies.read(body);
    if (packet === undefined) return undefined;
    return queuedPacket(packet, { messageId, brokerId, brokerCounter });
  }

  async #entryAt(client: string, order: number): Promise<QueueEntry | undefined> {
    const key = this.#entryKey(client, order);
    const found = await this.#state.get(key);
    return found === undefined ? undefined : decodeEntry(key, found.value);
  }

  // -------------------------------------------------------------- where packets stand

  /** As far as it is known without a read. */
  #placeOf(client: string, { brokerId, brokerCounter }: AedesPacket): number | undefined {
    if (typeof brokerId !== "string" || brokerCounter === undefined) return undefined;
    if (brokerId === placeBrokerId) return brokerCounter;
    const place = this.#places.get(placeName(client, brokerId, brokerCounter));
    if (place !== undefined) return place.order;
    const orders = this.#named.get(placeName("", brokerId, brokerCounter))?.deref();
    return orders?.get(client);
  }

  async #orderByName(
    client: string,
    packet: AedesPacket,
    orderMin = 0,
  ): Promise<number | undefined> {
    const { brokerId, brokerCounter } = packet;
    if (typeof brokerId !== "string" || brokerCounter === undefined) return undefined;
    const known = this.#placeOf(client, packet);
    if (known !== undefined && known >= orderMin) return known;
    for await (const { key, value } of this.#state.entries(this.#state.keys.queue(client))) {
      if (orderOf(key) < orderMin) continue;
      const entry = decodeEntry(key, value);
      if (entry.brokerId === brokerId && entry.brokerCounter === brokerCounter) return orderOf(key);
    }
    return undefined;
  }

  /** An Aedes with a fixed id counts anew at each start: a name that is taken yields to the place. */
  #namedApart(client: string, entry: QueueEntry, order: number): QueueEntry {
    const { brokerId, brokerCounter } = entry;
    if (brokerId === undefined) return entry;
    const known = this.#places.get(placeName(client, brokerId, brokerCounter));
    if (known === undefined || known.order === order) return entry;
    return { ...entry, brokerId: earlyBrokerId, brokerCounter: order };
  }

  #remember(client: string, entry: QueueEntry, order: number): void {
    const { brokerId, brokerCounter } = entry;
    if (brokerId === undefined) return;
    const name = placeName(client, brokerId, brokerCounter);
    if (this.#places.get(name) === undefined) this.#places.set(name, { order, isListed: true });
  }

  #entryKey(client: string, order: number): string {
    return this.#state.keys.queue(client) + formatNumber(order);
  }
}

/** Each client once. */
function partsOf(clients: readonly string[]): string[][] {
  const parts: string[][] = [];
  let length = 0;
  for (const client of new Set(clients)) {
    const last = parts.at(-1);
    length += client.length;
    if (last !== undefined && last.length < receiversMax && length <= idsLengthMax) {
      last.push(client);
    } else {
      parts.push([client]);
      length = client.length;
    }
  }
  return parts;
}

/** A packet as Aedes sends it on: what every delivery has, and how this one is called. */
export function queuedPacket(
  body: AedesPacket,
  { messageId, brokerId, brokerCounter }: Omit<QueueEntry, "kind" | "body">,
): AedesPacket {
  return {
    cmd: "publish",
    payload: Buffer.alloc(0),
    qos: 0,
    retain: false,
    dup: false,
    ...body,
    messageId,
    brokerId,
    brokerCounter,
  };
}

export function releaseEntry(messageId: number | undefined): QueueEntry {
  return { kind: "release", messageId, brokerId: undefined, brokerCounter: 0, body: 0 };
}

function placeName(client: string, brokerId: string, brokerCounter: number): string {
  return `${client}\0${brokerId}\0${brokerCounter}`;
}

function orderOf(key: string): number {
  return Number.parseInt(key.slice(key.lastIndexOf("/") + 1), 16);
}

function isRelease({ cmd }: AedesPacket): boolean {
  return cmd !== "publish" && cmd !== undefined;
}
