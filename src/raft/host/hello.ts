// The first frame of a connection, each way: which versions of frames are spoken, and whether the
// other is let in. Its own layout never changes, so that releases far apart can still refuse each
// other in a sentence.

import { ByteReader, ByteWriter, isCodedError, type ListenAddress } from "../../base/index.ts";
import { frameOverheadBytes, frameVersion } from "./frames.ts";
import { readUuid, type Uuid } from "./identity.ts";
import type { Life } from "./life.ts";
import { type Member, readPlace, writePlace } from "./members.ts";

export const versionMin = frameVersion;
export const versionMax = frameVersion;
/** Whole frame; all that a stranger may send. */
export const helloBytesMax = 1024;
const refusalBytesMax = 512;
const [placeTag, selfTag, unheardTag] = [1, 2, 3];

export type Hello = {
  readonly versionMin: number;
  readonly versionMax: number;
  /** Empty: welcome. */
  readonly refusal: string;
  /** Which start of its directory speaks; not said by releases before starts were counted. */
  readonly life: Life | undefined;
  /** The site that was dialled. Said only behind a life, and not by earlier releases. */
  readonly to: Uuid | undefined;
} & Said;

/** Only behind `to`. */
export type Said = {
  /** For a peer that has not heard of the sender yet. */
  readonly self?: Self | undefined;
  readonly places: Places;
  /** Nothing of the site that was dialled has arrived for long. Last: former releases stop at it. */
  readonly isUnheard?: boolean | undefined;
};

export type Self = Pick<Member, "node" | "name" | "address">;

/** By site: where the side that dials is reached itself, and where it has found peers that moved. */
export type Places = ReadonlyMap<Uuid, ListenAddress>;

export function encodeHello(
  refusal: string,
  life: Life | undefined,
  to?: Uuid,
  { self, places, isUnheard }: Said = { places: new Map() },
): Buffer {
  const text = refusal.slice(0, refusalBytesMax / 4);
  const writer = new ByteWriter().u8(versionMin).u8(versionMax).string(text);
  if (life === undefined) return writer.finish();
  writer.varint(life.start).raw(Buffer.from(life.mark, "hex"));
  if (to === undefined) return writer.finish();
  writer.raw(Buffer.from(to, "hex"));
  if (self !== undefined)
    writePlace(writer.u8(selfTag).varint(self.node).string(self.name), self.address);
  for (const [site, address] of places) {
    const place = new ByteWriter().raw(Buffer.from(site, "hex"));
    writePlace(place, address);
    if (writer.length + place.length > helloBytesMax - frameOverheadBytes - 2) break;
    writer.u8(placeTag).raw(place.finish());
  }
  if (isUnheard) writer.u8(unheardTag);
  return writer.finish();
}

/** What follows is of later releases, and passed over. */
export function decodeHello(body: Buffer): Hello | undefined {
  try {
    const reader = new ByteReader(body);
    const [min, max, refusal] = [reader.u8(), reader.u8(), reader.string()];
    const hasLife = reader.remaining > 0;
    const life = hasLife ? { start: reader.varint(), mark: readUuid(reader) } : undefined;
    const to = reader.remaining > 0 ? readUuid(reader) : undefined;
    const places = new Map<Uuid, ListenAddress>();
    let self: Self | undefined;
    let isUnheard = false;
    while (reader.remaining > 0) {
      const tag = reader.u8();
      if (tag === placeTag) places.set(readUuid(reader), readPlace(reader));
      else if (tag === unheardTag) isUnheard = true;
      else if (tag !== selfTag) break;
      else self = { node: reader.varint(), name: reader.string(), address: readPlace(reader) };
    }
    return { versionMin: min, versionMax: max, refusal, life, to, self, places, isUnheard };
  } catch (error) {
    if (isCodedError(error) && error.kind === "corrupt") return undefined;
    throw error;
  }
}
