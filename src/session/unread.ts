// Whether a filter has anything unread in a log shard, found by reading it. A node of a cluster that
// has not seen the messages pass, for want of a replica or behind a copy, takes every filter to have
// matched.
//
// Keeps: "nothing" is said only by a reader that has come to the tail. What was lost on its way, and
// what is not known when time is up, counts as unread. The store hears of a "nothing", so the next look
// gets further.

import type { Clock } from "../base/index.ts";
import type { ShardNumber, Store } from "../store/index.ts";

export type Want = {
  readonly filter: string;
  readonly shard: ShardNumber;
  readonly positionUs: number;
};

export type HasUnread = (want: Want) => Promise<boolean>;

/** Of all readings of one look, for which an operator or a quota waits; replicas may be away. */
const readingMsMax = 5_000;

/** Its time runs from now. `passesDropped`: what is in no generation any more does not count. */
export function createUnreadLook(
  store: Pick<Store, "subscribe" | "tail" | "interest">,
  clock: Clock,
  { passesDropped = false } = {},
): HasUnread {
  const endMs = clock.elapsedMs() + readingMsMax;
  return async ({ filter, shard, positionUs }) => {
    const leftMs = endMs - clock.elapsedMs();
    if (leftMs <= 0) return true;
    const { promise: told, resolve: tell } = Promise.withResolvers<boolean>();
    /** Nothing above it was met; infinite behind a find. Readers are still told what was dropped. */
    let metUs = positionUs;
    const found = (number: ShardNumber): true => {
      if (number !== shard) return true;
      metUs = Number.POSITIVE_INFINITY;
      tell(true);
      return true;
    };
    const positions = store.tail().set(shard, positionUs);
    const subscriber = store.subscribe({
      filters: [{ filter, start: positions, context: undefined }],
      positions,
      port: {
        offer: ({ ref }) => found(ref.shard),
        moved: () => undefined,
        missed: (report) => {
          if (!passesDropped || report.reason !== "expired") found(report.shard);
          else if (report.shard === shard) metUs = Math.max(metUs, report.toUs);
        },
        reachedTail: (number) => {
          if (number !== shard) return;
          store.interest.noneAfter(filter, shard, metUs);
          tell(false);
        },
      },
    });
    if (subscriber.atTail) tell(false);
    const cancel = clock.schedule(leftMs, () => tell(true));
    const isUnread = await told;
    cancel();
    subscriber.close();
    return isUnread;
  };
}
