// What a node is short of, as it tells the other nodes of a cluster, and what follows when most of
// them are (docs/decisions/101-room-of-a-majority.md).

import type { CodedError } from "../../base/index.ts";
import { storeErrors } from "../errors.ts";
import type { SpaceState } from "./watermarks.ts";

export type Shortage = {
  readonly space: SpaceState;
  readonly freeBytes: number;
  readonly full: readonly FullGroup[];
};

export type FullGroup = {
  readonly name: string;
  readonly quotaBytes: number;
  /** Its reserve is used up too. */
  readonly isOver: boolean;
};

export type Shortages = {
  readonly voterCount: number;
  /** Of the voters that have any. */
  readonly byNode: ReadonlyMap<number, Shortage>;
};

/** Why a group takes no messages, no puts, and nothing that lasts in maps. */
export type RoomRefusals = Readonly<Record<"appends" | "puts" | "growth", CodedError | undefined>>;

/** What no majority has room for, in the words of one node that has none. */
export function majorityRefusals(group: string, { voterCount, byNode }: Shortages): RoomRefusals {
  const all = [...byNode].map(([node, shortage]) => refusalsAt(node, group, shortage));
  const of = (what: keyof RoomRefusals): CodedError | undefined => {
    const refusals = all.flatMap((each) => each[what] ?? []);
    return 2 * refusals.length >= voterCount ? refusals[0] : undefined;
  };
  return { appends: of("appends"), puts: of("puts"), growth: of("growth") };
}

function refusalsAt(node: number, group: string, shortage: Shortage): RoomRefusals {
  const { space, freeBytes } = shortage;
  const full = shortage.full.find(({ name }) => name === group);
  const named = `${group} at node ${node}`;
  const quota = full && storeErrors.quotaExceeded({ group: named, quotaBytes: full.quotaBytes });
  const volume =
    space === "roomy" ? undefined : storeErrors.volumeLow({ dir: `node ${node}`, freeBytes });
  const last = space === "critical" ? volume : undefined;
  return { appends: volume ?? quota, puts: quota ?? last, growth: full?.isOver ? quota : last };
}
