// The first frame of a connection, each way: which versions of frames are spoken, and whether the
// other is let in. Its own layout never changes, so that releases far apart can still refuse each
// other in a sentence.

import { ByteReader, ByteWriter, isCodedError, type ListenAddress } from "../../base/index.ts";
import { frameVersion } from "./frames.ts";
import { readUuid, type Uuid } from "./identity.ts";
import type { Life } from "./life.ts";
import { readPlace, writePlace } from "./members.ts";

export const versionMin = frameVersion;
export const versionMax = frameVersion;
/** Whole frame; all that a stranger may send. */
export const helloBytesMax = 1024;
const refusalBytesMax = 512;

export type Hello = {
  readonly versionMin: number;
  readonly versionMax: number;
  /** Empty: welcome. */
  readonly refusal: string;
  /** Which start of its directory speaks; not said by releases before starts were counted. */
  readonly life: Life | undefined;
  /** The site that was dialled. Said only behind a life, and not by earlier releases. */
  readonly to: Uuid | undefined;
  /** Where the side that dials is reached itself. Said only behind `to`, where it knows. */
  readonly from: ListenAddress | undefined;
};

export function encodeHello(
  refusal: string,
  life: Life | undefined,
  to?: Uuid,
  from?: ListenAddress,
): Buffer {
  const text = refusal.slice(0, refusalBytesMax / 4);
  const writer = new ByteWriter().u8(versionMin).u8(versionMax).string(text);
  if (life === undefined) return writer.finish();
  writer.varint(life.start).raw(Buffer.from(life.mark, "hex"));
  if (to === undefined) return writer.finish();
  writer.raw(Buffer.from(to, "hex"));
  if (from !== undefined) writePlace(writer, from);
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
    const from = reader.remaining > 0 ? readPlace(reader) : undefined;
    return { versionMin: min, versionMax: max, refusal, life, to, from };
  } catch (error) {
    if (isCodedError(error) && error.kind === "corrupt") return undefined;
    throw error;
  }
}
