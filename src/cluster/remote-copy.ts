// Another replica as a source of copies: questions to it, one at a time, and its answers.
//
// Keeps: a question is asked again, under its number, until its answer came or the other is silent for
// too long, which is the longer the slower it has been; an answer to anything else is dropped; no more
// bytes a second than the limit.

import { type Cancel, type Clock, sleep } from "../base/index.ts";
import type { CopyPage, CopySource, SlabStoreName, WantedBlock } from "../store/index.ts";
import { storeErrors } from "../store/index.ts";
import type { CopyAnswer, CopyQuestion, CopyRow } from "./core/copy-codec.ts";

export type CopySettings = {
  /** A question without an answer is asked again; later, where the one before took long. */
  readonly answerMs: number;
  /** Without any answer the other is given up; later, where it was slow or given up before. */
  readonly patienceMs: number;
  /** Of one shard: the log of those that are well goes by the same wire and disk. */
  readonly bytesPerSecondMax: number;
};

export const defaultCopySettings: CopySettings = {
  answerMs: 1_000,
  patienceMs: 10_000,
  bytesPerSecondMax: 64 * 1024 * 1024,
};

export type RemoteCopyParts = {
  readonly clock: Clock;
  readonly settings: CopySettings;
  /** The number of the other node. */
  readonly node: number;
  /** Unique on this node. */
  readonly nextId: () => number;
  readonly send: (id: number, question: CopyQuestion) => void;
  /** Of a move that is throttled, in the place of that of the settings. */
  readonly bytesPerSecondMax?: () => number | undefined;
  /** The try before this one, from the same node. */
  readonly before?: RemoteCopy | undefined;
};

/** A page at 2 KiB a second. A leader that has died is waited for so long at worst. */
const patienceMsMax = 120_000;

type Open = {
  readonly id: number;
  readonly resolve: (answer: CopyAnswer) => void;
};

export class RemoteCopy implements CopySource {
  readonly #parts: RemoteCopyParts;
  #open: Open | undefined;
  #isClosed = false;
  /** Said with the first page of a map, but not by former releases. */
  #takesKnown = false;
  /** Of the other replica, at its first answer. */
  #incarnation: number | undefined;
  /** No question before: what was taken is paid for. */
  #notBeforeMs = 0;
  /** What the last answer took. Each repeat brings a page more: too early, they clog a slow link. */
  #tookMs = 0;
  /** What a try that was given up has waited in vain. */
  #vainMs: number;

  constructor({ before, ...parts }: RemoteCopyParts) {
    this.#parts = parts;
    const isSame = before !== undefined && before.#parts.node === parts.node;
    this.#vainMs = isSame ? before.#vainMs : 0;
  }

