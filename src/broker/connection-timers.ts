// The timers of one connection: the next deadline of its protocol core, and waits that end with it.
//
// Invariant: a deadline is judged behind the reading of what has arrived. When a turn of the event loop
// took long, timers come first and bytes second; a peer must not pay for that. Nor for the time
// that this reading takes: it is judged as of the moment before.

import type { Cancel, Clock } from "../base/index.ts";
import type { ServerConnection } from "../mqtt/index.ts";

export class ConnectionTimers {
  readonly #clock: Clock;
  readonly #core: ServerConnection;
  #waits: Set<Cancel> | undefined;
  #isStopped = false;
  /** Until it has rung and been judged. */
  #cancelAlarm: Cancel | undefined;
  #alarmMs = 0;

  constructor(clock: Clock, core: ServerConnection) {
    this.#clock = clock;
    this.#core = core;
  }

  /** Sees to it that the core is told when its next deadline passes. Deadlines mostly move on. */
  watch(): void {
    const deadlineMs = this.#core.deadlineMs;
    if (deadlineMs === undefined) return;
    if (this.#cancelAlarm !== undefined && this.#alarmMs <= deadlineMs) return;
    this.#cancelAlarm?.();
    this.#alarmMs = deadlineMs;
    const delayMs = deadlineMs - this.#clock.elapsedMs();
    this.#cancelAlarm = this.#clock.schedule(delayMs, this.#ring.bind(this));
  }

  #ring(): void {
    const rung = this.#cancelAlarm;
    const rungMs = this.#clock.elapsedMs();
    this.#clock.soon(() => {
      if (this.#cancelAlarm !== rung) return;
      this.#cancelAlarm = undefined;
      this.#core.tick(rungMs);
      this.watch();
    });
  }

  /** Nothing happens once they have been stopped: what is late must not act on what has ended. */
  after(waitMs: number, task: () => void): Cancel | undefined {
    if (this.#isStopped) return undefined;
    const cancel = this.#clock.schedule(waitMs, () => {
      this.#waits?.delete(cancel);
      task();
    });
    this.#waits ??= new Set();
    this.#waits.add(cancel);
    return () => {
      this.#waits?.delete(cancel);
      cancel();
    };
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelAlarm?.();
    this.#cancelAlarm = undefined;
    for (const cancel of this.#waits ?? []) cancel();
    this.#waits = undefined;
  }
}
