// Rows of a fake map shard. They know the keys below each first two levels, so that to list one
// session's is no walk over those of all.

import type { MapEntry } from "../../src/store/index.ts";

export class FakeRows extends Map<string, MapEntry> {
  readonly #branches = new Map<string, Set<string>>();

  constructor(rows: Iterable<readonly [string, MapEntry]> = []) {
    super();
    for (const [key, entry] of rows) this.set(key, entry);
  }

  override set(key: string, entry: MapEntry): this {
    const branch = branchOf(key);
    if (branch !== undefined) {
      this.#branches.set(branch, (this.#branches.get(branch) ?? new Set<string>()).add(key));
    }
    return super.set(key, entry);
  }

  override delete(key: string): boolean {
    this.#branches.get(branchOf(key) ?? "")?.delete(key);
    return super.delete(key);
  }

  /** In no order. */
  keysFrom(prefix: string): string[] {
    const branch = branchOf(prefix);
    const near = branch === undefined ? this.keys() : (this.#branches.get(branch) ?? []);
    return [...near].filter((key) => key.startsWith(prefix));
  }
}

function branchOf(key: string): string | undefined {
  return /^[^/]*\/[^/]*\//.exec(key)?.[0];
}
