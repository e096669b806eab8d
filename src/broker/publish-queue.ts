// The publishes of one client, from its packets to their acks and fan-out, in the order they came.
//
// Keeps (docs/decisions/051-stored-batches.md):
// - Effects (publish-effects.ts) happen in order of arrival; with nothing under way at once, uncopied.
// - A message that cannot be stored now is held back, and everything behind it with it, until the
//   store takes writes again or `publishWaitMs` have passed; then it is refused. QoS 0 waits for a
//   store that is only busy; otherwise it goes unstored, and is counted.
// - What is not surely wanted, and what is retained, is decided before it is written where other nodes
//   take subscriptions too (`PublishPath.decide`), and what came behind is written behind it.
// - Plain publishes (stored-batch.ts, waiting-run.ts) and PUBRELs go by the read, all else behind.
// - Nothing is appended behind a message that has failed until its client is told so, nor behind an
//   unstored one of its topic and QoS until that is fanned out.
// What was given to the store goes on when the connection ends. What was only held is dropped, and with
// it, as with one that is refused then, all that waits behind: the client sends them again, in order.

import { assert, type CodedError } from "../base/index.ts";
import {
  type AckToken,
  canonicalFrame,
  type InboundPublish,
  type PublishRun,
  type Qos,
} from "../mqtt/index.ts";
import type { AppendOutcome } from "../store/index.ts";
import { GivingUp } from "./giving-up.ts";
import { PublishEffects } from "./publish-effects.ts";
import type { PublishOwner, PublishQueueParts } from "./publish-parts.ts";
import type { RecordDone } from "./publish-path.ts";
import { type Message, type PublishPlan, undecided } from "./publish-plan.ts";
import { createPublish, type Publish, Release, writes } from "./publish-step.ts";
import { isUnheard, mayPass } from "./refusals.ts";
import {
  hasPassed,
  isOnItsWay,
  type Step,
  StepLine,
  topicsOf,
  wouldOvertake,
} from "./step-line.ts";
import { StoreWait, type StoreWaitOwner } from "./store-wait.ts";
import { StoredBatch } from "./stored-batch.ts";
import { WaitingRun, waitingRunCountMin } from "./waiting-run.ts";

export class PublishQueue implements StoreWaitOwner {
  /** Its connection lasts. Hooks may hand more on behind its end, and before `end`. */
  isOpen = true;
  readonly #owner: PublishOwner;
  readonly #parts: PublishQueueParts;
  readonly #effects: PublishEffects;
  readonly #givingUp: GivingUp;
  readonly #wait: StoreWait;
  readonly #steps = new StepLine();
  /** The last step, while more may come into it. */
  #open: StoredBatch | Release | undefined;
  #isBlocked = false;
  #isEnded = false;
  #isClosed = false;
  #isDraining = false;
  #isResuming = false;
  #idleWaiters: Array<() => void> = [];

  constructor(owner: PublishOwner, parts: PublishQueueParts) {
    this.#owner = owner;
    this.#parts = parts;
    this.#effects = new PublishEffects(owner, parts);
    this.#givingUp = new GivingUp(this.#steps, this.#effects);
    this.#wait = new StoreWait(this, parts);
    parts.path.register(owner.client.clientId, this);
  }

  /** The client must not be read. */
  get blocked(): boolean {
    return this.#isBlocked;
  }

