// Watermarks of the volume: what a node does while others, or it itself, fill the disk. One counts
// only when both its share and its absolute free space are undercut: 85 % of a large volume is much
// room, 4 GiB of a small one is most of it.

export type Watermark = { readonly usedShare: number; readonly freeBytes: number };

export type Watermarks = {
  /** New TTVs are refused from here on. */
  readonly low: Watermark;
  /** Puts, new sessions and filters too: the last room belongs to deletes and progress. */
  readonly critical: Watermark;
};

export type SpaceState = "roomy" | "low" | "critical";

type Space = { readonly freeBytes: number; readonly totalBytes: number };

const gib = 2 ** 30;

export const watermarksDefault: Watermarks = {
  low: { usedShare: 0.85, freeBytes: 4 * gib },
  critical: { usedShare: 0.95, freeBytes: gib / 2 },
};

/** A watermark is left when a sixteenth more is free than it asks for. */
const leaveShare = 17 / 16;

export function nextSpaceState(state: SpaceState, space: Space, marks: Watermarks): SpaceState {
  if (isUnder(space, marks.critical, state === "critical")) return "critical";
  return isUnder(space, marks.low, state !== "roomy") ? "low" : "roomy";
}

/** What has to be freed until a volume that is low takes messages again. */
export function lackingBytes(space: Space, { low, critical }: Watermarks): number {
  const askedBytes = Math.max(askedBy(low, space), askedBy(critical, space));
  return Math.max(0, askedBytes * leaveShare - space.freeBytes);
}

function isUnder(space: Space, mark: Watermark, wasUnder: boolean): boolean {
  return space.freeBytes < askedBy(mark, space) * (wasUnder ? leaveShare : 1);
}

function askedBy(mark: Watermark, { totalBytes }: Space): number {
  return Math.min(totalBytes * (1 - mark.usedShare), mark.freeBytes);
}
