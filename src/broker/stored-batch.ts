// Plain publishes of one client that go into the store together: those that came in one read, whatever
// their topics. One step of the queue (publish-queue.ts) for all of them, which is over when the store
// has told of the last one. Where one failed, or was a repeat, each becomes a step of its own.

import type { CodedError } from "../base/index.ts";
import {
  type AckToken,
  joinExpiry,
  type KnownTopic,
  type PublishRun,
  type Qos,
  type RunExpiry,
  runFramesMax,
  sliceExpiry,
} from "../mqtt/index.ts";
import type { AppendRun, AppendRunSpan, PublisherClaim } from "../store/index.ts";
import type { Message, PublishPlan } from "./publish-plan.ts";
import { type Publish, partOf, type StepState } from "./publish-step.ts";

/** What a batch takes at most; the store cuts it as it likes. */
const messagesMax = runFramesMax;
const bytesMax = 256 * 1024;
/** What a batch of more than one run begins with. */
const bytesMin = 4 * 1024;
const nothing = Buffer.alloc(0);

const keptPlan: PublishPlan = { retained: undefined, append: { keep: true, evidence: undefined } };

export class StoredBatch implements AppendRun {
  readonly kind = "batch";
  readonly publisher: string;
  readonly form: "v4" | "v5";
  readonly qos: Qos;
  readonly topics: string[] = [];
  readonly noted: KnownTopic[] = [];
  readonly starts: number[] = [0];
  /** Of the first; those of the others follow. 0 at QoS 0. */
  readonly token: AckToken;
  /** At QoS 2, of a durable publisher. */
  readonly evidence: AppendRun["evidence"];
  bytes: Buffer = nothing;
  expiry: RunExpiry | undefined;
  state: StepState = "open";
  /** What the store refused at once was refused with one before it, as if it had not been tried. */
  untriedFrom = Number.POSITIVE_INFINITY;
  /** What the store has told of, failures with their errors. */
  readonly told: Array<AppendRunSpan & { readonly error: CodedError | undefined }> = [];
  #toldCount = 0;
  /** At QoS 2 alone: the id of one that is refused is free again. */
  readonly #packetIds: number[] = [];

