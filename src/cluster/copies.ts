// Copies between the replicas of a node's shards and those of other nodes: questions of this node go
// out, those of others are answered from what is here.
//
// Keeps: what arrives is checked and never trusted; the rows of a shard store are held for one asking a
// shard and node, and not for long behind its last page; they are read once for it, however long that
// takes, and so is a hash worked on.

import { type Cancel, type Clock, isCodedError, type Logger, toError } from "../base/index.ts";
import { type CopySource, storeErrors, type WantedBlock } from "../store/index.ts";
import {
  type CopyAnswer,
  type CopyQuestion,
  type CopyRow,
  decodeCopyMessage,
  encodeCopyMessage,
  isCopyMessage,
} from "./core/copy-codec.ts";
import type { ClusterCounters } from "./counters.ts";
import { type CopySettings, defaultCopySettings, RemoteCopy } from "./remote-copy.ts";

export type CopiesParts = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly counters: ClusterCounters;
  readonly settings?: CopySettings | undefined;
  readonly send: (shard: number, to: number, bytes: Uint8Array) => void;
  /** Bytes a second, where a move of the shard is throttled. */
  readonly rateOf?: (shard: number) => number | undefined;
  /** What the shard here gives; undefined while it is not open. */
  readonly supplyOf: (shard: number) => CopySource | undefined;
};

/** Rows of a shard store that another node asked for, page by page. */
type Held = {
  readonly token: number;
  readonly rows: Promise<readonly CopyRow[]>;
  cancelDrop?: Cancel;
};

/** Behind the last question. */
const heldMs = 60_000;
const pageBytesMax = 256 * 1024;
/** A hash that is not there by then is asked for again. */
const hashWaitMs = 200;

export class Copies {
  readonly #parts: CopiesParts;
  readonly #sources = new Map<number, RemoteCopy>();
  /** Those that are asked for a block, beside them, with their nodes. */
  readonly #asked = new Map<RemoteCopy, number>();
  /** By shard and node. */
  readonly #held = new Map<string, Held>();
  #lastId: number;

  constructor(parts: CopiesParts) {
    this.#parts = parts;
    // What others answer to an earlier start of this node, or hold for it, is not for this one.
    this.#lastId = Math.floor(parts.clock.wallUs());
  }

  /** The replica of `shard` at `node`. One copy of a shard at a time. */
  from(shard: number, node: number): RemoteCopy {
    const source = this.#remote(shard, node, this.#sources.get(shard));
    this.#sources.set(shard, source);
    return source;
  }

