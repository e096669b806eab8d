// Copies what another Aedes persistence has stored into ours: subscriptions, queues, retained packets,
// wills and QoS 2 packets, in this order, with progress. Nothing of the source is changed.
//
// A source is a reader of a stored format (`level`, `redis`, `mongodb` in sources.ts) or any list of
// items. Copying again goes on where a run was broken off: a queue that is here the beginning of the
// source's gets the rest, one that holds anything else is left alone.

import { crc32, isCodedError, toError } from "../base/index.ts";
import { topicFilterFault, topicLimitsWidest } from "../topic/index.ts";
import { checkOptions } from "./arguments.ts";
import { aedesErrors } from "./errors.ts";
import type { StorePersistence } from "./persistence.ts";
import type { AedesPacket, AedesSubscription } from "./types.ts";

/** One thing that the source has. */
export type MigrationItem =
  | {
      readonly kind: "subscription";
      readonly clientId: string;
      readonly subscription: AedesSubscription;
    }
  /** In the order of their queue. */
  | { readonly kind: "queued"; readonly clientId: string; readonly packet: AedesPacket }
  | { readonly kind: "inbound"; readonly clientId: string; readonly packet: AedesPacket }
  | { readonly kind: "retained"; readonly packet: AedesPacket }
  | { readonly kind: "will"; readonly clientId: string; readonly packet: AedesPacket };

export type MigrationSource = {
  /** For messages: `level`. */
  readonly name: string;
  items(): AsyncIterable<MigrationItem>;
};

export type MigrationCounts = Readonly<Record<MigrationItem["kind"], number>> & {
  /**
   * Queued packets that are here already, or whose client has another queue here; subscriptions whose
   * filter MQTT forbids.
   */
  readonly skipped: number;
};

export type MigrationOptions = {
  /** Reads and counts only. */
  readonly dryRun?: boolean;
  /** Told after every so many items, and at the end. */
  readonly onProgress?: (counts: MigrationCounts) => void;
  /** Default 1,000. */
  readonly progressEvery?: number;
};

/** REQUIRES: `setup` of the target is done. @throws AEDES_MIGRATION_SOURCE_INVALID, AEDES_CLOSED. */
export async function migrate(
  source: MigrationSource,
  target: StorePersistence,
  options: MigrationOptions = {},
): Promise<MigrationCounts> {
  const types = { dryRun: "boolean", onProgress: "function", progressEvery: "number" };
  checkOptions("migrate", options, types);
  const { dryRun = false, onProgress = () => undefined, progressEvery = 1000 } = options;
  const counts = { subscription: 0, queued: 0, inbound: 0, retained: 0, will: 0, skipped: 0 };
  const copier = new Copier(target, dryRun);
  let items = 0;
  for await (const item of itemsOf(source)) {
    if (await copier.copy(item)) counts[item.kind]++;
    else counts.skipped++;
    items++;
    if (items % progressEvery === 0) onProgress({ ...counts });
  }
  onProgress({ ...counts });
  return counts;
}

async function* itemsOf(source: MigrationSource): AsyncGenerator<MigrationItem> {
  try {
    yield* source.items();
  } catch (error) {
    if (isCodedError(error)) throw error;
    throw aedesErrors.migrationSource({ reason: toError(error).message }, error);
  }
}

/** Enough of a queued packet to know it again. */
function markOf({ cmd, topic, payload, messageId }: AedesPacket): number {
  if (cmd === "pubrel") return crc32(`pubrel ${messageId}`);
  return crc32(payload ?? "", crc32(`${messageId ?? ""} ${topic}`));
}

class Copier {
  readonly #target: StorePersistence;
  readonly #dryRun: boolean;
  /** By client: marks of what is here and is yet to come from the source, the next one last. */
  readonly #queues = new Map<string, number[] | "other">();

  constructor(target: StorePersistence, dryRun: boolean) {
    this.#target = target;
    this.#dryRun = dryRun;
  }

  /** False: left alone. */
  async copy(item: MigrationItem): Promise<boolean> {
    // Aedes lets `a#` pass, and no topic matches it.
    if (
      item.kind === "subscription" &&
      topicFilterFault(item.subscription.topic, topicLimitsWidest)
    )
      return false;
    if (item.kind === "queued" && !(await this.#isMissing(item.clientId, item.packet)))
      return false;
    if (!this.#dryRun) await this.#write(item);
    return true;
  }

  async #write(item: MigrationItem): Promise<void> {
    const target = this.#target;
    switch (item.kind) {
      case "subscription":
        return target.addSubscriptions({ id: item.clientId }, [item.subscription]);
      case "queued":
        return target.restoreQueued(item.clientId, item.packet);
      case "inbound":
        return target.incomingStorePacket({ id: item.clientId }, item.packet);
      case "retained":
        return target.storeRetained(item.packet);
      case "will":
        return target.restoreWill(item.clientId, item.packet);
    }
  }

  async #isMissing(clientId: string, packet: AedesPacket): Promise<boolean> {
    const marks = this.#queues.get(clientId) ?? (await this.#readMarks(clientId));
    if (marks === "other") return false;
    const mark = marks.pop();
    this.#queues.set(clientId, mark === undefined || mark === markOf(packet) ? marks : "other");
    return mark === undefined;
  }

  async #readMarks(id: string): Promise<number[]> {
    const marks: number[] = [];
    for await (const packet of this.#target.outgoingStream({ id })) marks.push(markOf(packet));
    return marks.reverse();
  }
}
