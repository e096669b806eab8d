// Between a client's SUBSCRIBEs and their path, where hooks decide filter by filter. SUBSCRIBE and
// UNSUBSCRIBE keep their order. What needs no waiting goes on at once, before the client's next packet
// is read; of what waits the path is told, so that no PUBLISH overtakes it. When the connection ends,
// what waits is dropped: nobody has acknowledged it.

import { toError } from "../../base/index.ts";
import {
  type ReasonCode,
  reason,
  type SubscribeRequest,
  type UnsubscribeRequest,
} from "../../mqtt/index.ts";
import type { SubscribePath } from "../subscribe-path.ts";
import type { Decided, HookRunner } from "./runner.ts";
import type { HookClient, HookSubscription } from "./types.ts";

export type SubscribeGateParts = {
  readonly hooks: HookRunner;
  readonly client: HookClient;
  readonly path: Pick<SubscribePath, "subscribe" | "unsubscribe" | "expect" | "blocked">;
  readonly waitingMax: number;
  readonly hasEnded: () => boolean;
  readonly blockedChanged: () => void;
  readonly failed: (error: Error) => void;
};

type Waiting = (
  | { readonly kind: "subscribe"; readonly request: SubscribeRequest }
  | { readonly kind: "unsubscribe"; readonly request: UnsubscribeRequest }
) & {
  /** Of `SubscribePath.expect`. */
  arrived?: () => void;
};

export class SubscribeGate {
  readonly #parts: SubscribeGateParts;
  readonly #waiting: Waiting[] = [];

  constructor(parts: SubscribeGateParts) {
    this.#parts = parts;
  }

  get blocked(): boolean {
    return this.#waiting.length >= this.#parts.waitingMax || this.#parts.path.blocked;
  }

  subscribe(request: SubscribeRequest): void {
    this.#add({ kind: "subscribe", request });
  }

  unsubscribe(request: UnsubscribeRequest): void {
    this.#add({ kind: "unsubscribe", request });
  }

  #add(waiting: Waiting): void {
    const { path, failed, blockedChanged } = this.#parts;
    if (this.#waiting.push(waiting) === 1) {
      // A hook's error is a refusal already: this one is ours.
      this.#passAll().catch((error: unknown) => failed(toError(error)));
    }
    if (this.#waiting.length === 0) return;
    waiting.arrived = path.expect(waiting.request);
    if (this.blocked) blockedChanged();
  }

  /** Without a turn, up to the first hook that answers with a promise. */
  async #passAll(): Promise<void> {
    const { hooks, client, path, hasEnded, blockedChanged } = this.#parts;
    for (let first = this.#waiting[0]; first && !hasEnded(); first = this.#waiting[0]) {
      if (first.kind === "unsubscribe") path.unsubscribe(first.request);
      else {
        const decisions: Array<Decided<HookSubscription>> = [];
        for (const { filter, text, options } of first.request.filters) {
          const value = Object.freeze({ filter: text, qos: options.qos });
          const decided = filter ? hooks.authorizeSubscribe(client, value) : { value };
          decisions.push(decided instanceof Promise ? await decided : decided);
        }
        path.subscribe(lowered(first.request, decisions), decisions.map(refusalOf));
      }
      const wasBlocked = this.blocked;
      this.#waiting.shift();
      first.arrived?.();
      if (wasBlocked) blockedChanged();
    }
  }
}

function lowered(
  request: SubscribeRequest,
  decisions: ReadonlyArray<Decided<HookSubscription>>,
): SubscribeRequest {
  const filters = request.filters.map((wanted, at) => {
    const decided = decisions[at];
    if (decided === undefined || "refusal" in decided) return wanted;
    return { ...wanted, options: { ...wanted.options, qos: decided.value.qos } };
  });
  return { ...request, filters };
}

function refusalOf(decided: Decided<HookSubscription>): ReasonCode | undefined {
  if (!("refusal" in decided)) return undefined;
  return decided.refusal === "refused" ? reason.notAuthorized : reason.implementationSpecificError;
}
