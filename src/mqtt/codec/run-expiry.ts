// When the messages of a run expire. All of a run do, or none: a run that has no `RunExpiry` costs
// nothing for it.

/** By frame. */
export type RunExpiry = {
  /** Wall time. */
  readonly timesUs: number[];
  /** Of the four bytes of the Message Expiry Interval, from the beginning of the frame. */
  readonly offsets: number[];
};

const usPerS = 1_000_000;
const intervalSMax = 0xffff_ffff;

export function createRunExpiry(): RunExpiry {
  return { timesUs: [], offsets: [] };
}

/** `before` with those of `next` behind its own; a new one where there is none yet. */
export function joinExpiry(before: RunExpiry | undefined, next: RunExpiry): RunExpiry {
  const joined = before ?? createRunExpiry();
  for (const timeUs of next.timesUs) joined.timesUs.push(timeUs);
  for (const offset of next.offsets) joined.offsets.push(offset);
  return joined;
}

export function sliceExpiry({ timesUs, offsets }: RunExpiry, from: number, to: number): RunExpiry {
  return { timesUs: timesUs.slice(from, to), offsets: offsets.slice(from, to) };
}

/** Of a message that has come now. */
export function expiryTimeUs(messageExpiryS: number, wallUs: number): number {
  return wallUs + messageExpiryS * usPerS;
}

/**
 * The interval that a receiver is told (3.3.2-6): a second that has begun counts. It fits its four
 * bytes also where the clock is behind the one by which the message came.
 */
export function remainingExpiryS(timeUs: number, wallUs: number): number {
  return Math.min(intervalSMax, Math.max(0, Math.ceil((timeUs - wallUs) / usPerS)));
}
