// Deadlines, connections that ended without notice, and wills left half published, for the state shards
// that this node leads. Another one that leads, or still believes so, does nothing twice: every step is
// guarded by what was read, and a will goes out under one writer.
//
// A connection counts as ended without notice when its owner, a start of a node, has not been seen here
// for `restartGrace`: its node is not reached, or runs with another start. Clients come back meanwhile,
// to whichever node. Judged by the clock of whoever leads. No guard holds that verdict back, and a
// write may wait out a cut: so it counts only where a majority has followed this leader since.

import { type Cancel, sleep } from "../../base/index.ts";
import type { MapShard } from "../../store/index.ts";
import type { SessionContext } from "../context.ts";
import { Absence } from "../core/absence.ts";
import type { Owner } from "../core/records.ts";
import type { KeptWills } from "../kept-wills.ts";
import { dueOfKey, duePrefix, fencePrefix, firePrefix } from "../keys.ts";
import type { SessionNodes } from "../nodes.ts";
import type { Timeline } from "../timeline.ts";
import type { SessionTimers } from "../timers.ts";
import type { WillFirer } from "../wills.ts";

export type SweepParts = {
  readonly context: SessionContext;
  readonly nodes: SessionNodes;
  readonly timeline: Timeline;
  readonly timers: SessionTimers;
  readonly wills: WillFirer;
  readonly keptWills: KeptWills;
};

type Led = {
  readonly sinceMs: number;
  duesMs: number[];
  isBusy: boolean;
  /** Marks of wills at the last look, by commit time: since when each has been seen here. */
  marksMs: ReadonlyMap<number, number>;
  /** Where the next look at fences goes on. */
  fencesFrom?: { afterKey: string } | undefined;
};

const lookMs = 1_000;
/** A new leader may have been away itself: so long it may take to reach the others. */
const reachMsMax = 10_000;
/** Looks that are planned; one covers all that has come until then. */
const duesMax = 64;
/** Marks of wills looked at a time: there are few at any moment. */
const marksMax = 256;
/** Longer than a node is cut off with something under way, and as writers that are idle. */
const fenceUsMax = 24 * 3_600 * 1_000_000;

export class Sweeps {
  readonly #parts: SweepParts;
  readonly #absence: Absence;
  /** By state shards that this node leads: when to look for connections that have ended. */
  readonly #led = new Map<MapShard, Led>();
  /** Of the last look that reached nobody. */
  #aloneMs = Number.NEGATIVE_INFINITY;
  #cancel: Cancel | undefined;
  #isStopped = false;

  constructor(parts: SweepParts) {
    this.#parts = parts;
    this.#absence = new Absence(parts.context.clock.elapsedMs());
  }

  start(): void {
    this.#look();
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancel?.();
  }

  /** Behind a link that comes and goes, every look may miss it. */
  reached(node: number): void {
    const start = this.#parts.nodes.startOf(node);
    if (start !== undefined) this.#absence.seen({ node, start });
  }

  /** A row of `live/` or `will/` names this owner. */
  owned(shard: MapShard, owner: Owner | undefined): void {
    if (owner !== undefined) this.#absence.named(owner);
    // Of somebody who is not seen from here: nothing else would bring it to mind.
    const led = this.#led.get(shard);
    if (led === undefined || this.#absence.sinceMs(owner) === undefined) return;
    if (led.duesMs.length < duesMax) led.duesMs.push(this.#nowMs() + this.#graceMs());
  }

  #nowMs(): number {
    return this.#parts.context.clock.elapsedMs();
  }

  #graceMs(): number {
    return this.#parts.context.settings.restartGraceMs;
  }

