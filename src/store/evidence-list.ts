// All taken packet ids of one owner as the value of one row (docs/formats/shard-store.md), so that
// its name is written once for them. When an owner has such a row is said in evidence-rows.ts.

import { ByteReader, ByteWriter } from "../base/index.ts";

const listMark = 4;
const idsMax = 2 ** 16;
const [free, taken, routed] = [0, 1, 2];

export function isList(value: Buffer): boolean {
  return value[0] === listMark;
}

export function visitList(value: Buffer, visit: (id: number, isRouted: boolean) => void): void {
  const reader = new ByteReader(value, 1);
  for (let id = 0; reader.remaining > 0;) {
    const step = reader.varint();
    id += step >>> 1;
    visit(id, (step & 1) === 1);
  }
}

/** A byte for each id there can be: a full one is made in a millisecond, and needs no sorting. */
export class IdList {
  readonly #marks = new Uint8Array(idsMax);

  readonly take = (id: number, isRouted: boolean): void => {
    this.#marks[id] = isRouted ? routed : taken;
  };

  release(id: number): void {
    this.#marks[id] = free;
  }

  /** Undefined where none is taken. */
  encode(): Buffer | undefined {
    const writer = new ByteWriter().u8(listMark);
    let last = 0;
    for (let id = 1; id < idsMax; id++) {
      const mark = this.#marks[id];
      if (mark === free) continue;
      writer.varint(2 * (id - last) + (mark === routed ? 1 : 0));
      last = id;
    }
    return last === 0 ? undefined : writer.finish();
  }
}
