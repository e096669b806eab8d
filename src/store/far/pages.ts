// One page of a shard for a reader at another node: read by a subscriber of the pools, which lives for
// as long as that takes.
//
// Keeps: a page goes as far as that subscriber got; what was missed is a page of its own, so that a
// reader is told of it in the step in which it passes it, once.

import type { DeliverableTtv, MissedReport, ShardNumber, Store, Subscriber } from "../api.ts";
import { sparseTtvsMax } from "../sparse/batch.ts";
import { type Page, pageBytesMax, pageBytesOf, type Question } from "./questions.ts";
import { keptTtv } from "./recent.ts";

/** `subscribe`: to this shard alone. REQUIRES: `atUs` is applied. @throws TOPIC codes. */
export function readPage(
  subscribe: Store["subscribe"],
  shard: ShardNumber,
  { afterUs, atUs, filters }: Question & { kind: "page" },
): Promise<Page> {
  const ttvs: DeliverableTtv[] = [];
  const missed: MissedReport[] = [];
  let sizeBytes = 0;
  let isOver = false;
  let subscriber: Subscriber | undefined;
  const page = new Promise<Page>((resolve) => {
    const end = (reachedUs: number): false => {
      if (isOver) return false;
      isOver = true;
      const throughUs = Math.min(reachedUs, Math.max(atUs, missed[0]?.toUs ?? 0));
      resolve({ ttvs, missed, throughUs, isWhole: true });
      return false;
    };
    const offer = (ttv: DeliverableTtv): boolean => {
      if (isOver) return false;
      // Of a database that was made meanwhile.
      if (ttv.ref.shard !== shard) return true;
      sizeBytes += pageBytesOf(ttv);
      const isFull = ttvs.length >= sparseTtvsMax || (ttvs.length > 0 && sizeBytes > pageBytesMax);
      if (isFull || missed.length > 0 || ttv.timeUs > atUs) return end(ttv.timeUs - 1);
      ttvs.push(keptTtv(ttv));
      return true;
    };
    const onMissed = (report: MissedReport): void => {
      const [last, first] = [ttvs.at(-1), missed[0]];
      if (isOver || report.shard !== shard) return;
      if (last !== undefined) end(last.timeUs);
      else if (first === undefined && report.fromUs >= atUs) end(atUs);
      else missed[0] = first === undefined ? report : joined(first, report);
    };
    subscriber = subscribe({
      filters: filters.map(({ filter, startUs }) => {
        return { filter, start: new Map([[shard, startUs]]), context: undefined };
      }),
      positions: new Map([[shard, afterUs]]),
      port: {
        offer,
        missed: onMissed,
        moved: () => undefined,
        reachedTail: (of) => void (of === shard && end(Number.POSITIVE_INFINITY)),
      },
    });
  });
  return page.finally(() => subscriber?.close());
}

/** Two without a TTV between them. */
function joined(first: MissedReport, next: MissedReport): MissedReport {
  const toUs = Math.max(first.toUs, next.toUs);
  const estimated = first.estimated || next.estimated;
  return { ...first, toUs, count: first.count + next.count, estimated };
}
