// What a map shard gives to a replica that lacks it.

import type { KvEntry } from "../../kv/index.ts";
import type { MapSlab } from "../map/map-slab.ts";
import type { ShardStore } from "../shard-store.ts";
import { type CopyPage, type CopySource, gone } from "./copy-source.ts";
import { leaveOutKnown } from "./known-rows.ts";

export class MapSupply implements CopySource {
  readonly id = "own";
  readonly #store: ShardStore;
  readonly #slab: () => MapSlab;

  constructor(store: ShardStore, slab: () => MapSlab) {
    this.#store = store;
    this.#slab = slab;
  }

  facts(): Promise<readonly KvEntry[]> {
    return this.#store.listRows();
  }

  slab(): Promise<CopyPage> {
    return gone("a slab");
  }

  async map(after: Uint8Array | undefined, known?: readonly Buffer[]): Promise<CopyPage> {
    const page = await this.#slab().page(after);
    return known === undefined ? page : { ...page, rows: leaveOutKnown(page.rows, known) };
  }

  hash(generation: number): Promise<string> {
    return gone(`generation ${generation}`);
  }
}
