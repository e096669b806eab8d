// What an append does to its log shard once its entry is committed: evidence and its writer's result,
// the TTV in its slab, and its offer to readers at the tail.
//
// There are four ways to the same state: an append or a run, as it was cooked here or read from the
// entry. Whoever declines has done nothing, and the append that is read by itself always does.

import { assert, assertPresent, type ByteReader, type ByteSource } from "../base/index.ts";
import { CookedAppend } from "./cooked-append.ts";
import { CookedReleases, CookedRun } from "./cooked-run.ts";
import type { LtsRecord } from "./core/lts-trie.ts";
import type { Place } from "./core/place.ts";
import { type EvidenceTable, itemOf } from "./evidence.ts";
import type { LiveOffers } from "./live-offers.ts";
import { type AppendItem, readAppendRun } from "./log-items.ts";
import type { Item } from "./machine.ts";
import type { Generations } from "./slab/generations.ts";
import type { LogSlab } from "./slab/log-slab.ts";
import { type RunSpan, sourceOf, type TtvRunSource } from "./types.ts";
import type { WriterTable } from "./writers.ts";

/** Asked each time: a replica that copies what it lacks gets other tables. */
export interface AppendTarget {
  readonly evidence: EvidenceTable;
  readonly writers: WriterTable;
  readonly generations: Generations;
  readonly live: LiveOffers;
  readonly counters: { ttvsAppended: number; ttvsSkipped: number };
}

export class AppliedAppends {
  /** Replay passed a loss: streams of later entries may build on what is gone. */
  relearns = false;
  /** TTVs that have gone into a slab. */
  count = 0;
  readonly #target: AppendTarget;

  constructor(target: AppendTarget) {
    this.#target = target;
  }

  apply(item: AppendItem, timeUs: number): void {
    const { evidence, writers, generations, live, counters } = this.#target;
    if (item.evidence !== undefined) evidence.applyTaken(item.evidence);
    if (item.writer !== undefined) writers.applyResult(item.writer, timeUs);
    if (item.ttv === undefined) return;
    const slab = generations.forApply(timeUs);
    if (slab === undefined) {
      counters.ttvsSkipped++;
      return;
    }
    const ttv = sourceOf(item.ttv);
    if (this.relearns) {
      const learned: LtsRecord[] = [];
      slab.lts.place(ttv.topic, learned);
      slab.learn(learned, timeUs);
    } else {
      slab.learn(item.learned, timeUs);
    }
    const place = placeIn(slab, ttv.topic);
    assert(this.relearns || place.stream === item.stream, "a topic keeps its stream");
    slab.append(ttv, place);
    this.#countAppended(1);
    live.add(ttv, slab.generation, place.stream);
  }

  /** As `ShardMachine.applyRun`, at the body of an append. */
  applyRun(firstUs: number, body: ByteReader, countMax: number): number {
    const { writers, generations } = this.#target;
    const slab = this.relearns ? undefined : generations.forApply(firstUs);
    const read = slab && readAppendRun(body, countMax);
    if (slab === undefined || read === undefined) return 0;
    const { topics, streams, publisher, flags, bytes, starts, writer } = read;
    const places: Place[] = [];
    for (const [at, topic] of topics.entries()) {
      const place = topic === topics[at - 1] ? (places[at - 1] as Place) : placeIn(slab, topic);
      assert(place.stream === streams[at], "a topic keeps its stream");
      places.push(place);
    }
    const run = { topics, places, publisher, flags, bytes, starts, firstUs, expiry: undefined };
    this.#append(slab, run, { from: 0, to: topics.length });
    if (writer !== undefined) writers.applyResult(writer, firstUs + topics.length - 1);
    return topics.length;
  }

  /** As `ShardMachine.applyCooked`. */
  applyCooked(item: Item, timeUs: number, entry: ByteSource, endsAt: number): boolean {
    if (this.relearns) return false;
    if (item instanceof CookedRun) return this.#applyCookedRun(item, timeUs);
    if (item instanceof CookedReleases) {
      for (const one of item.evidence) this.#target.evidence.applyReleased(one);
      return true;
    }
    if (!(item instanceof CookedAppend)) return false;
    const target = this.#target;
    const { request, place } = item;
    const slab = place === undefined ? undefined : target.generations.forApply(timeUs);
    // Cooked with what was learned then, and it has been learned anew since.
    if (slab !== undefined && slab.lts !== item.lts) return false;
    const { evidence, publisher, writer } = request;
    if (evidence !== undefined) target.evidence.applyTaken(itemOf(publisher, evidence));
    if (writer !== undefined) target.writers.applyResult(writer, timeUs);
    if (place === undefined) return true;
    if (slab === undefined) {
      target.counters.ttvsSkipped++;
      return true;
    }
    slab.learn(item.learned, timeUs);
    item.committed(entry, endsAt);
    slab.append(item, place);
    this.#countAppended(1);
    target.live.add(item, slab.generation, place.stream);
    return true;
  }

  #applyCookedRun(item: CookedRun, firstUs: number): boolean {
    // The bytes of one that was forwarded were only lent.
    if (item.writer !== undefined) return false;
    const { evidence, generations, counters } = this.#target;
    const slab = generations.forApply(firstUs);
    if (slab !== undefined && slab.lts !== item.lts) return false;
    for (const one of item.evidence) evidence.applyTaken(one);
    if (slab === undefined) {
      counters.ttvsSkipped += item.count;
    } else {
      const run = item.sourceAt(firstUs);
      for (const [at, learned] of item.learned ?? []) slab.learn(learned, run.firstUs + at);
      this.#append(slab, run, item);
    }
    return true;
  }

  #countAppended(count: number): void {
    this.count += count;
    this.#target.counters.ttvsAppended += count;
  }

  /** Stream by stream, each in one piece. */
  #append(slab: LogSlab, run: TtvRunSource, all: RunSpan): void {
    const { live } = this.#target;
    const { places } = run;
    this.#countAppended(all.to - all.from);
    for (let from = all.from, to = from; from < all.to; from = to) {
      const { stream } = places[from] as Place;
      for (to++; to < all.to && places[to]?.stream === stream; to++);
      const span = { from, to };
      slab.appendRun(run, span);
      live.addRun(run, span, slab.generation);
    }
  }
}

function placeIn(slab: LogSlab, topic: string): Place {
  return assertPresent(slab.lts.lookup(topic), "an applied topic has its place");
}
