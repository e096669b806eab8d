// Packets that came at QoS 2 and are not released: what tells a repeat from a new one. Their bodies
// are those of the deliveries, kept once.
//
// Invariant: `removeAll` takes what was asked for before it, stored yet or not, and nothing that is
// asked for behind it. An id that it left would make the next session's message a repeat.

import { isCodedError, type Logger } from "../base/index.ts";
import type { MapWrite } from "../store/index.ts";
import type { Bodies } from "./bodies.ts";
import { aedesErrors } from "./errors.ts";
import { KeyedLock, TasksUnderWay, type Turn } from "./lock.ts";
import { queuedPacket, releaseEntry } from "./queues.ts";
import { decodeEntry, encodeEntry, type QueueEntry } from "./records.ts";
import type { AedesState } from "./state.ts";
import type { AedesPacket } from "./types.ts";

export class Inbox {
  readonly #state: AedesState;
  readonly #bodies: Bodies;
  readonly #logger: Logger;
  readonly #lock = new KeyedLock();
  /** The tasks of the lock, by client. */
  readonly #underWay = new TasksUnderWay();
  /** Calls of `removeAll`, by client. */
  readonly #cleanings = new KeyedLock();

  constructor(state: AedesState, bodies: Bodies, logger: Logger) {
    this.#state = state;
    this.#bodies = bodies;
    this.#logger = logger;
  }

  /** Replaces what came before under the same id. */
  store(client: string, packet: AedesPacket): Promise<void> {
    const { messageId = 0, brokerId, brokerCounter = 0 } = packet;
    const key = this.#state.keys.inbound(client, messageId);
    return this.#inTurn(client, key, async () => {
      const before = await this.#entry(key);
      const writes: MapWrite[] = [];
      const write = (): Promise<void> => {
        const body = this.#bodies.share(packet, 1, writes);
        const entry: QueueEntry = { kind: "publish", messageId, brokerId, brokerCounter, body };
        writes.push({ key, value: encodeEntry(entry) });
        const bodies = before === undefined ? [body] : [body, before.body];
        return this.#settle(bodies, () => this.#state.write(writes));
      };
      await (before === undefined ? write() : this.#bodies.release(before.body, writes, write));
    });
  }

  /**
   * Stores a packet along with what `storeRest` writes besides, in one entry; undefined when it came
   * before. `writes` of the packet are handed on, and `storeRest` resolves when they are durable; it is
   * called, and has to give them to the store, in the order of the turns.
   */
  storeWith<T>(
    client: string,
    packet: AedesPacket,
    turn: Turn,
    storeRest: (writes: MapWrite[]) => Promise<T>,
  ): Promise<T | undefined> {
    const { messageId = 0, brokerId, brokerCounter = 0 } = packet;
    const key = this.#state.keys.inbound(client, messageId);
    return this.#inTurn(client, key, async () => {
      try {
        const known = await this.#entry(key);
        await turn.before;
        if (known !== undefined) return undefined;
        const writes: MapWrite[] = [];
        const body = this.#bodies.share(packet, 1, writes);
        const entry: QueueEntry = { kind: "publish", messageId, brokerId, brokerCounter, body };
        writes.push({ key, value: encodeEntry(entry) });
        const stored = this.#settle([body], () => storeRest(writes));
        turn.begun();
        return await stored;
      } finally {
        turn.begun();
      }
    });
  }

  /** @throws AEDES_PACKET_UNKNOWN. */
  async get(client: string, { messageId = 0 }: AedesPacket): Promise<AedesPacket> {
    const cleaning = this.#cleanings.lastOf(client);
    if (cleaning !== undefined) await Promise.allSettled([cleaning]);
    const entry = await this.#entry(this.#state.keys.inbound(client, messageId));
    const packet = entry === undefined ? undefined : await this.#bodies.read(entry.body);
    if (entry === undefined || packet === undefined) throw unknown(client, messageId);
    return queuedPacket(packet, entry);
  }

  /** Message ids of what a client has here, behind the calls for it that are under way. */
  async listIds(client: string): Promise<number[]> {
    await Promise.allSettled([this.#underWay.ended(client), this.#cleanings.lastOf(client)]);
    const prefix = this.#state.keys.inbox(client);
    return Array.fromAsync(this.#state.entries(prefix), ({ key }) =>
      Number(key.slice(prefix.length)),
    );
  }

  /** @throws AEDES_PACKET_UNKNOWN. */
  remove(client: string, { messageId = 0 }: AedesPacket): Promise<void> {
    const key = this.#state.keys.inbound(client, messageId);
    return this.#inTurn(client, key, async () => {
      if (!(await this.#remove(key))) throw unknown(client, messageId);
    });
  }

  removeAll(client: string): Promise<void> {
    const prefix = this.#state.keys.inbox(client);
    const earlier = this.#underWay.ended(client);
    return this.#cleanings.run(client, async () => {
      await earlier;
      const keys: string[] = [];
      for await (const { key } of this.#state.entries(prefix)) keys.push(key);
      await Promise.all(keys.map((key) => this.#remove(key)));
    });
  }

  /** Behind earlier calls for its key, and behind a `removeAll` of its client. */
  #inTurn<T>(client: string, key: string, task: () => Promise<T>): Promise<T> {
    const cleaning = this.#cleanings.lastOf(client);
    const begin = cleaning === undefined ? task : () => cleaning.then(task, task);
    const done = this.#lock.run(key, begin);
    this.#underWay.add(client, done);
    return done;
  }

  /** False: it is not there. */
  async #remove(key: string): Promise<boolean> {
    const entry = await this.#entry(key);
    if (entry === undefined) return false;
    const writes: MapWrite[] = [{ key, value: undefined }];
    const write = () => this.#settle([entry.body], () => this.#state.write(writes));
    await this.#bodies.release(entry.body, writes, write);
    return true;
  }

  /** A damaged one has no body, and can be replaced or removed. */
  async #entry(key: string): Promise<QueueEntry | undefined> {
    const found = await this.#state.get(key);
    try {
      return found === undefined ? undefined : decodeEntry(key, found.value);
    } catch (error) {
      if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      this.#logger.error("aedes.record_skipped", { key, error });
      return releaseEntry(undefined);
    }
  }

  async #settle<T>(bodies: readonly number[], write: () => Promise<T>): Promise<T> {
    try {
      const result = await write();
      for (const body of bodies) this.#bodies.settled(body);
      return result;
    } catch (error) {
      for (const body of bodies) this.#bodies.settled(body, error);
      throw error;
    }
  }
}

function unknown(client: string, messageId: number): Error {
  return aedesErrors.packetUnknown({ client, packet: messageId });
}