  /** As `FetchBlock`. All are asked at once: one that is dead holds nobody up. */
  async fetchBlock(
    { shard, nodes }: { readonly shard: number; readonly nodes: readonly number[] },
    wanted: WantedBlock,
    isWhole: (bytes: Buffer) => boolean,
  ): Promise<Buffer | undefined> {
    const silent = new Set(nodes);
    const remotes = nodes.map((node) => [node, this.#remote(shard, node, undefined)] as const);
    const answers = remotes.map(async ([node, remote]) => {
      this.#asked.set(remote, node);
      const block = await remote.block(wanted);
      if (block !== undefined && isWhole(block)) return block;
      silent.delete(node);
      throw storeErrors.copyGone({ what: "a block" });
    });
    const block = await Promise.any(answers).catch(() => undefined); // `silent` tells why
    for (const [, remote] of remotes) {
      remote.close();
      this.#asked.delete(remote);
    }
    if (block !== undefined || silent.size === 0) return block;
    throw storeErrors.blockAwaited({ shard, nodes: [...silent].join(" or ") });
  }

  #remote(shard: number, node: number, before: RemoteCopy | undefined): RemoteCopy {
    const { clock, settings = defaultCopySettings } = this.#parts;
    return new RemoteCopy({
      clock,
      settings,
      node,
      before,
      bytesPerSecondMax: () => this.#parts.rateOf?.(shard),
      nextId: () => ++this.#lastId,
      send: (id, question) => {
        this.#parts.counters.copyQuestions++;
        const bytes = encodeCopyMessage({ kind: "question", id, question });
        this.#parts.send(shard, node, bytes);
      },
    });
  }

  /** The replica here was cleared: rows that are held of it lead nowhere. */
  forget(shard: number): void {
    for (const [asker, { cancelDrop }] of this.#held) {
      if (!asker.startsWith(`${shard}/`)) continue;
      cancelDrop?.();
      this.#held.delete(asker);
    }
  }

  /** False when the message is not about copies. `incarnation`: of the replica that says it. */
  receive(shard: number, from: number, bytes: Uint8Array, incarnation = 1): boolean {
    if (!isCopyMessage(bytes)) return false;
    const { counters, logger } = this.#parts;
    const message = decodeCopyMessage(bytes);
    if (message === undefined) {
      counters.copiesBroken++;
    } else if (message.kind === "answer") {
      if (message.answer.kind === "rows") counters.copyBytesTaken += bytes.length;
      this.#sources.get(shard)?.receive(message.id, message.answer, incarnation);
      for (const [remote, node] of this.#asked) {
        if (node === from) remote.receive(message.id, message.answer, incarnation);
      }
    } else {
      void this.#answer(shard, from, message.question)
        .catch((error: unknown): CopyAnswer => {
          // The other asks anew; what fails here is not its fault.
          const reason = toError(error).message;
          if (!isCodedError(error)) logger.error("cluster.copy_failed", { shard, reason });
          // Of a block that would say that it is lost.
          return { kind: message.question.kind === "block" ? "busy" : "gone" };
        })
        .then((answer) => {
          const reply = encodeCopyMessage({ kind: "answer", id: message.id, answer });
          if (answer.kind === "rows") counters.copyBytesGiven += reply.length;
          this.#parts.send(shard, from, reply);
        });
    }
    return true;
  }

  async #answer(shard: number, from: number, question: CopyQuestion): Promise<CopyAnswer> {
    const supply = this.#parts.supplyOf(shard);
    if (supply === undefined) return { kind: "busy" };
    switch (question.kind) {
      case "facts":
        return this.#facts(supply, `${shard}/${from}`, question);
      case "slab": {
        const { number, pack, store, after } = question;
        return { kind: "rows", ...(await supply.slab({ number, pack }, store, after)) };
      }
      case "map":
        return { kind: "rows", ...(await supply.map(question.after)), takesKnown: true };
      case "rest":
        return { kind: "rows", ...(await supply.map(question.after, question.known)) };
      case "hash":
        return this.#hash(supply, question.number);
      case "block": {
        const bytes = await supply.block?.(question.wanted);
        return bytes === undefined ? { kind: "gone" } : { kind: "block", bytes };
      }
    }
  }

  async #facts(
    supply: CopySource,
    asker: string,
    { token, from }: { readonly token: number; readonly from: number },
  ): Promise<CopyAnswer> {
    let held = this.#held.get(asker);
    if (from === 0 && held?.token !== token) {
      held?.cancelDrop?.();
      held = { token, rows: supply.facts() };
      this.#held.set(asker, held);
    }
    if (held?.token !== token) return { kind: "gone" };
    held.cancelDrop?.();
    held.cancelDrop = this.#parts.clock.schedule(heldMs, () => void this.#held.delete(asker));
    const all = await held.rows;
    const rows: CopyRow[] = [];
    for (let sizeBytes = 0; sizeBytes < pageBytesMax;) {
      const row = all[from + rows.length];
      if (row === undefined) return { kind: "rows", rows, isEnd: true };
      rows.push(row);
      sizeBytes += row[0].length + row[1].length;
    }
    return { kind: "rows", rows, isEnd: false };
  }

  async #hash(supply: CopySource, number: number): Promise<CopyAnswer> {
    const slow = new Promise<CopyAnswer>((resolve) => {
      this.#parts.clock.schedule(hashWaitMs, () => resolve({ kind: "busy" }));
    });
    const hashed = supply.hash(number).then((hash): CopyAnswer => ({ kind: "hash", hash }));
    return Promise.race([hashed, slow]);
  }
}
