// Messages of a shared group that came back from members, or found none with room: they are dealt
// again before anything new. Bodies of stored ones are read when their turn comes, and kept only
// while they are asked for (docs/decisions/152-stalled-readers.md).
//
// What is stored waits in the order in which it was first dealt, and as long as it has to. What is
// not stored waits in memory, bounded: at the brim the oldest is dropped and counted.

import { type Cancel, Queue } from "../../base/index.ts";
import type { Ttv } from "../../store/index.ts";
import type { LiveTarget } from "../api.ts";
import type { SessionContext } from "../context.ts";
import { QueueAccount } from "../core/memory-queues.ts";
import type { Assignment } from "./assignments.ts";

/** Bodies read and kept at a time: about a window. One is, whatever its size. */
const bodiesMax = 64;
const bodiesBytesMax = 1024 * 1024;
/** Not asked for between two looks, they go: beside such a wait another read costs little. */
const lookMs = 1000;

export type NextReturned = {
  readonly message: Ttv;
  readonly assignment: Assignment | undefined;
  readonly sent: boolean;
};

export type ReturnedHost = {
  /** Bodies have come, or may be asked for again. */
  ready(): void;
  /** So many were removed from the store before anybody had acked them. */
  lost(count: number): void;
  /** One that is not stored has given way. */
  dropped?(): void;
};

export class Returned {
  readonly #context: SessionContext;
  readonly #group: string;
  readonly #host: ReturnedHost;
  readonly #stored = new Set<Assignment>();
  /** The same, the next one last. Sorted when it is needed: a member gives back a window at once. */
  #sorted: Assignment[] | undefined;
  readonly #bodies = new Map<Assignment, Ttv>();
  /** Those that came back are older than those that wait for room. */
  readonly #liveSent = new Queue<Ttv>();
  readonly #liveUnsent = new Queue<Ttv>();
  readonly #live: QueueAccount;
  #reading = false;
  /** Stands for sizes that are not known: halves with each read, down to its largest body. */
  #guessBytes = bodiesBytesMax;
  #wasAsked = false;
  #cancelLook: Cancel | undefined;
  #closed = false;

  constructor(context: SessionContext, group: string, host: ReturnedHost) {
    this.#context = context;
    this.#group = group;
    this.#host = host;
    this.#live = new QueueAccount(context.memoryQueues, () => this.#dropOldest());
  }

  get size(): number {
    return this.#stored.size + this.#live.count;
  }

  get liveCount(): number {
    return this.#live.count;
  }

  get isFillingUp(): boolean {
    return this.#live.isFillingUp;
  }

  get hasLive(): boolean {
    return this.#live.count > 0;
  }

  add(assignment: Assignment): void {
    this.#stored.add(assignment);
    this.#sorted = undefined;
  }

  addLive(message: Ttv, sent: boolean): void {
    this.#liveOf(sent).push(message);
    this.#live.add(message);
    while (this.#live.limitPassed() !== undefined) this.#dropOldest();
  }

  remove(assignment: Assignment): void {
    if (this.#stored.delete(assignment)) this.#sorted = undefined;
    this.#bodies.delete(assignment);
  }

  /** Takes the next to be dealt; undefined while its body is being read, and when there is none. */
  take(): NextReturned | undefined {
    this.#wasAsked = true;
    const sorted = this.#inOrder();
    const assignment = sorted.at(-1);
    if (assignment === undefined) return this.#takeLive();
    const message = this.#bodies.get(assignment);
    if (message === undefined) {
      this.#read();
      return undefined;
    }
    sorted.pop();
    this.#stored.delete(assignment);
    this.#bodies.delete(assignment);
    return { message, assignment, sent: assignment.sent };
  }

  /** Nobody had room for what `take` gave. */
  putBack({ message, assignment, sent }: NextReturned): void {
    if (assignment === undefined) {
      this.#liveOf(sent).unshift(message);
      this.#live.add(message);
      return;
    }
    this.#stored.add(assignment);
    this.#sorted?.push(assignment);
    this.#bodies.set(assignment, message);
  }

  /** Nobody is connected here any more: `passOn` for all that is not stored. */
  passOnLive(group: LiveTarget): void {
    for (let next = this.#takeLive(); next; next = this.#takeLive()) {
      this.passOn(group, next.message);
    }
  }

  /** To members at other nodes. Without any it goes with the last who might have taken it. */
  passOn(group: LiveTarget, message: Ttv): void {
    if (this.#context.live.passOn?.(group, message) !== true) this.#countDropped();
  }

  /** They are read again in their turn. */
  dropBodies(): void {
    this.#keepOnly([]);
    this.#cancelLook?.();
    this.#cancelLook = undefined;
  }

  close(): void {
    this.#closed = true;
    this.dropBodies();
  }

  #dropOldest(): void {
    this.#takeLive();
    this.#countDropped();
  }

  #countDropped(): void {
    this.#context.counters.groupMessagesDropped++;
    this.#host.dropped?.();
  }

  /** Drops everything; how many there were. */
  clear(): number {
    const count = this.#stored.size;
    this.#stored.clear();
    this.#sorted = undefined;
    this.dropBodies();
    return count;
  }

  #liveOf(sent: boolean): Queue<Ttv> {
    return sent ? this.#liveSent : this.#liveUnsent;
  }

