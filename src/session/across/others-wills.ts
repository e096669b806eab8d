// What a CONNECT at a node of a cluster does about wills that its client has left at other nodes
// (decision 103).
//
// Keeps: they go out before CONNACK, unless their node answers or `takeoverWait` is over. The retained
// messages of a client that was let in all the same wait for them: "offline" is not its last word.

import { isCodedError, sleep } from "../../base/index.ts";
import type { MapShard } from "../../store/index.ts";
import type { SessionContext } from "../context.ts";
import type { Owner } from "../core/records.ts";
import type { KeptWills } from "../kept-wills.ts";
import { sessionKeys } from "../keys.ts";
import type { SessionNodes } from "../nodes.ts";
import type { Turnstile } from "../turnstile.ts";
import type { WillFirer } from "../wills.ts";

export type OthersWillsParts = {
  readonly context: SessionContext;
  readonly nodes: SessionNodes;
  readonly turnstile: Turnstile;
  readonly wills: WillFirer;
  readonly keptWills: KeptWills;
};

type Waiting = { readonly clientId: string; readonly isStopped: boolean };

const aliveKind = "session.alive";
/** Between two looks at a mark that another node is busy with: about as long as its writes take. */
const markLookMs = 20;
/** With a majority, a will that is not out by then cannot be published now: its client goes on. */
const formerWaitMs = 10_000;

export class OthersWills {
  readonly #parts: OthersWillsParts;
  /** Sessions whose retained messages need not wait any more. */
  readonly #cleared = new WeakSet<object>();
  #isStopped = false;

  constructor(parts: OthersWillsParts) {
    this.#parts = parts;
    parts.nodes.handle(aliveKind, () => new Uint8Array());
  }

  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Its client is here now: what failed nodes have left is marked, and so goes out before all that it
   * publishes. A node that answers knows better how its connection ended.
   * REQUIRES: the client's turn, behind a barrier.
   */
  async markLeft(clientId: string): Promise<void> {
    const { context, keptWills, wills } = this.#parts;
    const shard = context.store.state(clientId);
    if (await keptWills.markLeft(clientId, async (owner) => !(await this.#answers(owner)))) return;
    if (await this.#othersPublished(shard, clientId)) return;
    // Its node has died too, or waits for an election: then this attempt waits with it, and may lose.
    await wills.finishPending(clientId);
    await this.#othersPublished(shard, clientId);
  }

  /**
   * Resolves when no will of an earlier connection is owed; undefined once that is known.
   * Rejects as a barrier does, while one is owed and there is no majority.
   */
  afterFormer(session: Waiting): Promise<void> | undefined {
    if (this.#cleared.has(session)) return undefined;
    return this.#awaitFormer(session).then(() => void this.#cleared.add(session));
  }

  /** Not beyond its connection: wills wait for what that has published. */
  async #awaitFormer(session: Waiting): Promise<void> {
    const { clientId } = session;
    const { context, keptWills, wills } = this.#parts;
    const { clock } = context;
    const shard = context.store.state(clientId);
    const { firePrefix } = sessionKeys(clientId);
    // In this order: a row is exchanged for a mark.
    const isOwed = async (): Promise<boolean> =>
      wills.hasUnstored(clientId) ||
      (await keptWills.hasFormer(clientId)) ||
      (await shard.list(firePrefix, { countMax: 1 })).length > 0;
    if (session.isStopped || !(await isOwed())) return;
    await shard.barrier();
    this.#hasten(clientId);
    const endMs = clock.elapsedMs() + formerWaitMs;
    while (!this.#isStopped && !session.isStopped && (await isOwed())) {
      if (clock.elapsedMs() >= endMs) return shard.barrier();
      await sleep(clock, markLookMs);
    }
  }

  /** Nobody waits for it: a close may have the client's turn, and wait for its puts. */
  #hasten(clientId: string): void {
    const { context, turnstile, wills } = this.#parts;
    const fire = async (): Promise<void> => {
      if (!this.#isStopped) await this.markLeft(clientId);
      if (!this.#isStopped) await wills.finishPending(clientId);
    };
    turnstile.run(clientId, fire).catch((error: unknown) => {
      context.logger.warn("session.will_failed", { clientId, error });
    });
  }

  /** A CONNECT that fought for a mark could lose, and go on while the will is still to come. */
  async #othersPublished(shard: MapShard, clientId: string): Promise<boolean> {
    const { clock, settings } = this.#parts.context;
    const { firePrefix } = sessionKeys(clientId);
    const endMs = clock.elapsedMs() + settings.takeoverWaitMs;
    while ((await shard.list(firePrefix, { countMax: 1 })).length > 0) {
      if (this.#isStopped || clock.elapsedMs() >= endMs) return false;
      await sleep(clock, markLookMs);
    }
    return true;
  }

  async #answers({ node, start }: Owner): Promise<boolean> {
    const { nodes, context } = this.#parts;
    if (nodes.startOf(node) !== start) return false;
    try {
      await nodes.ask(node, aliveKind, new Uint8Array(), context.settings.takeoverWaitMs);
      return true;
    } catch (error) {
      if (!isCodedError(error)) throw error;
      context.counters.peersUnanswered++;
      return false;
    }
  }
}
