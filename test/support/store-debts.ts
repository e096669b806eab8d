// Readers of a simulated history that stop within a gap. The store tells of a gap at its end, so that
// nobody is told twice: what such a reader has passed unknowingly is owed to whoever goes on from there.

import type { SimClock } from "../../src/base/index.ts";
import type { Store } from "../../src/store/index.ts";
import { Reader } from "./store-calls.ts";
import { type Debtor, ReaderModel, type TtvModel, toldOfDamage } from "./store-model.ts";

/**
 * Lets it go on; resolves with how many of its losses it was told of, which is all of them.
 */
export async function settleDebts(
  { debts, shortfalls, positions, starts }: Debtor,
  store: Store,
  clock: SimClock,
  model: TtvModel,
): Promise<number> {
  if (debts.length + shortfalls.length === 0) return 0;
  const reader = new Reader(store, [...starts.keys()], positions, { starts });
  await clock.runUntil(() => reader.subscriber.atTail, 60_000);
  reader.subscriber.close();
  let told = 0;
  for (const { shard, timeUs, name } of debts) {
    if (timeUs <= model.droppedUntil(shard)) continue;
    const isTold = reader.missedReports.some(
      (report) => report.shard === shard && report.fromUs < timeUs && timeUs <= report.toUs,
    );
    if (!isTold) throw new Error(`reader: nobody tells it that ${name} of ${shard} is lost`);
    told++;
  }
  for (const { shard, count, timesUs } of shortfalls) {
    const due = count - timesUs.filter((timeUs) => timeUs <= model.droppedUntil(shard)).length;
    const heard = toldOfDamage(reader, shard);
    if (heard < due) throw new Error(`reader: ${due} more of ${shard} lost, told of ${heard}`);
  }
  return told;
}

/** Readers that take one TTV behind the first loss of a shard and stop: within its gap, if any can. */
export async function stopBehindLosses(
  store: Store,
  clock: SimClock,
  model: TtvModel,
): Promise<Debtor[]> {
  const debtors: Debtor[] = [];
  for (const shard of store.logShards) {
    const lost = [...model.of(shard)].filter(([, { isLost }]) => isLost).map(([timeUs]) => timeUs);
    const firstUs = Math.min(...lost.filter((timeUs) => timeUs > model.droppedUntil(shard)));
    if (!Number.isFinite(firstUs)) continue;
    const positions = store.tail().set(shard, firstUs - 1);
    const probe = new ReaderModel(store, ["#", "$s/#"], { start: new Map(), positions, room: 1 });
    await clock.runUntil(() => probe.reader.room === 0 || probe.reader.subscriber.atTail, 60_000);
    probe.close();
    debtors.push(probe.check(model));
  }
  return debtors;
}
