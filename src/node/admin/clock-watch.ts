// Alarms for a member whose clock is not that of the majority: it has jumped alone, or it has stayed
// where it was, or drifted, while theirs went elsewhere (docs/decisions/111-clocks-that-jump.md).

import type { Cancel } from "../../base/index.ts";
import type { ClockJump } from "../../cluster/index.ts";
import type { Alarm } from "../../store/index.ts";
import type { StoreMember } from "../assemble.ts";

type Watched = Pick<StoreMember, "clock" | "compareClocks">;

const everyMs = 5_000;

export class ClockWatch {
  readonly #watched: Watched;
  #apart: ClockJump | undefined;
  #cancel: Cancel | undefined;
  #isClosed = false;

  constructor(watched: Watched) {
    this.#watched = watched;
    this.#wait();
  }

  alarms(): readonly Alarm[] {
    const { jump } = this.#watched.clock;
    if (jump !== undefined) return [jumpAlarm(jump)];
    return this.#apart === undefined ? [] : [apartAlarm(this.#apart)];
  }

  close(): void {
    this.#isClosed = true;
    this.#cancel?.();
  }

  #wait(): void {
    if (!this.#isClosed) this.#cancel = this.#watched.clock.schedule(everyMs, () => this.#look());
  }

  #look(): void {
    const { clock } = this.#watched;
    void this.#watched.compareClocks().then((aheadMs) => {
      const sinceMs = this.#apart?.sinceMs ?? Math.floor(clock.wallUs() / 1_000);
      // It is the system's clock that is compared, and behind a jump the node does not go by that.
      // `clock.jump` tells of one only a second or two later.
      const hasJumped = clock.hasJumpedSince(clock.wallUs() - clock.elapsedMs() * 1_000);
      const isApart = aheadMs !== undefined && !hasJumped;
      this.#apart = isApart ? { aheadMs, sinceMs } : undefined;
      this.#wait();
    });
  }
}

function jumpAlarm({ aheadMs, sinceMs }: ClockJump): Alarm {
  const how = `${seconds(aheadMs)} ${aheadMs > 0 ? "ahead" : "back"}`;
  const message = `the clock of this machine has jumped ${how}, and those of a majority have not`;
  const help =
    "The node goes on by the time that it had. Set the clock right: until then its next start " +
    "is refused. `flagstone cluster status` compares the clocks.";
  return { name: "clock_off", subject: "cluster", severity: "warning", sinceMs, message, help };
}

function apartAlarm({ aheadMs, sinceMs }: ClockJump): Alarm {
  const how = `${seconds(aheadMs)} ${aheadMs > 0 ? "ahead of" : "behind"}`;
  const message = `this node goes by a clock that is ${how} those of a majority`;
  const help =
    "Sessions, wills and messages may end early by as much. Set all clocks alike: until then " +
    "the next start of this node is refused. `flagstone cluster status` compares the clocks.";
  return { name: "clock_apart", subject: "cluster", severity: "critical", sinceMs, message, help };
}

function seconds(ms: number): string {
  return `${Math.round(Math.abs(ms) / 1_000)} s`;
}
