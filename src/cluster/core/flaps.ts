// Which peers are behind a link that comes and goes, as one node sees it. Pure.
//
// Keeps: one break is no flapping, however long; nor is a start anew, however often.

/** Without a break for so long a link is steady again. Far above an election, which a break costs. */
export const steadyMs = 60_000;
const breaksMin = 2;

type Seen = { readonly start: string; breaks: number; changedMs: number };

export class Flaps {
  readonly #peers = new Map<number, Seen>();

  /** True when its link has begun to flap: once, until it has been steady. */
  reached(node: number, start: string, nowMs: number): boolean {
    const known = this.#peers.get(node);
    const breaks = known?.start === start ? known.breaks : 0;
    this.#peers.set(node, { start, breaks, changedMs: nowMs });
    return breaks === breaksMin;
  }

  lost(node: number, nowMs: number): void {
    const seen = this.#peers.get(node);
    if (seen === undefined) return;
    seen.breaks = nowMs - seen.changedMs < steadyMs ? seen.breaks + 1 : 1;
    seen.changedMs = nowMs;
  }

  has(node: number, nowMs: number): boolean {
    const seen = this.#peers.get(node);
    return seen !== undefined && seen.breaks >= breaksMin && nowMs - seen.changedMs < steadyMs;
  }
}
