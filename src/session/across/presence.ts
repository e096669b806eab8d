// Which nodes use a client id. Nothing of it is stored: a session in memory is known to its node alone,
// so at each CONNECT the others are asked, all client ids of a turn at once.
//
// Keeps: of two connections that come at the same time at two nodes one gives way, the earlier by the
// clocks of their nodes, then the one of the lower node: both nodes know both, since each counts its
// own as coming before it asks. A connection that is in always gives way to one that comes.
// Who cannot be asked is passed over; when it is reached again, both say which client ids they use, and
// the later connection stays. One that stays reached, and was busy or slow, is told until it answers.

import { isCodedError, toError } from "../../base/index.ts";
import type { SessionContext } from "../context.ts";
import {
  type Arrival,
  arrivalsEnd,
  decodeArrivals,
  encodeArrivals,
  presence,
} from "../core/node-words.ts";
import type { SessionNodes } from "../nodes.ts";

export type PresenceParts = {
  readonly context: SessionContext;
  readonly nodes: SessionNodes;
  /** When the connection came that uses it here; undefined: none does. */
  readonly arrivedUs: (clientId: string) => number | undefined;
  /** Client ids that sessions in memory use here. */
  readonly inMemory: () => Iterable<Arrival>;
  /** Another node has a later connection. */
  readonly displaced: (clientId: string) => void;
};

export type Coming = Arrival & {
  isOvertaken: boolean;
  /** Told when it is. */
  onOvertaken: () => void;
  /** Nodes that have not answered a question about it. */
  readonly passedOver: number[];
};

type Question = { readonly coming: Coming; told(nodes: readonly number[]): void };

const whoKind = "session.who";
const mineKind = "session.mine";
/** Many round trips: a full window to a peer has had time to empty. */
const tellAgainMs = 1_000;

export class Presence {
  readonly #parts: PresenceParts;
  readonly #coming = new Map<string, Coming>();
  /** By node: client ids in use here that it may not have heard of. Each entry has a timer. */
  readonly #untold = new Map<number, Set<string>>();
  #questions: Question[] = [];

