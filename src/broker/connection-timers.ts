// The timers of one connection: the next deadline of its protocol core, and waits that end with it.
//
// Invariant: a deadline is judged behind the reading of what has arrived. When a turn of the event loop
// took long, timers come first and bytes second; a peer must not pay for that. Nor for the time
// that this reading takes: it is judged as of the moment before.
// Deadlines that thousands pass at once are judged in turns, and who is heard before that stays.

import type { Cancel, Clock } from "../base/index.ts";
import type { ServerConnection } from "../mqtt/index.ts";
import type { DisconnectLine } from "./disconnect-line.ts";

type Shared = { readonly clock: Clock; readonly disconnects: DisconnectLine };

export class ConnectionTimers {
  readonly #shared: Shared;
  readonly #core: ServerConnection;
  #waits: Set<Cancel> | undefined;
  #isStopped = false;
  /** Until it has rung and been judged. */
  #cancelAlarm: Cancel | undefined;
  #alarmMs = 0;

  constructor(shared: Shared, core: ServerConnection) {
    this.#shared = shared;
    this.#core = core;
  }

  /** Sees to it that the core is told when its next deadline passes. Deadlines mostly move on. */
  watch(): void {
    const deadlineMs = this.#core.deadlineMs;
    if (deadlineMs === undefined) return;
    if (this.#cancelAlarm !== undefined && this.#alarmMs <= deadlineMs) return;
    this.#cancelAlarm?.();
    this.#alarmMs = deadlineMs;
    const { clock } = this.#shared;
    this.#cancelAlarm = clock.schedule(deadlineMs - clock.elapsedMs(), this.#ring.bind(this));
  }

  #ring(): void {
    const { clock } = this.#shared;
    const rung = this.#cancelAlarm;
    const rungMs = clock.elapsedMs();
    const hasPassed = (): boolean => rungMs >= (this.#core.deadlineMs ?? Infinity);
    const judge = (): void => {
      if (this.#cancelAlarm !== rung) return;
      this.#cancelAlarm = undefined;
      if (hasPassed()) this.#core.tick(rungMs);
      this.watch();
    };
    clock.soon(() => (hasPassed() ? this.endInTurn(judge) : judge()));
  }

  /** Runs what may end the connection: later if this turn has ended many, never once stopped. */
  endInTurn(end: () => void): void {
    const serve = (): void => {
      if (!this.#isStopped) end();
    };
    if (!this.#shared.disconnects.join(serve, serve)) serve();
  }

  /** Nothing happens once they have been stopped: what is late must not act on what has ended. */
  after(waitMs: number, task: () => void): Cancel | undefined {
    if (this.#isStopped) return undefined;
    const cancel = this.#shared.clock.schedule(waitMs, () => {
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
