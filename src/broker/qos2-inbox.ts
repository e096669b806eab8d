// Packet ids of QoS 2 messages that a client has sent and not yet released, by which a message is
// told from its repeat. DUP decides nothing.
//
// An expiry-0 publisher's ids live in its connection. A durable one's are evidence in the store,
// beside the messages; what is kept here is a view of it that knows at once whether the other
// effects of a publish (a retained write) have been had before.

import { type CodedError, SerialMap } from "../base/index.ts";
import {
  type AckToken,
  InboundQos2,
  type PublishRun,
  type ReasonCode,
  reason,
} from "../mqtt/index.ts";
import type { Session } from "../session/index.ts";
import type { AppendRequest, PublisherClaim, Store } from "../store/index.ts";

/** With what the PUBCOMP of each says; undefined: success, all of them. */
type Released = (error: CodedError | undefined, reasonCodes?: readonly ReasonCode[]) => void;
type Owe = () => AckToken | undefined;

export interface Qos2Inbox {
  /** Whose evidence its ids are; undefined where they need none. */
  readonly claim: PublisherClaim | undefined;
  take(packetId: number): "new" | "repeat";
  /**
   * Takes all ids of a run, and gives what `owe` gives. Undefined, and none is taken, where one is a
   * repeat or `owe` declines.
   */
  takeRun(run: PublishRun, owe: Owe): AckToken | undefined;
  isTaken(packetId: number): boolean;
  evidenceOf(packetId: number): AppendRequest["evidence"];
  /** The message was refused: its id is free. */
  forget(packetId: number): void;
  /** Their PUBRELs have come, and `release` may have to wait: what follows under these ids is new. */
  free?(packetIds: readonly number[]): void;
  /** One PUBREL or more; `done` when all are durable, or none is left that may become so. */
  release(packetIds: readonly number[], done: Released): void;
  /** One of them where there is nothing to make durable. */
  releaseNow?(packetId: number): ReasonCode;
  close(): void;
}

export function createMemoryInbox(): Qos2Inbox {
  const ids = new InboundQos2();
  const inbox: Qos2Inbox = {
    claim: undefined,
    take: (packetId) => (ids.receive(packetId) === "repeat" ? "repeat" : "new"),
    takeRun: (run, owe) => takeAll(inbox, run, owe),
    isTaken: (packetId) => ids.has(packetId),
    evidenceOf: () => undefined,
    forget: (packetId) => {
      ids.release(packetId);
    },
    release: (packetIds, done) => {
      const reasonCodes = packetIds.map((packetId) => ids.release(packetId));
      done(undefined, reasonCodes);
    },
    releaseNow: (packetId) => ids.release(packetId),
    close: () => undefined,
  };
  return inbox;
}

function takeAll(inbox: Qos2Inbox, { packetIds, count }: PublishRun, owe: Owe) {
  let taken = 0;
  while (taken < count && inbox.take(packetIds[taken] as number) === "new") taken++;
  const token = taken === count ? owe() : undefined;
  if (token === undefined) while (taken > 0) inbox.forget(packetIds[--taken] as number);
  return token;
}

/** @throws STORE_OWNER_FENCED when the session has a newer owner, and what `confirm` throws. */
export async function openDurableInbox(
  store: Pick<Store, "evidence">,
  session: Pick<Session, "clientId" | "confirm">,
  claim: PublisherClaim,
): Promise<Qos2Inbox> {
  const { evidence } = store;
  const publisher = session.clientId;
  await evidence.open(publisher, claim);
  try {
    const inbox = new DurableInbox(evidence, publisher, claim);
    await session.confirm?.();
    return inbox;
  } catch (error) {
    evidence.close(publisher, claim);
    throw error;
  }
}

class DurableInbox implements Qos2Inbox {
  readonly claim: PublisherClaim;
  readonly #evidence: Store["evidence"];
  readonly #publisher: string;
  readonly #taken = new SerialMap<true>();

  /** REQUIRES: the evidence is open. */
  constructor(evidence: Store["evidence"], publisher: string, claim: PublisherClaim) {
    this.#evidence = evidence;
    this.#publisher = publisher;
    this.claim = claim;
    for (const packetId of evidence.list(publisher, claim)) this.#taken.set(packetId, true);
  }

  take(packetId: number): "new" | "repeat" {
    if (this.#taken.has(packetId)) return "repeat";
    this.#taken.set(packetId, true);
    return "new";
  }

  takeRun(run: PublishRun, owe: Owe): AckToken | undefined {
    return takeAll(this, run, owe);
  }

  isTaken(packetId: number): boolean {
    return this.#taken.has(packetId);
  }

  evidenceOf(packetId: number): AppendRequest["evidence"] {
    const { incarnation, ownerEpoch } = this.claim;
    return { packetId, incarnation, ownerEpoch };
  }

  forget(packetId: number): void {
    this.#taken.delete(packetId);
  }

  free(packetIds: readonly number[]): void {
    for (const packetId of packetIds) this.#taken.delete(packetId);
  }

  release(packetIds: readonly number[], done: Released): void {
    const { incarnation, ownerEpoch } = this.claim;
    const all = { incarnation, ownerEpoch, packetIds };
    if (this.#evidence.releaseRun?.(this.#publisher, all, done)) return;
    this.#releaseEach(packetIds, done);
  }

  #releaseEach(packetIds: readonly number[], done: Released): void {
    const reasonCodes: ReasonCode[] = packetIds.map(() => reason.success);
    let left = packetIds.length;
    let failure: CodedError | undefined;
    for (const [at, packetId] of packetIds.entries()) {
      this.#evidence.release(this.#publisher, this.claim, packetId, (error, known) => {
        failure ??= error;
        if (!known) reasonCodes[at] = reason.packetIdentifierNotFound;
        if (--left === 0) done(failure, reasonCodes);
      });
    }
  }

  close(): void {
    this.#evidence.close(this.#publisher, this.claim);
  }
}
