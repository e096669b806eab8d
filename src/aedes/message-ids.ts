// Message ids of what is queued for clients: which packet an id names, and which id is free.
//
// Aedes counts ids from a random number at each connection, whatever an earlier one left unfinished.
// A client takes a second QoS 2 message under an id for a repeat, and an ack would clear the wrong one.

import type { MapWrite } from "../store/index.ts";
import { decodeNumber, encodeNumber } from "./records.ts";
import type { AedesState } from "./state.ts";

const idMax = 65_535;

/** Far from the ids that Aedes gives next, and prime to `idMax`. */
const idStride = 20_011;

/** Each try is a read. Aedes keeps no window, so all ids may be taken. */
const triesMax = 16;

/** Nobody else is offered the id until `end`, which is due when its write has ended. */
export type IdClaim = { readonly messageId: number; end(): void };

export class MessageIds {
  readonly #state: AedesState;
  /** Keys of ids that the store may not show yet. */
  readonly #claimed = new Set<string>();

  constructor(state: AedesState) {
    this.#state = state;
  }

  /** Where the packet stands that was sent under this id. */
  async readOrder(client: string, messageId: number | undefined): Promise<number | undefined> {
    if (typeof messageId !== "number") return undefined;
    const key = this.#state.keys.sent(client, messageId);
    const found = await this.#state.get(key);
    return found === undefined ? undefined : decodeNumber(key, found.value);
  }

  /** The wanted id, or another where a packet has it. Undefined: none was found free. */
  async claim(client: string, wanted: number): Promise<IdClaim | undefined> {
    for (let tries = 0; tries < triesMax; tries++) {
      const messageId = ((wanted - 1 + tries * idStride) % idMax) + 1;
      const key = this.#state.keys.sent(client, messageId);
      if (this.#claimed.has(key)) continue;
      this.#claimed.add(key);
      let isFree = false;
      try {
        isFree = (await this.#state.get(key)) === undefined;
      } finally {
        if (!isFree) this.#claimed.delete(key);
      }
      if (isFree) return { messageId, end: () => void this.#claimed.delete(key) };
    }
    return undefined;
  }

  /** Where two packets are given one id after all, it names the newer one. */
  async move(
    client: string,
    { before, after }: { before: number | undefined; after: number | undefined },
    order: number,
    writes: MapWrite[],
  ): Promise<void> {
    if (before === after) return;
    const { keys } = this.#state;
    if (before !== undefined && (await this.readOrder(client, before)) === order) {
      writes.push({ key: keys.sent(client, before), value: undefined });
    }
    if (after !== undefined) {
      writes.push({ key: keys.sent(client, after), value: encodeNumber(order) });
    }
  }
}
