// The steps of one client that are not over yet, in order of arrival, and what is counted of them.
//
// Keeps: the counts are of the states that `move` has set: nobody sets a state by itself.

import type { AckToken, KnownTopic, PublishRun } from "../mqtt/index.ts";
import type { BrokerCounters } from "./counters.ts";
import {
  isKept,
  type Publish,
  type Release,
  type StepState,
  type Unkept,
  writes,
} from "./publish-step.ts";
import type { StoredBatch } from "./stored-batch.ts";
import type { WaitingRun } from "./waiting-run.ts";

export type Step = Publish | Release | StoredBatch | WaitingRun;

/** A step takes a kilobyte or two with what waits for it. Few of its own stop no client. */
export const stepLimits = { totalMax: 50_000, ownMax: 8 };

/** Unfinished steps of all clients. */
export class StepTotal {
  readonly #counters: BrokerCounters;
  #count = 0;
  /** The last retained message of each line, until it is over. */
  readonly #retained = new Map<StepLine, Publish>();
  readonly #waits = new Set<{ readonly steps: Publish[]; readonly resolve: () => void }>();

  constructor(counters: BrokerCounters) {
    this.#counters = counters;
  }

  get isOver(): boolean {
    return this.#count > stepLimits.totalMax;
  }

  add(count: number): void {
    const wasOver = this.isOver;
    this.#count += count;
    if (this.isOver && !wasOver) this.#counters.publishesTotalFull++;
  }

