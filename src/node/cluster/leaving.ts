// A node that goes, for a while or for good, while its clients are connected.
//
// At a stop leaderships are handed over first, so that clients that go elsewhere find a cluster at
// rest; meanwhile nobody is let in. An evacuation, which is for good, sends the clients away at a rate,
// and lets them in again when it is taken back. A node that hears that it was forgotten sends them away
// too: no other node speaks to it any more.

import type { Cancel } from "../../base/index.ts";
import type { Broker } from "../../broker/index.ts";
import type { ClusterNode } from "../../cluster/index.ts";
import type { AssembleContext } from "../assemble.ts";
import { drainMs, isAlone } from "./store-node.ts";

const lookMs = 250;

export class Leaving {
  readonly #context: AssembleContext;
  readonly #member: ClusterNode;
  readonly #broker: Broker;
  #isClosed = false;
  #cancel: Cancel | undefined;

  constructor(context: AssembleContext, member: ClusterNode, broker: Broker) {
    this.#context = context;
    this.#member = member;
    this.#broker = broker;
    this.#plan();
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#cancel?.();
    if (isAlone(this.#member)) return;
    if (!this.#broker.isLeaving) await this.#broker.shutDoor(false);
    await this.#member.controller.drain(drainMs);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #plan(): void {
    const { clock, logger } = this.#context.components;
    this.#cancel = clock.schedule(lookMs, () => {
      this.#look()
        .catch((error: unknown) => logger.error("cluster.clients_not_moved", { error }))
        .finally(() => {
          if (!this.#isClosed) this.#plan();
        });
    });
  }

  async #look(): Promise<void> {
    const { roster, node } = this.#member;
    const state = roster.roster.sites.get(node)?.state;
    const isLeaving = state === "evacuating" || state === "left";
    const wasLeaving = this.#broker.isLeaving;
    if (isLeaving && !wasLeaving) await this.#broker.shutDoor(true);
    this.#broker.isLeaving = isLeaving;
    if (wasLeaving && !isLeaving) this.#broker.openDoor();
    const perLook = (this.#context.settings.cluster.moveRate * lookMs) / 1_000;
    if (isLeaving) this.#broker.moveSome(Math.ceil(perLook));
  }
}