  #look(): void {
    const { context, nodes } = this.#parts;
    const nowMs = this.#nowMs();
    const gone = this.#absence.look(this.#present(), nowMs);
    if (nodes.peers().length === 0) this.#aloneMs = nowMs;
    for (const shard of context.store.stateShards) {
      if (!nodes.leads(shard.number)) {
        this.#led.delete(shard);
        continue;
      }
      // Whoever led before may have left anything.
      const led = this.#led.getOrInsertComputed(shard, () => ({
        sinceMs: nowMs,
        duesMs: [nowMs, ...this.#duesMs()],
        isBusy: false,
        marksMs: new Map(),
      }));
      if (gone > 0) led.duesMs.push(nowMs + this.#graceMs());
      if (!led.isBusy) void this.#sweep(shard, led, nowMs);
    }
    this.#cancel = context.clock.schedule(lookMs, () => this.#look());
  }

  /** When those that are away count as gone. */
  #duesMs(): number[] {
    const dues = [...this.#absence.sinces()].map((sinceMs) => sinceMs + this.#graceMs());
    return dues.filter((dueMs) => dueMs > this.#nowMs());
  }

  #present(): Owner[] {
    const { nodes } = this.#parts;
    const others = nodes.peers().flatMap((node) => {
      const start = nodes.startOf(node);
      return start === undefined ? [] : [{ node, start }];
    });
    return [{ node: nodes.node, start: nodes.start }, ...others];
  }

  /** Never rejects. */
  async #sweep(shard: MapShard, led: Led, nowMs: number): Promise<void> {
    const { timers, timeline, context } = this.#parts;
    const isNew = nowMs - led.sinceMs < Math.min(reachMsMax, this.#graceMs() / 3);
    const open = led.duesMs.filter((dueMs) => isNew || dueMs > nowMs);
    const isDue = open.length < led.duesMs.length;
    led.duesMs = open;
    led.isBusy = true;
    try {
      const [first] = await shard.list(duePrefix, { countMax: 1 });
      if (first !== undefined && dueOfKey(first.key) <= timeline.nowUs()) timers.sweep(shard);
      await this.#adoptWills(shard, led);
      await this.#forgetFences(shard, led);
      if (isDue && !this.#isStopped) await this.#settleLost(shard, led, nowMs);
    } catch (error) {
      if (!this.#isStopped) {
        context.logger.warn("session.timers_failed", { shard: shard.number, error });
      }
      led.duesMs.push(nowMs + context.settings.retryDelayMsMax);
    } finally {
      led.isBusy = false;
    }
  }

  /** Of those whose grace had passed at `lookedMs`: who is missed later may be missed for a cut. */
  async #settleLost(shard: MapShard, led: Led, lookedMs: number): Promise<void> {
    const { timers, keptWills, nodes, context } = this.#parts;
    await shard.barrier();
    // It may have outlasted a cut: who is back shows in a look, once the links are there again.
    if (lookedMs <= this.#aloneMs) await sleep(context.clock, 2 * lookMs);
    if (this.#isStopped) return;
    if (!nodes.leads(shard.number)) this.#led.delete(shard);
    if (this.#led.get(shard) !== led) return;
    try {
      await timers.settleLost(shard, ({ owner }) => this.#lostUs(owner, lookedMs));
    } finally {
      await keptWills.sweep(shard, (owner) => this.#lostUs(owner, lookedMs) !== undefined);
    }
  }

  async #adoptWills(shard: MapShard, led: Led): Promise<void> {
    const { wills, context } = this.#parts;
    const marks = await shard.list(firePrefix, { countMax: marksMax });
    const leftUs = context.clock.wallUs() - this.#graceMs() * 1000;
    // Behind a clock that was set back, commit times stay ahead of it.
    const nowMs = this.#nowMs();
    const seenMs = (timeUs: number): number => led.marksMs.get(timeUs) ?? nowMs;
    led.marksMs = new Map(marks.map(({ timeUs }) => [timeUs, seenMs(timeUs)]));
    const left = marks.filter(
      ({ timeUs }) => timeUs < leftUs || nowMs - seenMs(timeUs) > this.#graceMs(),
    );
    if (left.length > 0 && !this.#isStopped) await wills.adopt(left);
  }

  async #forgetFences(shard: MapShard, led: Led): Promise<void> {
    const oldUs = this.#parts.context.clock.wallUs() - fenceUsMax;
    const fences = await shard.list(fencePrefix, { countMax: marksMax, ...led.fencesFrom });
    const last = fences[marksMax - 1];
    led.fencesFrom = last && { afterKey: last.key };
    for (const { key, timeUs } of fences) {
      if (timeUs > oldUs || this.#isStopped) continue;
      // Made anew meanwhile it stays.
      shard.write([{ key, value: undefined }], [{ key, timeUs }], () => undefined);
    }
  }

  #lostUs(owner: Owner | undefined, lookedMs: number): number | undefined {
    const sinceMs = this.#absence.sinceMs(owner);
    if (sinceMs === undefined || sinceMs + this.#graceMs() > lookedMs) return undefined;
    const goneMs = this.#nowMs() - sinceMs;
    return this.#parts.timeline.nowUs() - Math.round(goneMs * 1000);
  }
}
