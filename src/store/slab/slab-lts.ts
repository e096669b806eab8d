// What a slab has learned of topics, read from its stores.

import type { Generation } from "../core/generations.ts";
import type { Lts, LtsSettings } from "../core/lts.ts";
import { loadSlabLts } from "../core/lts-start.ts";
import type { SlabStores } from "./slab-stores.ts";

export async function loadLtsOf(
  stores: SlabStores,
  settings: LtsSettings,
  generation: Generation | undefined,
): Promise<Lts> {
  const records = (await stores.topics()).map(({ record }) => record);
  return loadSlabLts(settings, records, generation?.streams ?? new Map());
}
