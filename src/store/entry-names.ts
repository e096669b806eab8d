// Publishers in a log entry (docs/formats/entries.md): a long one is spelled out once, and referred
// to by its offset from then on.
//
// An entry stands for itself: nothing refers to another one. One without references is of version
// 1.

import { ByteReader, type ByteWriter } from "../base/index.ts";

/** Frozen once shipped. */
const entryVersion = { plain: 1, references: 2 } as const;
export const entryVersionMax = entryVersion.references;

/** Up to here a name costs about what the rest of an item or a row does. It must never rise. */
const shortNameMax = 64;
/** A length of 0 in two bytes, which no string is written with. */
const referenceMark = 0x8000;

export function isLongName(publisher: string): boolean {
  return publisher.length > shortNameMax;
}

/** Of one entry that is being written. */
export class EntryNames {
  /** The lowest that the entry can be read with. */
  version: number = entryVersion.plain;
  readonly #mayRefer: boolean;
  #offsets: Map<string, number> | undefined;

  /** `mayRefer`: whoever may get the entry reads references. */
  constructor({ mayRefer }: { readonly mayRefer: boolean }) {
    this.#mayRefer = mayRefer;
  }

  /** REQUIRES: `entry` holds the entry from its first byte on. */
  write(entry: ByteWriter, publisher: string): ByteWriter {
    if (!isLongName(publisher) || !this.#mayRefer) return entry.string(publisher);
    this.#offsets ??= new Map();
    const offset = this.#offsets.get(publisher);
    if (offset === undefined) {
      this.#offsets.set(publisher, entry.length);
      return entry.string(publisher);
    }
    this.version = entryVersion.references;
    return entry.u16(referenceMark).varint(offset);
  }
}

/** By offset. One string for all references: tables that are asked for it hash it once. */
const referred = new WeakMap<ByteReader, Map<number, string>>();

/** REQUIRES: the source of `entry` is the whole entry. */
export function readPublisher(entry: ByteReader): string {
  const offset = readReference(entry);
  if (offset === undefined) return entry.string();
  return referred
    .getOrInsertComputed(entry, () => new Map())
    .getOrInsertComputed(offset, () => new ByteReader(entry.source, offset).string());
}

export function skipPublisher(entry: ByteReader): void {
  if (readReference(entry) === undefined) entry.skip(entry.varint());
}

/** Undefined where a string stands: `entry` has not moved then. */
function readReference(entry: ByteReader): number | undefined {
  const { source, offset } = entry;
  if (source[offset] !== referenceMark >>> 8 || source[offset + 1] !== 0) return undefined;
  entry.skip(2);
  return entry.varint();
}
