// Packet ids of QoS 2 messages that a client has sent and not yet released, by which a message is
// told from its repeat. DUP decides nothing.
//
// An expiry-0 publisher's ids live in its connection. A durable one's are evidence in the store,
// beside the messages; what is kept here is a view of it that knows at once whether the other
// effects of a publish (a retained write) have been had before.

import { type CodedError, SlimSet } from "../base/index.ts";
import {
  type AckToken,
  InboundQos2,
  type PublishRun,
  type ReasonCode,
  reason,
} from "../mqtt/index.ts";
import type { Session } from "../session/index.ts";
import type { AppendRequest, PublisherClaim, Store } from "../store/index.ts";

type Released = (error: CodedError | undefined, reasonCode: ReasonCode) => void;

export interface Qos2Inbox {
  take(packetId: number): "new" | "repeat";
  /**
   * Only where ids need no evidence. Takes all ids of a run, and gives what `owe` gives. Undefined, and
   * none is taken, where one is a repeat or `owe` declines.
   */
  takeRun?(run: PublishRun, owe: () => AckToken | undefined): AckToken | undefined;
  isTaken(packetId: number): boolean;
  evidenceOf(packetId: number): AppendRequest["evidence"];
  /** The message was refused: its id is free. */
  forget(packetId: number): void;
  /** PUBREL; `done` when it is durable, with what PUBCOMP says. */
  release(packetId: number, done: Released): void;
  /** The same where there is nothing to make durable. */
  releaseNow?(packetId: number): ReasonCode;
  close(): void;
}

export function createMemoryInbox(): Qos2Inbox {
  const ids = new InboundQos2();
  return {
    take: (packetId) => (ids.receive(packetId) === "repeat" ? "repeat" : "new"),
    takeRun: ({ packetIds, count }, owe) => {
      let taken = 0;
      while (taken < count && ids.receive(packetIds[taken] as number) === "new") taken++;
      const token = taken === count ? owe() : undefined;
      if (token === undefined) while (taken > 0) ids.release(packetIds[--taken] as number);
      return token;
    },
    isTaken: (packetId) => ids.has(packetId),
    evidenceOf: () => undefined,
    forget: (packetId) => {
      ids.release(packetId);
    },
    release: (packetId, done) => done(undefined, ids.release(packetId)),
    releaseNow: (packetId) => ids.release(packetId),
    close: () => undefined,
  };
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
  readonly #evidence: Store["evidence"];
  readonly #publisher: string;
  readonly #claim: PublisherClaim;
  readonly #taken = new SlimSet<number>();

  /** REQUIRES: the evidence is open. */
  constructor(evidence: Store["evidence"], publisher: string, claim: PublisherClaim) {
    this.#evidence = evidence;
    this.#publisher = publisher;
    this.#claim = claim;
    for (const packetId of evidence.list(publisher, claim)) this.#taken.add(packetId);
  }

  take(packetId: number): "new" | "repeat" {
    if (this.#taken.has(packetId)) return "repeat";
    this.#taken.add(packetId);
    return "new";
  }

  isTaken(packetId: number): boolean {
    return this.#taken.has(packetId);
  }

  evidenceOf(packetId: number): AppendRequest["evidence"] {
    const { incarnation, ownerEpoch } = this.#claim;
    return { packetId, incarnation, ownerEpoch };
  }

  forget(packetId: number): void {
    this.#taken.delete(packetId);
  }

  release(packetId: number, done: Released): void {
    this.#taken.delete(packetId);
    this.#evidence.release(this.#publisher, this.#claim, packetId, (error, known) => {
      done(error, known ? reason.success : reason.packetIdentifierNotFound);
    });
  }

  close(): void {
    this.#evidence.close(this.#publisher, this.#claim);
  }
}