  constructor(
    publisher: string,
    { version, qos }: PublishRun,
    token: AckToken,
    claim?: PublisherClaim,
  ) {
    this.publisher = publisher;
    this.form = version === 5 ? "v5" : "v4";
    this.qos = qos;
    this.token = token;
    if (qos < 2 || claim === undefined) return;
    const { incarnation, ownerEpoch } = claim;
    this.evidence = { incarnation, ownerEpoch, packetIds: this.#packetIds };
  }

  get count(): number {
    return this.topics.length;
  }

  get sizeBytes(): number {
    return this.starts[this.count] as number;
  }

  /** Whether these belong here: REQUIRES that nothing of the client has come between. */
  admits(run: PublishRun): boolean {
    if (this.state !== "open" || run.qos !== this.qos) return false;
    if ((run.expiry === undefined) !== (this.expiry === undefined)) return false;
    return (
      this.count + run.count <= messagesMax && this.sizeBytes + run.end - run.start <= bytesMax
    );
  }

  /** Copies the frames of a run in the form in which they are stored. */
  add(run: PublishRun): void {
    const { start, end, count } = run;
    const at = this.sizeBytes;
    this.#reserve(at + end - start);
    run.bytes.copy(this.bytes, at, start, end);
    if (run.expiry !== undefined) this.expiry = joinExpiry(this.expiry, run.expiry);
    const shift = at - start;
    const { topics, noted, starts, count: first } = this;
    // At once: arrays that grow by themselves leave twice their size behind.
    topics.length = first + count;
    noted.length = first + count;
    starts.length = first + count + 1;
    for (let index = 0; index < count; index++) {
      const id = (run.idOffsets[index] as number) + shift;
      if (this.qos > 0) {
        this.bytes[id] = 0;
        this.bytes[id + 1] = 0;
      }
      if (this.qos === 2) this.#packetIds.push(run.packetIds[index] as number);
      const topic = run.topicAt(index);
      topics[first + index] = topic.text;
      noted[first + index] = topic;
      starts[first + index + 1] = (run.starts[index + 1] as number) + shift;
    }
  }

  /** True when it was the last that was missing. */
  tell(error: CodedError | undefined, { from, count, timeUs }: AppendRunSpan): boolean {
    this.told.push({ from, count, timeUs, error });
    this.#toldCount += count;
    if (this.#toldCount < this.count) return false;
    this.told.sort((a, b) => a.from - b.from);
    return true;
  }

  /** All of it was stored, and none before. REQUIRES: the store has told of all. */
  get isStored(): boolean {
    return this.told.every(({ error, timeUs }) => error === undefined && timeUs > 0);
  }

  /** It brings evidence of one of these, which the store has not taken so far. */
  mayTakeId(ids: ReadonlySet<number>): boolean {
    if (this.evidence === undefined) return false;
    return this.#packetIds.some((id, index) => ids.has(id) && !this.#isTaken(index));
  }

  #isTaken(index: number): boolean {
    const span = this.told.find(({ from, count }) => index >= from && index < from + count);
    return span !== undefined && span.error === undefined;
  }

  /** Each message by itself: `done`, or `open` with what the store has said. REQUIRES: as before. */
  steps(): Publish[] {
    const steps: Publish[] = [];
    for (const { from, count, timeUs, error } of this.told) {
      for (let index = from; index < from + count; index++) {
        const message = this.message(index, error === undefined ? timeUs + index - from : 0);
        const part = { token: this.tokenAt(index), message, plan: this.#planAt(index), error };
        const step = partOf(part, this.#packetIds[index]);
        step.isRepeat = error === undefined && timeUs === 0;
        steps.push(step);
      }
    }
    return steps;
  }

  #planAt(index: number): PublishPlan {
    if (this.evidence === undefined) return keptPlan;
    const { incarnation, ownerEpoch, packetIds } = this.evidence;
    const evidence = { packetId: packetIds[index] as number, incarnation, ownerEpoch };
    return { retained: undefined, append: { keep: true, evidence } };
  }

  tokenAt(index: number): AckToken {
    return this.qos === 0 ? 0 : this.token + index;
  }

  topicAt(index: number): KnownTopic {
    return this.noted[index] as KnownTopic;
  }

  /** Makes `run` a view of a span. Its packet ids are left as they were. */
  show({ from, count }: AppendRunSpan, run: PublishRun): PublishRun {
    const { bytes, starts } = this;
    run.bytes = bytes;
    run.version = this.form === "v5" ? 5 : 4;
    run.qos = this.qos;
    run.count = count;
    run.topic = this.topicAt(from);
    run.isMixed = false;
    run.frameBytesMax = 0;
    run.expiry = this.expiry && sliceExpiry(this.expiry, from, from + count);
    run.start = starts[from] as number;
    run.starts[0] = run.start;
    for (let index = 0; index < count; index++) {
      const start = starts[from + index] as number;
      const topic = this.topicAt(from + index);
      // A frame of a run has one or two bytes of length, and two for that of its topic.
      const topicStart = start + ((bytes[start + 1] as number) < 0x80 ? 4 : 5);
      run.end = starts[from + index + 1] as number;
      run.starts[index + 1] = run.end;
      run.idOffsets[index] = topicStart + topic.bytes.length;
      run.topics[index] = topic;
      run.isMixed ||= topic !== run.topic;
      run.frameBytesMax = Math.max(run.frameBytesMax, run.end - start);
    }
    return run;
  }

  message(index: number, timeUs: number): Message {
    return {
      topic: this.topics[index] as string,
      timeUs,
      publisher: this.publisher,
      form: this.form,
      qos: this.qos,
      retain: false,
      expiryUs: this.expiry?.timesUs[index] ?? 0,
      expiryOffset: this.expiry?.offsets[index] ?? 0,
      frame: this.bytes.subarray(this.starts[index], this.starts[index + 1]),
    };
  }

  #reserve(sizeBytes: number): void {
    if (sizeBytes <= this.bytes.length) return;
    // A message by itself, which readers may keep for long, keeps no more than its own bytes.
    const roomBytes =
      this.bytes.length === 0 ? sizeBytes : Math.max(bytesMin, 2 * this.bytes.length);
    const grown = Buffer.allocUnsafeSlow(Math.max(sizeBytes, roomBytes));
    this.bytes.copy(grown, 0, 0, this.sizeBytes);
    this.bytes = grown;
  }
}
