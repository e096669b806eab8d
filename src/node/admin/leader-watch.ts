// An alarm for groups of a cluster that have been without a leader for longer than an election takes:
// this node has no majority there. Each group has its own time, so that elections which follow each
// other in different groups raise none; it ends with the first look that finds leaders.

import type { Cancel, Clock } from "../../base/index.ts";
import type { Alarm } from "../../store/index.ts";
import type { StoreMember } from "../assemble.ts";

type Watched = Pick<StoreMember, "stalled">;
type Moment = { readonly elapsedMs: number; readonly wallMs: number };

const everyMs = 500;
/** The election behind a silent leader is over within 4 s. */
const leaderlessMsMax = 5_000;
const groupsShownMax = 12;

export class LeaderWatch {
  readonly #watched: Watched;
  readonly #clock: Clock;
  /** By group: the first of the looks in a row that found no leader. */
  #since = new Map<number, Moment>();
  #cancel: Cancel | undefined;
  #alarm: Alarm | undefined;

  constructor(watched: Watched, clock: Clock) {
    this.#watched = watched;
    this.#clock = clock;
    this.#look();
  }

  alarms(): readonly Alarm[] {
    return this.#alarm === undefined ? [] : [this.#alarm];
  }

  close(): void {
    this.#cancel?.();
  }

  #look(): void {
    const clock = this.#clock;
    const now = { elapsedMs: clock.elapsedMs(), wallMs: Math.floor(clock.wallUs() / 1_000) };
    const groups = this.#watched.stalled().toSorted((one, other) => one - other);
    this.#since = new Map(groups.map((group) => [group, this.#since.get(group) ?? now]));
    const late = [...this.#since].filter(
      ([, { elapsedMs }]) => now.elapsedMs - elapsedMs >= leaderlessMsMax,
    );
    this.#alarm = late.length === 0 ? undefined : alarmOf(new Map(late));
    this.#cancel = clock.schedule(everyMs, () => this.#look());
  }
}

function alarmOf(late: ReadonlyMap<number, Moment>): Alarm {
  const shown = [...late.keys()].slice(0, groupsShownMax).join(" ");
  const rest = late.size > groupsShownMax ? ` and ${late.size - groupsShownMax} more` : "";
  return {
    name: "no_majority",
    subject: "cluster",
    severity: "critical",
    sinceMs: Math.min(...[...late.values()].map(({ wallMs }) => wallMs)),
    message: `this node finds no leader of groups ${shown}${rest}: it acks nothing there`,
    help:
      "Start the nodes that do not answer in `flagstone cluster status`, or mend the network to them; " +
      "it goes on by itself. Only if a majority is lost for good, see `flagstone cluster recover`.",
  };
}
