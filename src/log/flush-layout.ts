// Where the blocks of each shard lie in one flush. Its header does not say: the writer knows, and
// recovery sees it while it checks the blocks.
//
// Invariant: the area of a shard is whole blocks, and holds all its records of the flush.

/** The bytes [from, to) of a segment. */
export type Area = { readonly from: number; to: number };

export class FlushLayout {
  readonly offset: number;
  readonly body: Area;
  #areas: Map<number, Area> | undefined;

  constructor(offset: number, headerBytes: number, sizeBytes: number) {
    this.offset = offset;
    this.body = { from: offset + headerBytes, to: offset + sizeBytes };
  }

  /** The block [from, to) has a record of `shard`. REQUIRES: all blocks in order, or none. */
  note(shard: number, from: number, to: number): void {
    this.#areas ??= new Map();
    const area = this.#areas.get(shard);
    if (area === undefined) this.#areas.set(shard, { from, to });
    else area.to = to;
  }

  /** From its first block to its last; the whole body when none was noted. */
  areaOf(shard: number): Area {
    return this.#areas?.get(shard) ?? this.body;
  }
}
