// The note in which a node says what it is short of (docs/formats/raft.md).

import { ByteWriter } from "../../base/index.ts";
import type { Shortage } from "../../store/index.ts";
import { readList, whole } from "./roster-codec.ts";

const shortageNote = 7;
const spaces = ["roomy", "low", "critical"] as const;
/** More than a node has databases. */
const groupsMax = 1_024;

export function isShortageNote(bytes: Uint8Array): boolean {
  return bytes[0] === shortageNote;
}

export function encodeShortage({ space, freeBytes, full }: Shortage): Buffer {
  const writer = new ByteWriter().u8(shortageNote).u8(spaces.indexOf(space));
  writer.varint(wholeBytes(freeBytes)).varint(full.length);
  for (const { name, quotaBytes, isOver } of full) {
    writer.string(name).varint(wholeBytes(quotaBytes)).u8(Number(isOver));
  }
  return writer.finish();
}

export function decodeShortage(bytes: Uint8Array): Shortage | undefined {
  return whole(bytes.subarray(1), (reader) => {
    const [space, freeBytes] = [spaces[reader.u8()], reader.varint()];
    const full = readList(reader, groupsMax, () => {
      return { name: reader.string(), quotaBytes: reader.varint(), isOver: reader.u8() === 1 };
    });
    return space && { space, freeBytes, full };
  });
}

/** A default quota is a share of the volume, and some volumes claim exabytes. */
function wholeBytes(sizeBytes: number): number {
  return Math.min(Math.floor(sizeBytes), Number.MAX_SAFE_INTEGER);
}