  constructor(parts: PresenceParts) {
    this.#parts = parts;
    parts.nodes.handle(whoKind, (from, bytes) => this.#answer(bytes, from));
    parts.nodes.handle(mineKind, (from, bytes) => this.#compare(bytes, from));
  }

  /** From now on others hear of it. One of a client at a time. */
  comes(clientId: string): Coming {
    const arrivedUs = this.#parts.context.clock.wallUs();
    const onOvertaken = (): void => undefined;
    const coming = { clientId, arrivedUs, isOvertaken: false, onOvertaken, passedOver: [] };
    this.#coming.set(clientId, coming);
    return coming;
  }

  left(coming: Coming): void {
    this.#coming.delete(coming.clientId);
    for (const node of coming.passedOver) this.#tellLater(node, coming.clientId);
  }

  /**
   * What an arrival at another node may ask for here now: the session that is attached, and that of a
   * connection which comes, unless it is later. One that comes afterwards is none of its business.
   */
  claimable(theirs: Arrival, from: number): (arrivedUs: number) => boolean {
    const own = this.#parts.arrivedUs(theirs.clientId);
    const coming = this.#coming.get(theirs.clientId);
    const yields = coming !== undefined && !this.#isLater(coming.arrivedUs, theirs.arrivedUs, from);
    return (arrivedUs) => arrivedUs === own || (yields && arrivedUs === coming.arrivedUs);
  }

  /** Nodes that use the client id of one that comes; it may be overtaken when this resolves. */
  users(coming: Coming): Promise<readonly number[]> {
    return new Promise((resolve) => {
      this.#questions.push({ coming, told: resolve });
      if (this.#questions.length === 1) this.#parts.context.clock.soon(() => this.#askAll());
    });
  }

  /** A peer that was not reached may have let the same client ids in. */
  settle(node: number): void {
    void this.#tell(node, [...this.#parts.inMemory()]);
  }

  // -------------------------------------------------------------- telling

  async #tell(node: number, all: readonly Arrival[]): Promise<void> {
    let at = 0;
    try {
      while (at < all.length) {
        const to = arrivalsEnd(all, at);
        await this.#tellPage(node, all.slice(at, to));
        at = to;
      }
    } catch (error) {
      this.#parts.context.logger.warn("session.presence_failed", { node, error });
      for (const { clientId } of all.slice(at)) this.#tellLater(node, clientId);
    }
  }

  #tellLater(node: number, clientId: string): void {
    const { nodes, context } = this.#parts;
    // One that is lost is told when it is reached again.
    if (nodes.startOf(node) === undefined) return;
    const clientIds = this.#untold.get(node) ?? new Set();
    clientIds.add(clientId);
    if (this.#untold.has(node)) return;
    this.#untold.set(node, clientIds);
    context.clock.schedule(tellAgainMs, () => {
      this.#untold.delete(node);
      const arrivals = [...clientIds].flatMap((id) => {
        // One that comes asks by itself, and its session does not know its time yet.
        const arrivedUs = this.#coming.has(id) ? undefined : this.#parts.arrivedUs(id);
        return arrivedUs === undefined ? [] : [{ clientId: id, arrivedUs }];
      });
      void this.#tell(node, arrivals);
    });
  }

  async #tellPage(node: number, page: readonly Arrival[]): Promise<void> {
    const { nodes, displaced, context } = this.#parts;
    const timeoutMs = context.settings.takeoverWaitMs;
    const answer = await nodes.ask(node, mineKind, encodeArrivals(page), timeoutMs);
    for (const [index, { clientId, arrivedUs }] of page.entries()) {
      const isSame = this.#parts.arrivedUs(clientId) === arrivedUs;
      if (answer[index] === presence.later && isSame) displaced(clientId);
    }
  }

  // -------------------------------------------------------------- asking

  #askAll(): void {
    const questions = this.#questions.splice(0);
    const arrivals = questions.map(({ coming }) => coming);
    for (let at = 0, to = 0; at < questions.length; at = to) {
      to = arrivalsEnd(arrivals, at);
      this.#ask(questions.slice(at, to)).catch((error: unknown) => {
        this.#parts.context.logger.error("session.presence_failed", { error: toError(error) });
      });
    }
  }

  async #ask(questions: readonly Question[]): Promise<void> {
    const { nodes, context } = this.#parts;
    const bytes = encodeArrivals(questions.map(({ coming }) => coming));
    const users = questions.map((): number[] => []);
    const asking = nodes.peers().map(async (node) => {
      let answer: Uint8Array;
      try {
        answer = await nodes.ask(node, whoKind, bytes, context.settings.takeoverWaitMs);
      } catch (error) {
        if (!isCodedError(error)) throw error;
        context.counters.peersUnanswered++;
        for (const { coming } of questions) coming.passedOver.push(node);
        return;
      }
      for (const [index, { coming }] of questions.entries()) {
        if (answer[index] === presence.here) users[index]?.push(node);
        if (answer[index] === presence.later) overtake(coming);
      }
    });
    await Promise.all(asking).finally(() => {
      for (const [index, { told }] of questions.entries()) told(users[index] ?? []);
    });
  }

  // -------------------------------------------------------------- answering

  #answer(bytes: Uint8Array, from: number): Uint8Array {
    const asked = decodeArrivals(bytes) ?? [];
    return Uint8Array.from(asked, (theirs) => {
      const coming = this.#coming.get(theirs.clientId);
      if (coming === undefined) {
        const isHere = this.#parts.arrivedUs(theirs.clientId) !== undefined;
        return isHere ? presence.here : presence.none;
      }
      if (this.#isLater(coming.arrivedUs, theirs.arrivedUs, from)) return presence.later;
      overtake(coming);
      return presence.here;
    });
  }

  #compare(bytes: Uint8Array, from: number): Uint8Array {
    const theirs = decodeArrivals(bytes) ?? [];
    return Uint8Array.from(theirs, ({ clientId, arrivedUs }) => {
      const own = this.#parts.arrivedUs(clientId);
      if (own === undefined) return presence.none;
      // A session that has just been attached does not know its time yet.
      const ownUs = own > 0 ? own : (this.#coming.get(clientId)?.arrivedUs ?? 0);
      if (this.#isLater(ownUs, arrivedUs, from)) return presence.later;
      this.#parts.displaced(clientId);
      return presence.none;
    });
  }

  #isLater(ownUs: number, theirUs: number, theirNode: number): boolean {
    return ownUs === theirUs ? this.#parts.nodes.node > theirNode : ownUs > theirUs;
  }
}

function overtake(coming: Coming): void {
  coming.isOvertaken = true;
  coming.onOvertaken();
}
