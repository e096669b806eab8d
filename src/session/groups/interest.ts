// What one client's durable subscriptions are counted with beside their rows: plain filters at the
// store while their rows are on their way, shared ones at their groups, which count once for all
// members.

import type { InterestFace, Positions } from "../../store/index.ts";
import { type Groups, sharedTopicFilter } from "./member.ts";

export interface Interest {
  /** False: above QoS 0 it would make one shared group too many. */
  admits(filter: string): boolean;
  /** A filter is to be written: it counts from now on, until `release`. */
  hold(filter: string, start: Positions): void;
  /** Its row says whether it counts. */
  release(filter: string): void;
  /** The client becomes a durable member of the group of a shared filter. */
  join(filter: string, start: Positions): void;
  /** It is none any more. */
  leave(filter: string): void;
  /** Resolves when what `join` made is durable; undefined when there is nothing to wait for. */
  settled(filter: string): Promise<void> | undefined;
}

type InterestParts = {
  readonly store: { readonly interest: InterestFace };
  readonly groups: Groups;
};

export function interestOf(parts: InterestParts, clientId: string): Interest {
  return new ClientInterest(parts, clientId);
}

class ClientInterest implements Interest {
  readonly #parts: InterestParts;
  readonly #clientId: string;

  constructor(parts: InterestParts, clientId: string) {
    this.#parts = parts;
    this.#clientId = clientId;
  }

  admits(filter: string): boolean {
    return !isShared(filter) || this.#parts.groups.admits(filter);
  }

  hold(filter: string, start: Positions): void {
    if (isShared(filter)) this.#parts.groups.expectRow?.(filter);
    else this.#parts.store.interest.add(filter, start);
  }

  release(filter: string): void {
    if (isShared(filter)) this.#parts.groups.rowSettled?.(filter);
    else this.#parts.store.interest.remove(filter);
  }

  join(filter: string, start: Positions): void {
    if (isShared(filter)) this.#parts.groups.addInterest(this.#clientId, filter, start);
  }

  leave(filter: string): void {
    if (isShared(filter)) this.#parts.groups.removeInterest(this.#clientId, filter);
  }

  settled(filter: string): Promise<void> | undefined {
    return isShared(filter) ? this.#parts.groups.created(filter) : undefined;
  }
}

function isShared(filter: string): boolean {
  return sharedTopicFilter(filter) !== undefined;
}
