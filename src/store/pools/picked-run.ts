// TTVs that follow each other for their reader, but not in a block: those of other streams lie
// between them, or those that it does not want. They are picked from the batches that a cursor has
// open, and their frames are copied side by side for who asks for them.
//
// Picking moves no head: only what was taken is passed, by `pass`.
// See docs/decisions/188-picked-runs.md.

import { ByteSource, viewOf } from "../../base/index.ts";
import type { TtvForm, TtvRun } from "../api.ts";
import { formNameOf } from "../deliverable.ts";
import { type TtvBatch, topicAt } from "../layout/ttv-view.ts";
import { isRetain, type Qos, qosOf } from "../types.ts";
import { type Head, matchesOf } from "./head.ts";
import { Merge } from "./merge.ts";
import type { BatchOrigin } from "./stored-ttv.ts";
import type { BatchMatches } from "./wants.ts";

/** A run of fewer is worth a copy to make it longer. */
const shortRunTtvs = 8;
/** A row of so many is not: its copy costs more than a run of its own. */
const longRowTtvs = 16;
/** Runs that go as they lie behind a try that has found no more. */
const pausesInVain = 4;
/** What a reader with little room has copied in vain at most. A larger frame goes as it lies. */
const pickedTtvsMax = 128;
const pickedBytesMax = 32 * 1024;

/** One for all readers. It holds the frames of the run that has `copiedStarts`. */
const pickedFrames = Buffer.alloc(pickedBytesMax);
const pickedView = viewOf(pickedFrames);
let copiedStarts: readonly number[] | undefined;

/** A head as picking moves it: at a TTV that its filters match, or at the end of its batch. */
type Lane = {
  readonly head: Head;
  readonly batch: TtvBatch;
  readonly byTopic: BatchMatches;
  at: number;
  source: ByteSource | undefined;
};

/** Scratch of `pickRun`: lanes, and heads that have none yet by their place in the cursor's heap. */
const frontier = new Merge<Lane | number>();

type Picking = {
  /** Of the first head, which stands at the first TTV. */
  readonly batch: TtvBatch;
  readonly matches: readonly unknown[];
  readonly untilUs: number;
};

/** When a cursor picks, and how many: all are copied, whatever its reader then takes. */
export class Picker {
  #countMax = pickedTtvsMax;
  #pausesLeft = 0;