  /** REQUIRES: rights were checked. */
  publish(inbound: InboundPublish, token: AckToken): void {
    this.flush();
    // Refused, what came before it has ended a client that cannot be told otherwise.
    if (this.#isEnded) return;
    const { path, inbox } = this.#parts;
    const { qos, packetId } = inbound;
    const isRepeat = qos === 2 && inbox.take(packetId) === "repeat";
    const evidence = qos === 2 ? inbox.evidenceOf(packetId) : undefined;
    let plan: PublishPlan | undefined;
    if (isRepeat) {
      this.#steps.noteRepeat(packetId, token);
      // The store decides, and answers when what it knows is durable.
      if (evidence !== undefined) plan = { retained: undefined, append: { keep: true, evidence } };
    } else {
      const wanted = path.planOf(inbound, inbound.payloadLength === 0, evidence);
      plan = this.#storable(inbound, wanted);
    }
    if (plan === undefined && this.#steps.length === 0) {
      if (isRepeat) this.#effects.repeated(inbound.topic, token);
      else this.#effects.now(inbound, token);
      if (path.isCrowded) this.#update();
      return;
    }
    const message = path.messageOf(inbound, canonicalFrame(inbound), this.#owner.client.clientId);
    const step = createPublish(message, plan, token, packetId);
    step.isRepeat = isRepeat;
    this.#add(step);
  }

  /** What came in no packet. With its token it is answered at QoS 0 too, and never goes unstored. */
  add(message: Message, plan: PublishPlan | undefined, token: AckToken): void {
    this.#add(createPublish(message, plan, token, 0));
  }

  /**
   * Of a publish without the right: true when it repeats what was taken, and is acked as that. Refused,
   * its id would be free for the client, and the next message under it taken for a repeat.
   */
  ackRepeat(publish: Pick<InboundPublish, "topic" | "qos" | "packetId">, token: AckToken): boolean {
    this.flush();
    if (publish.qos !== 2 || !this.#parts.inbox.isTaken(publish.packetId)) return false;
    this.#steps.noteRepeat(publish.packetId, token);
    this.#effects.repeated(publish.topic, token);
    return true;
  }

  /** Nothing waits for the store. */
  takesRuns(qos: Qos): boolean {
    const { path } = this.#parts;
    if (qos === 2 && path.isShared) return false;
    return (qos < 2 && this.#steps.length === 0) || (path.takesBatches && !this.#isStuck());
  }

  /**
   * A run that needs no write is acked and fanned out in its turn; a stored one goes into a batch.
   * False: nothing was done, each has to come by itself. REQUIRES: `takesRuns`, and as `publish`.
   */
  publishRun(run: PublishRun): boolean {
    const { path } = this.#parts;
    if (path.isWanted(run.topic, run.qos)) return this.#collect(run);
    if (run.qos === 2) return false;
    if (this.#steps.length > 0 || path.isUnsure(run.qos)) return this.#lineUp(run);
    this.#effects.runNow(run);
    if (path.isCrowded) this.#update();
    return true;
  }

  /** What was collected goes to the store, before anything else of the client is looked at. */
  flush(): void {
    const open = this.#open;
    if (open === undefined) return;
    this.#open = undefined;
    if (open.kind === "release") this.#parts.inbox.free?.(open.packetIds);
    if (open.kind === "batch") this.#recordBatch(open);
    else if (!this.#steps.holdBack(open)) this.#recordRelease(open);
    this.#update();
  }

  /** PUBREL. It goes to the store with those that follow it. */
  release(packetId: number, token: AckToken): void {
    if (this.#open?.kind !== "release" || !this.#open.admits(token)) this.flush();
    if (this.#isEnded) return;
    const known = this.#steps.length === 0 ? this.#parts.inbox.releaseNow?.(packetId) : undefined;
    if (known !== undefined) return this.#owner.ack(token, known);
    if (this.#open?.kind !== "release") {
      this.#open = new Release(token);
      this.#steps.add(this.#open);
    }
    this.#open.packetIds.push(packetId);
    this.#steps.grown(1, 0);
    // It may need no write, and is answered before what follows can end the connection.
    if (!this.#parts.inbox.isTaken(packetId)) this.flush();
  }

  /** The connection has ended. */
  end(): void {
    this.isOpen = false;
    this.flush();
    if (this.#isEnded) return;
    this.#isEnded = true;
    this.#drain();
  }

  /** Resolves when nothing is under way. */
  idle(): Promise<void> {
    if (this.#steps.length === 0) return Promise.resolve();
    return new Promise((resolve) => this.#idleWaiters.push(resolve));
  }

  /** Other nodes take messages again. */
  roomAgain(): void {
    this.#update();
  }

  // -------------------------------------------------------------- in, by the read

  #collect(run: PublishRun): boolean {
    const { path, inbox } = this.#parts;
    if (this.#open?.kind !== "batch" || !this.#open.admits(run)) this.flush();
    if (!path.takesBatches || this.#isStuck() || this.#isEnded) return false;
    if (this.#steps.isUnsettled || path.store.refusalOf(run.topic.text) !== undefined) return false;
    if (this.#steps.mayOvertake(run)) return false;
    const owe = () => (run.qos === 0 ? 0 : this.#owner.oweRun(run));
    const token = run.qos < 2 ? owe() : inbox.takeRun(run, owe);
    if (token === undefined) return false;
    if (this.#open?.kind !== "batch") {
      this.#wait.turnTo(run.topic.text);
      this.#open = new StoredBatch(this.#owner.client.clientId, run, token, inbox.claim);
      this.#steps.add(this.#open);
    }
    const batch = this.#open;
    assert(batch.tokenAt(batch.count) === token, "what is answered in between ends a batch");
    batch.add(run);
    this.#steps.grown(run.count, run.end - run.start);
    return true;
  }

  #lineUp(run: PublishRun): boolean {
    if (run.count < waitingRunCountMin) return false;
    this.flush();
    const { path } = this.#parts;
    if (this.#isStuck() || this.#steps.hasFaults || this.#isEnded) return false;
    const token = run.qos === 0 ? 0 : this.#owner.oweRun(run);
    if (token === undefined) return false;
    const state = path.isUnsure(run.qos) ? "deciding" : "done";
    const step = new WaitingRun(run, this.#owner.client.clientId, token, state);
    this.#steps.add(step);
    if (path.mayStore(run.qos)) this.#steps.noteTopics(step);
    if (state === "deciding") path.decideRun((error) => this.#runDecided(step, error));
    this.#drain();
    return true;
  }

  #runDecided(run: WaitingRun, error: CodedError | undefined): void {
    const { path } = this.#parts;
    const isWanted = topicsOf(run.frames).some((topic) => path.isWanted(topic, run.frames.qos));
    if (error === undefined && run.state === "deciding" && !isWanted) {
      this.#steps.move(run, "done");
    } else {
      for (const step of this.#steps.partsOf(run)) {
        this.#decided(step, error, path.decided(step.message, undecided));
      }
    }
    this.#drain();
  }

  #recordBatch(batch: StoredBatch): void {
    this.#steps.move(batch, "writing");
    let isAtOnce = true;
    this.#parts.path.recordBatch(batch, (error, span) => {
      if (error === undefined) this.#wait.taken();
      else {
        const isUntried = isAtOnce && this.#mayPass(error, batch.topics[span.from] as string);
        if (isUntried) batch.untriedFrom = Math.min(batch.untriedFrom, span.from + 1);
        if (batch.state === "writing") this.#steps.move(batch, "failed");
        this.#update();
      }
      if (!batch.tell(error, span)) return;
      if (batch.isStored) this.#steps.move(batch, "done");
      else this.#split(batch);
      this.#drain();
    });
    isAtOnce = false;
  }

  #recordRelease(step: Release): void {
    this.#steps.move(step, "writing");
    this.#parts.inbox.release(step.packetIds, (error, reasonCodes) => {
      step.reasonCodes = reasonCodes;
      step.error = error;
      this.#steps.move(step, error === undefined ? "done" : "refused");
      this.#drain();
    });
  }

  /** Each goes on as if it had come by itself. */
  #split(batch: StoredBatch): void {
    const steps = batch.steps();
    this.#steps.split(batch, steps);
    for (const [index, step] of steps.entries()) {
      const { error } = step;
      if (error === undefined) continue;
      if (index < batch.untriedFrom || !this.#mayPass(error, step.message.topic)) {
        this.#fail(step, error);
      } else {
        this.#hold(step);
      }
    }
  }

  // -------------------------------------------------------------- in, one by one

  #storable(
    { qos, topic }: InboundPublish,
    plan: PublishPlan | undefined,
  ): PublishPlan | undefined {
    if (plan === undefined || qos > 0) return plan;
    const refusal = this.#parts.path.refusalOf(topic, plan);
    if (refusal === undefined || refusal.kind === "retry") return plan;
    this.#effects.unstored();
    return undefined;
  }

  #add(step: Publish): void {
    this.#steps.add(step);
    if (this.#parts.path.mayStore(step.message.qos)) this.#steps.noteTopic(step);
    if (step.message.retain && this.#parts.path.isShared) this.#steps.noteRetained(step);
    if (step.plan !== undefined) {
      if (writes(step) && !this.#isStuck()) this.#wait.turnTo(step.message.topic);
      if (this.#mayWrite(step)) {
        this.#write(step);
      } else {
        this.#hold(step);
        if (!this.#hasFailed()) this.#awaitStore();
      }
    }
    this.#drain();
  }

  #mayWrite(step: Publish): boolean {
    if (this.#isStuck()) return false;
    if (!writes(step)) return true;
    return this.#parts.path.refusalOf(step.message.topic, this.#planOfPut(step)) === undefined;
  }

  /**
   * The plan, unless it has a retained put that is not made and may wait for room no longer. That one
   * fails by itself: those behind it may need no row.
   */
  #planOfPut({ plan, isDecided }: Publish): PublishPlan | undefined {
    return isDecided || plan?.retained !== "put" || this.#wait.restMs > 0 ? plan : undefined;
  }

  #write(step: Publish): void {
    const { path } = this.#parts;
    const plan = step.plan as PublishPlan;
    const mustWait = this.#steps.isUnsettled || wouldOvertake(step);
    // A put does not wait where later ones are made at once.
    const isPutDue = mustWait && path.isShared && plan.retained !== undefined;
    const mustDecide = !step.isDecided && (isPutDue || path.mustDecide(step.message, plan));
    if (mustDecide) this.#decide(step, plan);
    else if (mustWait) this.#steps.move(step, "behind");
    else this.#record(step, plan);
  }

  #record(step: Publish, plan: PublishPlan): void {
    const { path } = this.#parts;
    this.#steps.move(step, "writing");
    const done: RecordDone = (error, outcome) => {
      this.#written(step, error, outcome);
      this.#drain();
    };
    if (step.isDecided && plan.append !== undefined) path.append(step.message, plan.append, done);
    else path.record(step.message, plan, done);
  }

  #decide(step: Publish, plan: PublishPlan): void {
    this.#steps.move(step, "deciding");
    const { path } = this.#parts;
    const done = (error: CodedError | undefined, decided: PublishPlan): void => {
      this.#decided(step, error, decided);
      this.#drain();
    };
    const isWanted = (): boolean => step.state === "deciding";
    path.decide(step.message, plan, done, path.putWhile(isWanted));
  }

  #decided(step: Publish, error: CodedError | undefined, plan: PublishPlan): void {
    // Else it has been refused with one before it.
    if (step.state !== "deciding") return;
    if (error !== undefined) return this.#fail(step, error);
    step.plan = plan;
    step.isDecided = true;
    this.#steps.move(step, "behind");
  }

  /** Writes what waited for a decision, up to the next. True: there may be something to settle. */
  #goOn(): boolean {
    let moved = false;
    for (const step of this.#steps.list()) {
      const { kind, state } = step;
      if (kind === "release" && state === "behind") {
        if (this.#steps.haltsAt(step)) break;
        moved = true;
        this.#recordRelease(step);
      }
      if (kind === "release" || state === "writing" || state === "done" || state === "dropped")
        continue;
      if (kind !== "publish" || state !== "behind" || this.#steps.haltsAt(step)) break;
      const { plan } = step;
      moved = true;
      if (plan?.append === undefined && step.isDecided) this.#steps.move(step, "done");
      else if (this.#mayWrite(step)) this.#record(step, plan as PublishPlan);
      else {
        this.#hold(step);
        this.#awaitStore();
      }
      // Held, or refused by the store at once.
      if (step.state !== "writing" && step.state !== "done") break;
    }
    return moved;
  }

  #written(step: Publish, error: CodedError | undefined, outcome: AppendOutcome | undefined): void {
    if (error === undefined) {
      this.#wait.taken();
      step.isRepeat = outcome?.kind === "repeat";
      this.#steps.move(step, "done");
      return;
    }
    if (outcome?.kind !== "stored") {
      this.#fail(step, error);
      return;
    }
    step.error = error;
    // Stored, but its retained write failed: it cannot be tried again, and the evidence must go
    // before the client is told, or its next message under this id would be taken for this one.
    if (step.plan?.append?.evidence === undefined) {
      this.#steps.move(step, "refused");
      return;
    }
    this.#parts.inbox.release([step.packetId], () => {
      this.#steps.move(step, "refused");
      this.#drain();
    });
  }

  // -------------------------------------------------------------- out, in order

  /** A loop: the store may answer each of thousands at once, and every answer comes here. */
  #drain(): void {
    if (this.#isEnded) this.#givingUp.drop(this.#steps.listFromHeld());
    if (this.#isDraining) return;
    this.#isDraining = true;
    try {
      do this.#settleFirst();
      while (this.#steps.mayGoOn && this.#goOn());
    } finally {
      this.#isDraining = false;
    }
    // What was held behind one that has failed, once that one is refused.
    if (this.#steps.held > 0 && !this.#hasFailed() && !this.#isResuming) this.#awaitStore();
    this.#update();
  }

  #settleFirst(): void {
    if (this.#isEnded) this.#givingUp.drop(this.#steps.listFromHeld());
    let settled = 0;
    try {
      while (this.#settle(this.#steps.at(settled))) settled++;
    } finally {
      this.#steps.drop(settled);
    }
  }

  /** Finishes a step if it can be; true when it is done with. */
  #settle(step: Step | undefined): boolean {
    switch (step?.state) {
      case "dropped":
        return true;
      case "done":
        if (step.kind === "publish" && step.isDecided && step.plan?.retained) this.#wait.taken();
        if (step.kind === "publish") this.#effects.done(step);
        else if (step.kind === "batch") this.#effects.batchDone(step);
        else if (step.kind === "run") this.#effects.runDone(step);
        else this.#effects.released(step);
        return true;
      case "failed":
      case "refused":
        if (step.kind === "publish") return this.#settleFailed(step);
        // Not a batch: of that each message is a step when all is known.
        if (step.kind === "release") this.#owner.releaseFailed(step.error as CodedError);
        return step.kind === "release";
      default:
        return false;
    }
  }

  // -------------------------------------------------------------- what cannot be stored

  /** What comes now may not be given to the store before it has taken what came earlier. */
  #isStuck(): boolean {
    return this.#steps.held > 0 || this.#hasFailed();
  }

  /** Where other nodes write too, the client is read on: what comes is decided, and stays `behind`. */
  #hasFailed(): boolean {
    return this.#steps.failed > 0 && !this.#parts.path.isShared;
  }

  #fail(step: Publish, error: CodedError): void {
    this.#wait.failed();
    step.error = error;
    this.#steps.move(step, this.#mayPass(error, step.message.topic) ? "failed" : "refused");
  }

  #mayPass(error: CodedError, topic: string): boolean {
    return mayPass(error, this.#parts.path.store.refusalOf(topic) !== undefined);
  }

  /** False: it goes on later. */
  #settleFailed(step: Publish): boolean {
    if (step.state === "failed" && this.#mayTryAgain(step)) {
      if (!this.#steps.some(isOnItsWay)) this.#holdAgain();
      return false;
    }
    // It stays in the line as long as this drain goes on: it is not to be held with another.
    this.#steps.move(step, "refused");
    this.#effects.refused(step, {
      isEnded: !this.isOpen,
      isRepeated: this.#steps.isRepeated(step),
    });
    // Asked anew: a refusal may be the end of the connection. Nobody sends QoS 0 again.
    if (!this.isOpen && step.token !== 0) this.#givingUp.drop(this.#steps.listBehind(step));
    else if (isUnheard(step.error)) this.#givingUp.refuse(this.#steps.listBehind(step), step.error);
    return true;
  }

  /** Not when one behind it was stored meanwhile: that would turn their order round. */
  #mayTryAgain(step: Publish): boolean {
    if (this.#isEnded || this.#wait.restMs <= 0) return false;
    // Those before it may be here still, as long as this drain goes on.
    return !this.#steps.listBehind(step).some((later) => hasPassed(later, step));
  }

  #holdAgain(): void {
    for (const step of this.#steps.publishesIn("failed")) this.#hold(step);
    this.#awaitStore();
  }

  #hold(step: Publish): void {
    this.#wait.refused();
    this.#steps.move(step, "held");
    this.#parts.counters.publishesHeld++;
  }

  /** For the first message that is held: those behind it wait for it in any case. */
  #awaitStore(): void {
    const { message, plan } = this.#steps.firstHeld() ?? {};
    this.#wait.begin(message?.topic ?? "");
    // The store says when it takes everything again, and what only deletes passes its quota.
    if (plan?.retained === "clear" && plan.append?.keep !== true) this.#wait.retrySoon();
  }

  /** The store takes writes again: what is held goes on, in order. */
  tryAgain(): void {
    this.#wait.end();
    this.#isResuming = true;
    for (const step of this.#steps.publishesIn("held")) {
      // It has gone with one before it, which was refused at once.
      if (step.state !== "held") continue;
      if (this.#parts.path.refusalOf(step.message.topic, this.#planOfPut(step)) !== undefined) {
        this.#wait.refused();
        this.#awaitStore();
      }
      // Also when one before it has failed, or was sent back to wait: nothing overtakes it.
      if (this.#wait.isWaiting || this.#hasFailed()) break;
      this.#write(step);
    }
    this.#isResuming = false;
    this.#drain();
  }

  waitEnded(): void {
    const { message, plan, isDecided } = this.#steps.firstHeld() ?? {};
    const asked = isDecided || plan?.retained === "clear" ? plan : undefined;
    const refusal = this.#parts.path.refusalOf(message?.topic ?? "", asked);
    if (refusal === undefined) return this.tryAgain();
    this.#givingUp.refuse(this.#steps.listFromHeld(), refusal);
    this.#drain();
  }

  // -------------------------------------------------------------- state

  #update(): void {
    const { settings, path } = this.#parts;
    const { messages, bytes } = this.#steps;
    // Hysteresis: a client at the brim is not stopped and started for every message.
    const share = this.#isBlocked ? 0.5 : 1;
    const isBlocked =
      (path.isShared && this.#steps.countIn(path.steps)) ||
      this.#isStuck() ||
      path.isCrowded ||
      messages > settings.publishesMax * share ||
      (messages > 1 && bytes > settings.publishBytesMax * share);
    if (messages === 0) for (const resolve of this.#idleWaiters.splice(0)) resolve();
    if (isBlocked !== this.#isBlocked) {
      this.#isBlocked = isBlocked;
      this.#owner.blockedChanged();
    }
    if (messages === 0 && this.#isEnded) this.#close();
  }

  #close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const { path, inbox } = this.#parts;
    this.#wait.end();
    path.unregister(this.#owner.client.clientId, this);
    inbox.close();
  }
}