  /** A replica that was cleared and filled again has other blocks under the same names. */
  get id(): string {
    const life = (this.#incarnation ?? 1) === 1 ? "" : `.${this.#incarnation}`;
    return `node ${this.#parts.node}${life}`;
  }

  async facts(): Promise<readonly CopyRow[]> {
    const token = this.#parts.nextId();
    const rows: CopyRow[] = [];
    for (;;) {
      const page = await this.#page({ kind: "facts", token, from: rows.length });
      rows.push(...page.rows);
      if (page.isEnd) return rows;
    }
  }

  slab(
    { number, pack }: { readonly number: number; readonly pack: number },
    store: SlabStoreName,
    after: Uint8Array | undefined,
  ): Promise<CopyPage> {
    return this.#page({ kind: "slab", number, pack, store, after });
  }

  map(after: Uint8Array | undefined, known: readonly Buffer[] = []): Promise<CopyPage> {
    const isPlain = !this.#takesKnown || known.length === 0;
    return this.#page(isPlain ? { kind: "map", after } : { kind: "rest", after, known });
  }

  async hash(number: number): Promise<string> {
    const answer = await this.#ask({ kind: "hash", number });
    if (answer.kind === "hash") return answer.hash;
    throw storeErrors.copyGone({ what: `generation ${number}` });
  }

  /** With less patience than a third replica has, which may wait for a page with this block. */
  async block(wanted: WantedBlock): Promise<Buffer | undefined> {
    const { clock, settings } = this.#parts;
    const cancel = clock.schedule(settings.patienceMs / 3, () => this.close());
    const answer = await this.#ask({ kind: "block", wanted }).finally(cancel);
    if (answer.kind === "block") return answer.bytes;
    if (answer.kind === "gone" && !this.#isClosed) return undefined;
    throw storeErrors.copyGone({ what: "a block" });
  }

  /** What is under way, and all later questions, come to nothing. */
  close(): void {
    this.#isClosed = true;
    this.#open?.resolve({ kind: "gone" });
  }

  receive(id: number, answer: CopyAnswer, incarnation = 1): void {
    if (this.#open?.id !== id) return;
    this.#incarnation ??= incarnation;
    if (incarnation === this.#incarnation) this.#open.resolve(answer);
    else this.close();
  }

  async #page(question: CopyQuestion): Promise<CopyPage> {
    const answer = await this.#ask(question);
    if (answer.kind !== "rows") throw storeErrors.copyGone({ what: `its ${question.kind}` });
    if (answer.takesKnown) this.#takesKnown = true;
    const { clock, settings } = this.#parts;
    let sizeBytes = 0;
    for (const [key, value] of answer.rows) sizeBytes += key.length + value.length;
    const nowMs = clock.elapsedMs();
    const rate = this.#parts.bytesPerSecondMax?.() ?? settings.bytesPerSecondMax;
    const costMs = (1_000 * sizeBytes) / rate;
    this.#notBeforeMs = Math.max(this.#notBeforeMs, nowMs) + costMs;
    return answer;
  }

  async #ask(question: CopyQuestion): Promise<CopyAnswer> {
    const { clock, settings, nextId } = this.#parts;
    const restMs = this.#notBeforeMs - clock.elapsedMs();
    if (restMs >= 1) await sleep(clock, restMs);
    for (;;) {
      const answer = await this.#askUntilAnswered(nextId(), question);
      if (answer.kind !== "busy") return answer;
      await sleep(clock, settings.answerMs);
    }
  }

  async #askUntilAnswered(id: number, question: CopyQuestion): Promise<CopyAnswer> {
    const { clock, settings, node } = this.#parts;
    const beganMs = clock.elapsedMs();
    const neededMs = Math.min(Math.max(4 * this.#tookMs, 2 * this.#vainMs), patienceMsMax);
    const patienceMs = Math.max(settings.patienceMs, neededMs);
    let waitMs = Math.max(settings.answerMs, 2 * this.#tookMs, this.#vainMs);
    for (let leftMs = patienceMs; leftMs >= 1; waitMs *= 2) {
      const answer = await this.#askOnce(id, question, Math.min(waitMs, leftMs));
      leftMs = beganMs + patienceMs - clock.elapsedMs();
      if (answer === undefined) continue;
      this.#tookMs = clock.elapsedMs() - beganMs;
      if (answer.kind === "rows" && question.kind !== "facts") this.#vainMs = 0;
      return answer;
    }
    this.#vainMs = patienceMs;
    throw storeErrors.copyGone({ what: `an answer (node ${node})` });
  }

  #askOnce(id: number, question: CopyQuestion, waitMs: number): Promise<CopyAnswer | undefined> {
    const { clock, send } = this.#parts;
    return new Promise((resolve) => {
      if (this.#isClosed) return resolve({ kind: "gone" });
      let cancel: Cancel = () => undefined;
      const end = (answer: CopyAnswer | undefined): void => {
        cancel();
        this.#open = undefined;
        resolve(answer);
      };
      cancel = clock.schedule(waitMs, () => end(undefined));
      this.#open = { id, resolve: end };
      send(id, question);
    });
  }
}
