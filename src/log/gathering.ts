// Whether a flush waits for the writers that the last one has answered
// (docs/decisions/179-gathered-flushes.md).
//
// Writers with a window split into two parties that take turns at the disk. Waiting joins them,
// which halves the flushes and leaves the disk idle meanwhile. Which is faster depends on disk,
// cores and clients, so now and then the other way is tried for a stretch of flushes.
//
// Keeps: waiting is tried only where two parties keep the disk busy, and ends with the first trial
// that finds no such parties, or more piling up.

const stretchFlushes = 18;
/** The first of a stretch: they still have the sizes of the one before. */
const unjudgedFlushes = 2;
/** Under way, that is in a flush and queued behind it: a dozen small messages. */
const lightBytes = 2 * 1024;
/** Of what is under way. The last few writers may have nothing more to say. */
const awaitedShare = 0.85;
/** Of it, queued behind a flush. With less there is no second party. */
const partyShare = 0.2;
/** Of the time. Between bursts the disk rests, and their rate tells nothing. */
const busyShare = 2 / 3;
/** Windows bound what is under way, wait or not. Where it grows so much, there are none. */
const pileUpFactor = 1.3;
/** Below it the lower latency counts. */
const gainMin = 0.04;
/** Of the newest in the mean: two stretches differ by a quarter for no reason. */
const trialWeight = 1 / 6;
/** Between two trials. Waits that have stopped paying cost latency: they are doubted sooner. */
const restStretchesMax = { on: 15, off: 127 };

type Stretch = {
  readonly bytesPerMs: number;
  /** In the mean of its flushes. */
  readonly underWayBytes: number;
  /** The disk was busy, and others queued behind its flushes. */
  readonly isContended: boolean;
};

type Flush = { readonly sizeBytes: number; readonly tookMs: number };

export class Gathering {
  /** Of waiting, as a share of the higher rate: a moving mean of the trials. */
  #gain = 0;
  /** While the other way is tried: the stretch before. */
  #rival: Stretch | undefined;
  #restStretches = 0;
  #restedCount = 0;
  // Of this stretch.
  #judgedCount = -unjudgedFlushes;
  #sinceMs = 0;
  #busyMs = 0;
  #bytesSum = 0;
  #underWayBytesSum = 0;

  #isOn(): boolean {
    return this.#gain > gainMin;
  }

  #waits(): boolean {
    return this.#rival === undefined ? this.#isOn() : !this.#isOn();
  }

  /** A flush is synced. Returns how many queued bytes the next one should wait for; 0: none. */
  noteFlush({ sizeBytes, tookMs }: Flush, queuedBytes: number, nowMs: number): number {
    const underWayBytes = sizeBytes + queuedBytes;
    if (++this.#judgedCount <= 0) {
      this.#sinceMs = nowMs;
    } else {
      this.#busyMs += tookMs;
      this.#bytesSum += sizeBytes;
      this.#underWayBytesSum += underWayBytes;
      if (this.#isStretchOver()) this.#endStretch(nowMs - this.#sinceMs);
    }
    return this.#waits() && underWayBytes >= lightBytes
      ? Math.ceil(awaitedShare * underWayBytes)
      : 0;
  }

  #isStretchOver(): boolean {
    if (this.#judgedCount === stretchFlushes - unjudgedFlushes) return true;
    if (this.#rival === undefined || !this.#waits()) return false;
    return pilesUp(this.#underWayBytesSum / this.#judgedCount, this.#rival);
  }

  #endStretch(tookMs: number): void {
    const hasParties = this.#bytesSum < (1 - partyShare) * this.#underWayBytesSum;
    const stretch = {
      bytesPerMs: tookMs > 0 ? this.#bytesSum / tookMs : 0,
      underWayBytes: this.#underWayBytesSum / this.#judgedCount,
      isContended: hasParties && this.#busyMs > busyShare * tookMs,
    };
    this.#judgedCount = -unjudgedFlushes;
    this.#busyMs = 0;
    this.#bytesSum = 0;
    this.#underWayBytesSum = 0;
    const rival = this.#rival;
    this.#rival = undefined;
    if (rival !== undefined) {
      if (this.#isOn()) this.#judge(rival, stretch);
      else this.#judge(stretch, rival);
    } else if (stretch.underWayBytes < lightBytes) {
      this.#gain = 0;
    } else if (
      (this.#isOn() || stretch.isContended) &&
      this.#restedCount++ >= this.#restStretches
    ) {
      this.#rival = stretch;
    }
  }

  #judge(on: Stretch, off: Stretch): void {
    const wasOn = this.#isOn();
    const joins = off.isContended && !pilesUp(on.underWayBytes, off);
    const gain = (on.bytesPerMs - off.bytesPerMs) / (Math.max(on.bytesPerMs, off.bytesPerMs) || 1);
    this.#gain = joins ? this.#gain + (gain - this.#gain) * trialWeight : 0;
    const hasPaid = joins && gain > gainMin;
    const restMax = wasOn ? restStretchesMax.on : restStretchesMax.off;
    this.#restStretches = hasPaid === wasOn ? Math.min(2 * this.#restStretches + 1, restMax) : 0;
    this.#restedCount = 0;
  }
}

function pilesUp(underWayBytes: number, withoutWaits: Stretch): boolean {
  return underWayBytes > pileUpFactor * withoutWaits.underWayBytes;
}
