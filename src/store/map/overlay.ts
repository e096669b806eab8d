// Rows of a map slab that are applied and not in its store yet: the newest of each key.
//
// Of a new row that is deleted here nothing is left. An overlay is thrown away, not emptied (why:
// proposed-rows.ts).

import { SlimMap, SlimSet } from "../../base/index.ts";
import { type Row, versionBytes } from "./value.ts";

type Branches = Map<string, SlimSet<string>>;

export class Overlay {
  readonly rows = new SlimMap<string, Row>();
  sizeBytes = 0;
  /**
   * The keys of each branch, once somebody asks: each of a crowd of sessions that come back is
   * listed, and would go through the rows of all before it.
   */
  #branches: Branches | undefined;

  /** Returns by how much `sizeBytes` has changed. */
  set(row: Row): number {
    const { key, timeUs, value } = row;
    const before = this.rows.get(key);
    // The first write knows whether the store has the key.
    const { isNew } = before ?? row;
    let deltaBytes = before === undefined ? 0 : -versionBytes(before, key);
    if (isNew && value === undefined) {
      this.rows.delete(key);
      this.#branches?.get(firstLevels(key))?.delete(key);
    } else {
      this.rows.set(key, isNew === row.isNew ? row : { key, timeUs, value, isNew });
      if (before === undefined && this.#branches !== undefined) addTo(this.#branches, key);
      deltaBytes += versionBytes(row, key);
    }
    this.sizeBytes += deltaBytes;
    return deltaBytes;
  }

  hasPrefix(prefix: string): boolean {
    const branch = firstLevels(prefix);
    const keys = branch === "" ? this.rows.keys() : this.#keysOf(branch);
    for (const key of keys) if (key.startsWith(prefix)) return true;
    return false;
  }

  #keysOf(branch: string): Iterable<string> {
    if (this.#branches === undefined) {
      this.#branches = new Map();
      for (const key of this.rows.keys()) addTo(this.#branches, key);
    }
    return this.#branches.get(branch)?.values() ?? [];
  }
}

function addTo(branches: Branches, key: string): void {
  const branch = firstLevels(key);
  const keys = branches.get(branch) ?? new SlimSet();
  if (keys.size === 0) branches.set(branch, keys);
  keys.add(key);
}

/** Up to its second slash; empty where it has none. */
function firstLevels(key: string): string {
  return key.slice(0, key.indexOf("/", key.indexOf("/") + 1) + 1);
}
