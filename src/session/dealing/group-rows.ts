// Which shared groups are stored, where they start, and how many durable members they have: followed
// as their rows are applied here, whichever node wrote them.

import { isCodedError } from "../../base/index.ts";
import { followRows, type MapShard, type Positions } from "../../store/index.ts";
import { decodeGroup, decodeSubscription } from "../core/records.ts";
import { sharedTopicFilter } from "../groups/member.ts";
import { groupClaimSuffix, groupPrefix, groupStartSuffix, subscriptionPrefix } from "../keys.ts";
import { decodeStart } from "./start-row.ts";

/** Within the apply. */
export type OnGroupRow = (name: string, row: "claim" | "member") => void;

export class GroupRows {
  readonly #onRow: OnGroupRow | undefined;
  readonly #claimed = new Set<string>();
  readonly #members = new Map<string, number>();
  readonly #starts = new Map<string, Positions>();
  /** Reasons why a group takes a place: its claim, rows of members, such rows on their way. */
  readonly #kept = new Map<string, number>();

  constructor(onRow?: OnGroupRow) {
    this.#onRow = onRow;
  }

  get keptCount(): number {
    return this.#kept.size;
  }

  isKept(name: string): boolean {
    return this.#kept.has(name);
  }

  /** One reason more, or less. */
  keep(name: string, change: 1 | -1): void {
    addTo(this.#kept, name, change);
  }

  /** Groups that are stored, or should be. */
  names(): Set<string> {
    return new Set([...this.#claimed, ...this.#members.keys()]);
  }

  isClaimed(name: string): boolean {
    return this.#claimed.has(name);
  }

  /** Durable sessions that subscribe above QoS 0. */
  memberCount(name: string): number {
    return this.#members.get(name) ?? 0;
  }

  /** By the key of its row. */
  start(key: string): Positions | undefined {
    return this.#starts.get(key);
  }

  /** Resolves when all that is there is known. */
  async follow(shard: MapShard): Promise<void> {
    await follow(shard, subscriptionPrefix, (_, value) => {
      const { filter, qos } = decodeSubscription(value).subscription;
      if (qos === 0 || sharedTopicFilter(filter) === undefined) return undefined;
      this.#count(filter, 1);
      return () => this.#count(filter, -1);
    });
    await follow(shard, groupPrefix, (key, value) => {
      if (key.endsWith(groupStartSuffix)) {
        this.#starts.set(key, decodeStart(value));
        return () => this.#starts.delete(key);
      }
      if (!key.endsWith(groupClaimSuffix)) return undefined;
      const name = decodeGroup(value);
      this.#claimed.add(name);
      this.keep(name, 1);
      this.#onRow?.(name, "claim");
      return () => {
        this.#claimed.delete(name);
        this.keep(name, -1);
        this.#onRow?.(name, "claim");
      };
    });
  }

  #count(name: string, change: 1 | -1): void {
    addTo(this.#members, name, change);
    this.keep(name, change);
    this.#onRow?.(name, "member");
  }
}

function addTo(counts: Map<string, number>, name: string, change: 1 | -1): void {
  const count = (counts.get(name) ?? 0) + change;
  if (count === 0) counts.delete(name);
  else counts.set(name, count);
}

/** `note` takes a row into account, and returns what undoes that when the row changes or goes. */
async function follow(
  shard: MapShard,
  prefix: string,
  note: (key: string, value: Buffer) => (() => void) | undefined,
): Promise<void> {
  const noted = new Map<string, () => void>();
  const gone = (key: string): void => {
    noted.get(key)?.();
    noted.delete(key);
  };
  await followRows(shard, prefix, {
    gone,
    put: (key, value) => {
      gone(key);
      try {
        const undo = note(key, value);
        if (undo !== undefined) noted.set(key, undo);
      } catch (error) {
        // Damage is told by whoever needs the record.
        if (!isCodedError(error) || error.kind !== "corrupt") throw error;
      }
    },
    exchanged: (keys) => {
      for (const key of noted.keys()) if (!keys.has(key)) gone(key);
    },
  });
}