  #takeLive(): NextReturned | undefined {
    const sent = this.#liveSent.size > 0;
    const message = this.#liveOf(sent).shift();
    if (message === undefined) return undefined;
    this.#live.remove(message);
    return { message, assignment: undefined, sent };
  }

  #inOrder(): Assignment[] {
    this.#sorted ??= [...this.#stored].sort((one, other) => other.number - one.number);
    return this.#sorted;
  }

  /** Those whose bodies may be in memory. */
  #next(): Assignment[] {
    const next: Assignment[] = [];
    let bytes = 0;
    for (const assignment of this.#inOrder().slice(-bodiesMax).reverse()) {
      bytes += assignment.sizeBytes ?? this.#guessBytes;
      if (bytes > bodiesBytesMax && next.length > 0) break;
      next.push(assignment);
    }
    return next;
  }

  #keepOnly(next: readonly Assignment[]): void {
    for (const assignment of this.#bodies.keys()) {
      if (next.includes(assignment)) continue;
      this.#bodies.delete(assignment);
      this.#context.counters.groupBodiesDropped++;
    }
  }

  #planLook(): void {
    if (this.#bodies.size === 0) return;
    this.#cancelLook ??= this.#context.clock.schedule(lookMs, () => {
      this.#cancelLook = undefined;
      if (!this.#wasAsked) this.dropBodies();
      this.#wasAsked = false;
      this.#planLook();
    });
  }

  #read(): void {
    if (this.#reading) return;
    const wanted = this.#next().filter((one) => !this.#bodies.has(one));
    this.#reading = true;
    const { store, clock, logger, settings } = this.#context;
    store.fetch(wanted.map(({ ref }) => ref)).then(
      (bodies) => {
        this.#reading = false;
        if (this.#closed) return;
        this.#guessBytes /= 2;
        let count = 0;
        wanted.forEach((assignment, index) => {
          const body = bodies[index];
          if (!this.#stored.has(assignment)) return;
          if (body !== undefined) {
            assignment.sizeBytes = body.frame.length;
            this.#guessBytes = Math.max(this.#guessBytes, body.frame.length);
            this.#bodies.set(assignment, body);
            return;
          }
          count++;
          assignment.done();
        });
        if (count > 0) this.#gone(count);
        // A guess may have been too low, or older ones have come back.
        this.#keepOnly(this.#next());
        this.#wasAsked = true;
        this.#planLook();
        this.#host.ready();
      },
      (error: unknown) => {
        logger.warn("session.group_read_failed", { group: this.#group, error });
        clock.schedule(settings.retryDelayMs, () => {
          this.#reading = false;
          this.#host.ready();
        });
      },
    );
  }

  #gone(count: number): void {
    this.#context.counters.bodyGone += count;
    this.#context.logger.warn("session.bodies_gone", { group: this.#group, count });
    this.#host.lost(count);
  }
}
