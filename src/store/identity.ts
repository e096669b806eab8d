// Which store a position is of (docs/decisions/018-positions.md): a number that is drawn once and kept
// in `meta`. Positions carry it as one more entry, so it goes wherever they are copied, sent or stored.
//
// Of which database they are is said by their shards, whose numbers a store never gives twice.

import type { Random } from "../base/index.ts";
import type { WriteAheadLog } from "../log/index.ts";
import { identityKey, type MapShard, type Positions, type ShardNumber } from "./api.ts";
import { invalid, isWhole } from "./arguments.ts";
import { storeErrors } from "./errors.ts";

const rowKey = "store_id";
/** What a number holds exactly, in JSON and as a varint too. */
const idBytes = 6;

export class StoreIdentity {
  readonly #id: number;
  readonly #logShards: () => readonly ShardNumber[];

  constructor(id: number, logShards: () => readonly ShardNumber[]) {
    this.#id = id;
    this.#logShards = logShards;
  }

  mark(positions: Map<ShardNumber, number>): Map<ShardNumber, number> {
    return positions.set(identityKey, this.#id);
  }

  /**
   * Those without a mark are plain times.
   * @throws STORE_POSITION_FOREIGN, STORE_POSITION_GONE, STORE_ARGUMENT_INVALID.
   */
  check(all: readonly Positions[]): void {
    const known = new Set([identityKey, ...this.#logShards()]);
    for (const positions of all) {
      const isMap = positions instanceof Map && [...positions].flat().every(isWhole);
      if (!isMap) throw invalid("positions", "positions");
      const found = positions.get(identityKey) ?? this.#id;
      if (found !== this.#id) throw storeErrors.positionForeign({ found, store: this.#id });
      for (const shard of positions.keys()) {
        if (!known.has(shard)) throw storeErrors.positionGone({ shard });
      }
    }
  }
}

/**
 * Durable when it resolves. A store that has none, new or of an earlier version, draws it now.
 * @throws STORE_DISK_FULL: to wait for space would look like a hang.
 */
export async function ensureStoreId(
  meta: MapShard,
  log: Pick<WriteAheadLog, "full">,
  random: Random,
): Promise<number> {
  const row = await meta.get(rowKey);
  if (row !== undefined) return Number(row.value.toString());
  if (log.full) throw storeErrors.full();
  // Never 0, which is what an absent position counts as.
  const id = random.bytes(idBytes).readUIntBE(0, idBytes) + 1;
  await meta.transact(async (tx) => tx.put(rowKey, Buffer.from(String(id))));
  return id;
}