  /** Resolves when the retained messages that are here now are over, and so all before them. */
  async retainedOver(): Promise<void> {
    const steps = [...this.#retained.values()];
    if (steps.length > 0) await new Promise<void>((resolve) => this.#waits.add({ steps, resolve }));
  }

  /** Steps have come into a line or left it. */
  noteRetained(line: StepLine, last: Publish): void {
    if (last.isOver) this.#retained.delete(line);
    else this.#retained.set(line, last);
    for (const wait of this.#waits) {
      while (wait.steps.at(-1)?.isOver) wait.steps.pop();
      if (wait.steps.length === 0 && this.#waits.delete(wait)) wait.resolve();
    }
  }
}

export class StepLine {
  /** Of its steps, in the total. */
  #counted = 0;
  #steps: Step[] = [];
  /** Until it is over and the total knows that. */
  #lastRetained: Publish | undefined;
  #messages = 0;
  #bytes = 0;
  #held = 0;
  #deciding = 0;
  #behind = 0;
  #failed = 0;
  #refused = 0;
  /** By QoS and topic, the last one that is not surely stored. */
  readonly #unkept: Array<Map<string, Unkept> | undefined> = [];
  /** Until steps leave, or one is `behind` that has been here before. */
  #isHalted = false;
  /** By packet id, the last repeat at QoS 2 since the line was empty. */
  #repeats: Map<number, AckToken> | undefined;

  get length(): number {
    return this.#steps.length;
  }

  /** Each message of a batch counts, and each release. */
  get messages(): number {
    return this.#messages;
  }

  get bytes(): number {
    return this.#bytes;
  }

  get held(): number {
    return this.#held;
  }

  get deciding(): number {
    return this.#deciding;
  }

  get behind(): number {
    return this.#behind;
  }

  /** Steps that have failed and are neither held again nor refused yet. */
  get failed(): number {
    return this.#failed;
  }

  /** Some step may yet come to nothing, or has and its client is not told: none shall pass it. */
  get isUnsettled(): boolean {
    return this.#deciding + this.#behind > 0 || this.hasFaults;
  }

  get hasFaults(): boolean {
    return this.#failed + this.#refused > 0;
  }

  /** False spares each packet of a long read a walk through the line. */
  get mayGoOn(): boolean {
    return this.#behind > 0 && !this.#isHalted;
  }

  /** Counts its steps among those of all clients. True: they are too many, and it has its share. */
  countIn(total: StepTotal): boolean {
    total.add(this.length - this.#counted);
    this.#counted = this.length;
    if (this.#lastRetained !== undefined) total.noteRetained(this, this.#lastRetained);
    if (this.#lastRetained?.isOver) this.#lastRetained = undefined;
    return total.isOver && this.length > stepLimits.ownMax;
  }

  at(index: number): Step | undefined {
    return this.#steps[index];
  }

  add(step: Step): void {
    this.#steps.push(step);
    this.#count(step.state, 1);
    this.grown(step.count, step.sizeBytes);
  }

  /** Of the one that was added last, in a line that is counted in a total. */
  noteRetained(step: Publish): void {
    this.#lastRetained = step;
  }

  /** Of the one that was added last, at a QoS that may be stored. */
  noteTopic(step: Publish): void {
    const { topic, qos } = step.message;
    step.follows = this.#unkept[qos]?.get(topic);
    // A repeat is not fanned out.
    if (isKept(step) || step.isRepeat) return;
    this.#unkept[qos] ??= new Map();
    this.#unkept[qos].set(topic, step);
  }

  /** The same for a run. */
  noteTopics(run: WaitingRun): void {
    const { frames } = run;
    const unkept = this.#unkept[frames.qos] ?? new Map<string, Unkept>();
    this.#unkept[frames.qos] = unkept;
    const topics = topicsOf(frames);
    if (run.state === "deciding") run.follows = topics.map(({ text }) => unkept.get(text));
    for (const { text } of topics) unkept.set(text, run);
  }

  /** Its first PUBLISH may be here still. */
  noteRepeat(packetId: number, token: AckToken): void {
    if (this.#steps.length === 0) return;
    this.#repeats ??= new Map();
    this.#repeats.set(packetId, token);
  }

  /** A repeat of it has come, whose ack waits only for its own. */
  isRepeated({ message, packetId, token }: Publish): boolean {
    return message.qos === 2 && (this.#repeats?.get(packetId) ?? 0) > token;
  }

  /** Whether the first that is `behind` has to stay there: then `mayGoOn` is false for now. */
  haltsAt(first: Publish | Release): boolean {
    if (first.kind === "publish") this.#isHalted = wouldOvertake(first);
    else this.#isHalted = first.isEarly && first !== this.#steps[0];
    return this.#isHalted;
  }

  /** `wouldOvertake` may be true of some of these. */
  mayOvertake(run: PublishRun): boolean {
    const unkept = this.#unkept[run.qos];
    if (unkept === undefined || unkept.size === 0) return false;
    return topicsOf(run).some(({ text }) => unkept.has(text));
  }

  /** Of the last step. True, and it is `behind`, where it is early or an earlier release waits. */
  holdBack(release: Release): boolean {
    if (this.#steps.length === 1) return false;
    const ids = new Set(release.packetIds);
    release.isEarly = this.#steps.some((step) => mayTakeId(step, ids));
    const isHeld = release.isEarly || (this.#behind > 0 && this.#steps.some(isWaitingRelease));
    if (isHeld) this.move(release, "behind");
    return isHeld;
  }

  /** A step that is here already has taken more. */
  grown(messages: number, bytes: number): void {
    this.#messages += messages;
    this.#bytes += bytes;
  }

  move(step: Step, state: StepState): void {
    if (state === "behind" && step.state !== "open") this.#isHalted = false;
    this.#count(step.state, -1);
    step.state = state;
    this.#count(state, 1);
  }

  /** Each message of a batch becomes a step of its own. */
  split(batch: Step, steps: readonly Publish[]): void {
    this.#count(batch.state, -1);
    for (const { state } of steps) this.#count(state, 1);
    this.#steps.splice(this.#steps.indexOf(batch), 1, ...steps);
  }

  /** Its messages as steps of their own, which they become here if they are not yet. */
  partsOf(run: WaitingRun): readonly Publish[] {
    if (run.state !== "dropped")
      this.#steps.splice(this.#steps.indexOf(run), 0, ...this.#part(run));
    return run.parts;
  }

  /** The first ones are over. */
  drop(count: number): void {
    if (count === 0) return;
    for (let index = 0; index < count; index++) {
      const step = this.#steps[index] as Step;
      this.#count(step.state, -1);
      this.grown(-step.count, -step.sizeBytes);
      if (step.kind === "publish") this.#forget(step);
      else if (step.kind === "run") this.#forgetRun(step);
    }
    this.#steps.splice(0, count);
    if (this.#steps.length === 0) this.#repeats = undefined;
    this.#isHalted = false;
  }

  #forget(step: Publish): void {
    const { topic, qos } = step.message;
    step.isOver = true;
    // Else each would keep all before it alive.
    step.follows = undefined;
    if (this.#unkept[qos]?.get(topic) === step) this.#unkept[qos].delete(topic);
  }

  #forgetRun(run: WaitingRun): void {
    run.isOver = true;
    run.follows = [];
    const unkept = this.#unkept[run.frames.qos];
    for (const { text } of topicsOf(run.frames)) if (unkept?.get(text) === run) unkept.delete(text);
  }

  /** As they are now: what the store answers at once leaves the line while one goes through it. */
  list(): Step[] {
    return [...this.#steps];
  }

  /** Publishes in this state, as they are now. */
  publishesIn(state: StepState): Publish[] {
    return this.#steps.filter((step) => isPublishIn(step, state));
  }

  firstHeld(): Publish | undefined {
    return this.#held === 0 ? undefined : this.#steps.find((step) => isPublishIn(step, "held"));
  }

  some(check: (step: Step) => boolean): boolean {
    return this.#steps.some(check);
  }

  listBehind(step: Step): Step[] {
    return this.#listFrom(this.#steps.indexOf(step) + 1);
  }

  /** The first that is held, and all behind it. */
  listFromHeld(): Step[] {
    const first = this.firstHeld();
    return first === undefined ? [] : this.#listFrom(this.#steps.indexOf(first));
  }

  /** For who decides on each message: those of runs become steps of their own. */
  #listFrom(index: number): Step[] {
    // Each refusal of a long line asks, and `flatMap` is slow.
    const plain = this.#steps.slice(index);
    if (!plain.some(isWholeRun)) return plain;
    const steps = this.#steps.splice(index).flatMap((step): Step | Step[] => {
      return isWholeRun(step) ? [...this.#part(step), step] : step;
    });
    for (const step of steps) this.#steps.push(step);
    return steps;
  }

  #part(run: WaitingRun): readonly Publish[] {
    run.parts = run.steps();
    for (const { state } of run.parts) this.#count(state, 1);
    this.move(run, "dropped");
    return run.parts;
  }

  #count(state: StepState, by: 1 | -1): void {
    if (state === "held") this.#held += by;
    else if (state === "deciding") this.#deciding += by;
    else if (state === "behind") this.#behind += by;
    else if (state === "failed") this.#failed += by;
    else if (state === "refused") this.#refused += by;
  }
}

export function topicsOf(run: PublishRun): readonly KnownTopic[] {
  return run.isMixed ? run.topics.slice(0, run.count) : [run.topic];
}

function isWholeRun(step: Step): step is WaitingRun {
  return step.kind === "run" && step.state !== "dropped";
}

/** It brings evidence of one of these, which the store has not taken so far. */
function mayTakeId(step: Step, ids: ReadonlySet<number>): boolean {
  if (step.state === "done" || step.state === "dropped") return false;
  if (step.kind === "batch") return step.mayTakeId(ids);
  if (step.kind !== "publish") return false;
  return step.plan?.append?.evidence !== undefined && ids.has(step.packetId);
}

function isWaitingRelease({ kind, state }: Step): boolean {
  return kind === "release" && state === "behind";
}

function isPublishIn(step: Step, state: StepState): step is Publish {
  return step.kind === "publish" && step.state === state;
}

/** Stored now, it could reach a reader before one of its topic that is yet to be fanned out. */
export function wouldOvertake(step: Publish): boolean {
  const { follows } = step;
  return follows?.isOver === false && !isKept(follows) && isKept(step);
}

/** Stored, or all of it that was to be written is. */
function isStored(step: Step): boolean {
  if (step.state !== "done") return false;
  return step.kind === "batch" || (step.kind === "publish" && writes(step));
}

/** It waits for its turn: it is neither in the log nor on its way there, and nobody has got it. */
export function isWaiting(step: Step): step is Publish {
  if (step.kind !== "publish") return false;
  const { state } = step;
  if (state === "done") return !writes(step);
  return state === "held" || state === "deciding" || state === "behind";
}

/** Tried again, `step` would come behind `later`: in the log, or as what its topic retains. */
export function hasPassed(later: Step, step: Publish): boolean {
  if (isStored(later)) return true;
  if (later.kind !== "publish" || !later.isDecided || step.isDecided) return false;
  const { message } = step;
  return message.retain && later.message.retain && later.message.topic === message.topic;
}

/** The store, or the inbox, has still to answer. */
export function isOnItsWay({ kind, state }: Step): boolean {
  return state === "writing" || state === "deciding" || (kind === "batch" && state === "failed");
}
