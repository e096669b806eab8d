// Large packets for the store go on a few at a time (docs/decisions/163-uploads.md). Read side by
// side, hundreds would all be in memory, and be whole at the same moment.
//
// One waits at its first bytes for a lease of room, and where it has outlasted that, before its
// last bytes for the store.
//
// Keeps: both lines move whatever clients and store do. None begins while another waits to end. They
// end in order. The oldest and the smallest begin in turns, with half of the bytes each.

import type { Clock } from "../base/index.ts";
import type { Store } from "../store/index.ts";
import type { BrokerCounters } from "./counters.ts";
import { intakeBytesMax } from "./intake.ts";
import type { RoundClient } from "./rounds.ts";

/** Of the inbound total, for all leases: 16 MiB by default. */
const roomShare = 1 / 32;
/** About what a store takes for that room. Who stalls is no longer in the way than who sends. */
export const leaseMs = 250;
/** One shard or group may be busy for good. */
export const busyBytesPerMs = 16 * 1024;
/** Where leases bring the store no work for so long, all who wait begin without. */
export const patienceMs = 10_000;
const stopPatienceMs = 1000;
const lookMs = 1;
/** That look goes through all who wait. */
const urgentLookMs = 10;

type Uploader = Pick<RoundClient, "isUrgent" | "takeShare">;

export type UploadParts = {
  readonly clock: Clock;
  readonly store: Pick<Store, "room">;
  readonly counters: Pick<BrokerCounters, "uploadWaits">;
};

/** With the size of each one's packet. */
type Line = Map<Uploader, number>;

export class Uploads {
  readonly #roomBytes: number;
  readonly #parts: UploadParts;
  readonly #beginning: Line = new Map();
  readonly #ending: Line = new Map();
  readonly #leases = new Map<Uploader, { readonly sizeBytes: number; readonly untilMs: number }>();
  /** Begun for being the smallest, less those begun for being the oldest. */
  #passedBytes = 0;
  /** From then on the next does not wait for a busy store. */
  #dueMs = 0;
  /** Since then some wait to begin, and the store has not been busy. */
  #calmSinceMs = 0;
  #isStopping = false;
  #isLookPlanned = false;
  #nextUrgentMs = 0;

  constructor(inboundTotalBytesMax: number, parts: UploadParts) {
    this.#roomBytes = inboundTotalBytesMax * roomShare;
    this.#parts = parts;
  }

  get waitingCount(): number {
    return this.#beginning.size + this.#ending.size;
  }

  get isStopping(): boolean {
    return this.#isStopping;
  }

  /** The lines have only seconds left. */
  stop(): void {
    this.#isStopping = true;
  }

  /** False: it stands in line. */
  begin(client: Uploader, sizeBytes: number): boolean {
    this.#leases.delete(client);
    if (this.waitingCount === 0 && this.#mayLease()) {
      this.#lease(client, sizeBytes);
      return true;
    }
    if (this.#beginning.size === 0) this.#calmSinceMs = this.#parts.clock.elapsedMs();
    this.#wait(this.#beginning, client, sizeBytes);
    return false;
  }

  /** Its last bytes have come. False: it stands in line. */
  finish(client: Uploader, sizeBytes: number): boolean {
    if (this.#parts.clock.elapsedMs() < (this.#leases.get(client)?.untilMs ?? 0)) return true;
    this.#wait(this.#ending, client, sizeBytes);
    return false;
  }

  /** The store has its packet, or it needs no room any more. */
  leave(client: Uploader): void {
    this.#beginning.delete(client);
    this.#ending.delete(client);
    this.#leases.delete(client);
  }

  #wait(line: Line, client: Uploader, sizeBytes: number): void {
    this.#parts.counters.uploadWaits++;
    line.set(client, sizeBytes);
    this.#planLook();
  }

  #mayLease(): boolean {
    const nowMs = this.#parts.clock.elapsedMs();
    let leasedBytes = 0;
    for (const [holder, lease] of this.#leases) {
      if (nowMs < lease.untilMs) leasedBytes += lease.sizeBytes;
      else this.#leases.delete(holder);
    }
    return leasedBytes < this.#roomBytes && this.#isStoreFree(nowMs);
  }

  #lease(client: Uploader, sizeBytes: number): void {
    const nowMs = this.#parts.clock.elapsedMs();
    this.#takeStore(sizeBytes, nowMs);
    this.#leases.set(client, { sizeBytes, untilMs: nowMs + leaseMs });
  }

  #isStoreFree(nowMs: number): boolean {
    return nowMs >= this.#dueMs || !this.#parts.store.room?.isBusy;
  }

  #takeStore(sizeBytes: number, nowMs: number): void {
    this.#dueMs = nowMs + sizeBytes / busyBytesPerMs;
  }

  #planLook(): void {
    if (this.#isLookPlanned || this.waitingCount === 0) return;
    this.#isLookPlanned = true;
    this.#parts.clock.schedule(lookMs, () => this.#look());
  }

  #look(): void {
    const nowMs = this.#parts.clock.elapsedMs();
    this.#isLookPlanned = false;
    let endedBytes = 0;
    for (const [client, sizeBytes] of this.#ending) {
      if (endedBytes >= intakeBytesMax || !this.#isStoreFree(nowMs)) break;
      this.#takeStore(sizeBytes, nowMs);
      endedBytes += sizeBytes;
      serve(this.#ending, client);
    }
    if (this.#parts.store.room?.isBusy) this.#calmSinceMs = nowMs;
    if (this.#ending.size === 0) this.#serveBeginning(nowMs);
    if (nowMs >= this.#nextUrgentMs) this.#serveUrgent(nowMs);
    this.#planLook();
  }

  #serveBeginning(nowMs: number): void {
    const isOverdue = nowMs >= this.#calmSinceMs + (this.#isStopping ? stopPatienceMs : patienceMs);
    const line = this.#beginning;
    if (isOverdue) for (const client of line.keys()) serve(line, client);
    while (this.#mayLease()) {
      const isOldestDue = this.#passedBytes > 0;
      const next = isOldestDue ? line.entries().next().value : smallestOf(line);
      if (next === undefined) return;
      const [client, sizeBytes] = next;
      this.#passedBytes += isOldestDue ? -sizeBytes : sizeBytes;
      this.#lease(client, sizeBytes);
      serve(line, client);
    }
  }

  #serveUrgent(nowMs: number): void {
    this.#nextUrgentMs = nowMs + urgentLookMs;
    for (const line of [this.#ending, this.#beginning]) {
      for (const client of line.keys()) if (client.isUrgent) serve(line, client);
    }
  }
}

/** Of equals the oldest. */
function smallestOf(line: Line): [Uploader, number] | undefined {
  let smallest: [Uploader, number] | undefined;
  for (const entry of line) if (smallest === undefined || entry[1] < smallest[1]) smallest = entry;
  return smallest;
}

function serve(line: Line, client: Uploader): void {
  line.delete(client);
  client.takeShare();
}
