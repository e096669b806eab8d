// The alarm for a member whose clock has jumped alone (docs/decisions/111-clocks-that-jump.md).

import type { ClockJump } from "../../cluster/index.ts";
import type { Alarm } from "../../store/index.ts";

export function clockAlarms(jump: ClockJump | undefined): Alarm[] {
  if (jump === undefined) return [];
  const { aheadMs, sinceMs } = jump;
  const how = `${Math.round(Math.abs(aheadMs) / 1_000)} s ${aheadMs > 0 ? "ahead" : "back"}`;
  const message = `the clock of this machine has jumped ${how}, and those of a majority have not`;
  const help =
    "The node goes on by the time that it had. Set the clock right: until then its next start " +
    "is refused. `flagstone cluster status` compares the clocks.";
  return [{ name: "clock_off", subject: "cluster", severity: "warning", sinceMs, message, help }];
}
