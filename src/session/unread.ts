// Whether a filter has anything unread in a log shard, found by reading it. A node of a cluster that
// has not seen the messages pass, for want of a replica or behind a copy, takes every filter to have
// matched.
//
// Keeps: "nothing" is said only by a reader that has come to the tail. What was lost on its way, and
// what is not known when time is up, counts as unread.

import type { Clock } from "../base/index.ts";
import type { ShardNumber, Store } from "../store/index.ts";

export type Want = {
  readonly filter: string;
  readonly shard: ShardNumber;
  readonly positionUs: number;
};

export type HasUnread = (want: Want) => Promise<boolean>;

/** Of all readings for one order of an operator, who waits; replicas may be away. */
const readingMsMax = 5_000;

/** Its time runs from now. */
export function createUnreadLook(
  store: Pick<Store, "subscribe" | "tail">,
  clock: Clock,
): HasUnread {
  const endMs = clock.elapsedMs() + readingMsMax;
  return async ({ filter, shard, positionUs }) => {
    const leftMs = endMs - clock.elapsedMs();
    if (leftMs <= 0) return true;
    let tell: (isUnread: boolean) => void = () => undefined;
    const told = new Promise<boolean>((resolve) => {
      tell = resolve;
    });
    const tellOf = (number: ShardNumber, isUnread: boolean): true => {
      if (number === shard) tell(isUnread);
      return true;
    };
    const positions = store.tail().set(shard, positionUs);
    const subscriber = store.subscribe({
      filters: [{ filter, start: positions, durable: false, context: undefined }],
      positions,
      port: {
        offer: ({ ref }) => tellOf(ref.shard, true),
        moved: () => undefined,
        missed: (report) => tellOf(report.shard, true),
        reachedTail: (number) => tellOf(number, false),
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
