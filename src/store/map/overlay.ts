// Rows of a map slab that are applied and not in its store yet: the newest of each key.
//
// Of a new row that is deleted here nothing is left. An overlay is thrown away, not emptied (why:
// proposed-rows.ts).

import { SlimMap } from "../../base/index.ts";
import { type Row, versionBytes } from "./value.ts";

export class Overlay {
  readonly rows = new SlimMap<string, Row>();
  sizeBytes = 0;
  /**
   * Those that have or had a row, once somebody asks: each of a crowd of sessions that come back is
   * listed, and would go through the rows of all before it.
   */
  #branches: Set<string> | undefined;

  /** Returns by how much `sizeBytes` has changed. */
  set(row: Row): number {
    const { key, timeUs, value } = row;
    const before = this.rows.get(key);
    // The first write knows whether the store has the key.
    const { isNew } = before ?? row;
    let deltaBytes = before === undefined ? 0 : -versionBytes(before, key);
    if (isNew && value === undefined) {
      this.rows.delete(key);
    } else {
      this.rows.set(key, isNew === row.isNew ? row : { key, timeUs, value, isNew });
      this.#branches?.add(firstLevels(key));
      deltaBytes += versionBytes(row, key);
    }
    this.sizeBytes += deltaBytes;
    return deltaBytes;
  }

  hasPrefix(prefix: string): boolean {
    const branch = firstLevels(prefix);
    if (branch !== "") {
      this.#branches ??= new Set(Array.from(this.rows.keys(), firstLevels));
      if (!this.#branches.has(branch)) return false;
    }
    for (const key of this.rows.keys()) if (key.startsWith(prefix)) return true;
    return false;
  }
}

/** Up to its second slash; empty where it has none. */
function firstLevels(key: string): string {
  return key.slice(0, key.indexOf("/", key.indexOf("/") + 1) + 1);
}
