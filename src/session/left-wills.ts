// Wills of sessions in memory that an earlier start of a node by itself has left (decision 103).
//
// Keeps
// - Such a will goes out before the CONNACK of its client, or when the grace is over.
// - No other client costs a read, and none is kept away by a will that cannot be marked.

import { settlesWithin } from "../base/index.ts";
import type { MapShard } from "../store/index.ts";
import type { SessionContext } from "./context.ts";
import type { KeptWills } from "./kept-wills.ts";
import { allEnded } from "./lanes.ts";
import type { Turnstile } from "./turnstile.ts";
import type { WillFirer } from "./wills.ts";

export type LeftWillsParts = {
  readonly context: SessionContext;
  readonly kept: KeptWills;
  readonly turnstile: Turnstile;
  readonly wills: WillFirer;
};

export class LeftWills {
  readonly #parts: LeftWillsParts;
  /** At most as many as were connected. */
  readonly #clientIds = new Set<string>();

  constructor(parts: LeftWillsParts) {
    this.#parts = parts;
  }

  /** REQUIRES: nobody has connected yet. */
  async load(shard: MapShard): Promise<void> {
    for (const clientId of await this.#parts.kept.listClients(shard)) this.#clientIds.add(clientId);
  }

  has(clientId: string): boolean {
    return this.#clientIds.has(clientId);
  }

  /** Its client is back. What fails waits for `fireAll`. REQUIRES: the client's turn. */
  async fire(clientId: string): Promise<void> {
    const { context, kept, turnstile, wills } = this.#parts;
    const { clock, settings, logger } = context;
    const marking = kept.markLeft(clientId, async () => true);
    const finish = async (): Promise<void> => {
      await wills.finishMarked(clientId);
      this.#clientIds.delete(clientId);
    };
    const failed = (error: unknown): void =>
      logger.warn("session.will_failed", { clientId, error });
    try {
      if (await settlesWithin(clock, settings.takeoverWaitMs, marking)) await finish();
      else marking.then(() => turnstile.run(clientId, finish)).catch(failed);
    } catch (error) {
      failed(error);
    }
  }

  /** The grace is over. Rejects when a will is left. */
  async fireAll(): Promise<void> {
    if (this.#clientIds.size === 0) return;
    const { context, kept } = this.#parts;
    const sweep = (shard: MapShard): Promise<void> =>
      kept.sweep(shard, ({ start }) => start !== kept.owner.start);
    await allEnded(context.store.stateShards.map(sweep));
    this.#clientIds.clear();
  }
}