  /** A run of more than the `length` that lie in a row, if it is worth a try and there is one. */
  beyond(length: number, heads: Merge<Head>, picking: Picking): PickedRun | undefined {
    if (length >= Math.min(shortRunTtvs, this.#countMax)) return undefined;
    if (this.#pausesLeft > 0) {
      this.#pausesLeft--;
      return undefined;
    }
    const run = pickRun(heads, picking, this.#countMax);
    this.#pausesLeft = run.count > length ? 0 : pausesInVain;
    return run.count > length ? run : undefined;
  }

  /** A shorter run that is taken whole does not tell how much room its reader has. */
  took(count: number, offered: number): void {
    if (count < offered) this.#countMax = Math.min(count, pickedTtvsMax);
    else if (count >= this.#countMax) this.#countMax = Math.min(2 * this.#countMax, pickedTtvsMax);
  }
}

/** Up to the first that is unlike the others, or that a block that is not open may precede. */
function pickRun(heads: Merge<Head>, picking: Picking, countMax: number): PickedRun {
  const run = new PickedRun(heads.first as Head, picking.batch);
  frontier.push(0, heads.firstUs);
  while (run.count < countMax && frontier.firstUs <= picking.untilUs) {
    const first = frontier.first as Lane | number;
    const goesOn =
      typeof first === "number" ? enter(heads, first, picking) : pick(first, run, picking);
    if (!goesOn) break;
  }
  frontier.clear();
  return run;
}

/** Makes a lane of the earliest head. Those below it in the heap are no earlier, and enter now. */
function enter(heads: Merge<Head>, place: number, picking: Picking): boolean {
  const head = heads.itemAt(place) as Head;
  const batch = place === 0 ? picking.batch : head.batch;
  if (batch === undefined || head.at < 0) return false;
  moveOn({ head, batch, byTopic: matchesOf(head, batch), at: 0, source: undefined }, head.at);
  for (let child = 2 * place + 1; child <= 2 * place + 2; child++) {
    if (heads.itemAt(child) !== undefined) frontier.push(child, heads.timeAt(child));
  }
  return true;
}

function pick(lane: Lane, run: PickedRun, { matches }: Picking): boolean {
  const { batch, byTopic, at } = lane;
  if (at === batch.count || beginsLongRow(lane)) return false;
  const own = byTopic.of(batch.topicId(at)).contextsAt(batch.timeUs(at));
  if (!isSame(own, matches) || !run.add(lane)) return false;
  moveOn(lane, at + 1);
  return true;
}

/** Those go cheaper as they lie. */
function beginsLongRow({ batch, byTopic, at }: Lane): boolean {
  const last = at + longRowTtvs - 1;
  return byTopic.isAlike && last < batch.count && batch.timeUs(last) < frontier.secondUs;
}

/** Puts it in the place of the earliest. Behind its batch another may begin at once. */
function moveOn(lane: Lane, from: number): void {
  const { batch } = lane;
  const at = lane.byTopic.next(batch, from);
  lane.at = at;
  frontier.replaceFirst(lane, at < batch.count ? batch.timeUs(at) : batch.timeUs(at - 1) + 1);
}

function isSame(one: readonly unknown[] | undefined, other: readonly unknown[]): boolean {
  if (one?.length !== other.length) return false;
  for (let at = 0; at < one.length; at++) if (one[at] !== other[at]) return false;
  return true;
}

export class PickedRun implements TtvRun {
  readonly kind = "stored";
  readonly ref: BatchOrigin;
  readonly #flags: number;
  readonly #isLasting: boolean;
  /** By TTV: where it is, and where its frame begins among the others. */
  readonly #lanes: Lane[] = [];
  readonly #places: number[] = [];
  readonly #starts = [0];

  /** Empty, for TTVs like the one that this head stands at. */
  constructor(head: Head, batch: TtvBatch) {
    this.ref = head.origin;
    this.#flags = batch.flags(head.at);
    this.#isLasting = batch.expiryUs(head.at) === 0;
  }

  /** The TTV that this lane stands at. False: it is unlike the others, or has no room. */
  add(lane: Lane): boolean {
    const { batch, at } = lane;
    if (batch.flags(at) !== this.#flags || (batch.expiryUs(at) === 0) !== this.#isLasting)
      return false;
    const end = this.frameStart(this.count) + batch.frameStart(at + 1) - batch.frameStart(at);
    if (end > pickedBytesMax) return false;
    this.#lanes.push(lane);
    this.#places.push(at);
    this.#starts.push(end);
    return true;
  }

  /** Moves the heads behind the first `count`. Their times in the heap stay, as bounds. */
  pass(count: number): void {
    for (let index = 0; index < count; index++) this.#lane(index).head.at = this.#place(index) + 1;
  }

  get count(): number {
    return this.#places.length;
  }

  get form(): TtvForm {
    return formNameOf(this.#flags);
  }

  get qos(): Qos {
    return qosOf(this.#flags);
  }

  get retain(): boolean {
    return isRetain(this.#flags);
  }

  get frames(): Buffer {
    if (copiedStarts !== this.#starts) this.#copyFrames();
    return pickedFrames;
  }

  stream(index: number): number {
    return this.#lane(index).head.stream;
  }

  timeUs(index: number): number {
    return this.#lane(index).batch.timeUs(this.#place(index));
  }

  frameStart(index: number): number {
    return this.#starts[index] as number;
  }

  frameBytes(index: number): number {
    return this.frameStart(index + 1) - this.frameStart(index);
  }

  topicId(index: number): number {
    return index;
  }

  topic(index: number): string {
    const { batch, head } = this.#lane(index);
    return topicAt(batch, head.origin.structure, this.#place(index));
  }

  expiryUs(index: number): number {
    return this.#lane(index).batch.expiryUs(this.#place(index));
  }

  expiryOffset(index: number): number {
    return this.#lane(index).batch.expiryOffset(this.#place(index));
  }

  hasAnyOf(publisher: string): boolean {
    return this.#lanes.some(
      ({ batch }, index) => batch.publisher(batch.publisherId(this.#place(index))) === publisher,
    );
  }

  #lane(index: number): Lane {
    return this.#lanes[index] as Lane;
  }

  #place(index: number): number {
    return this.#places[index] as number;
  }

  #copyFrames(): void {
    for (let index = 0; index < this.count; index++) {
      const lane = this.#lane(index);
      const from = lane.batch.frameStart(this.#place(index));
      const to = from + this.frameBytes(index);
      lane.source ??= new ByteSource(lane.batch.frames());
      lane.source.copy(from, to, pickedFrames, pickedView, this.frameStart(index));
    }
    copiedStarts = this.#starts;
  }
}
