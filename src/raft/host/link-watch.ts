// Whether the connection to one peer still carries anything. Heartbeats never fill the kernel's
// buffer, and TCP waits twice as long behind each try: left to it, a network that was silent for a
// minute would be used again up to a minute after it is mended. A proxy may take all and pass nothing.
//
// Keeps: only speech without a pause wants an answer; a peer of which any byte arrives is not silent,
// however slow. Leaves to the transport what is done about it.

import type { ByteConnection } from "../../base/index.ts";

/** Frames without a pause between them. */
type Speech = { readonly fromMs: number; toMs: number };

export class LinkWatch {
  readonly #stuckMs: number;
  #stuckSinceMs: number | undefined;
  #takenBytes = 0;
  /** On this connection. */
  #spoken: Speech | undefined;
  /** The part of it behind the last frame of the peer. */
  #unanswered: Speech | undefined;
  #heardMs: number;

  constructor(stuckMs: number, nowMs: number) {
    this.#stuckMs = stuckMs;
    this.#heardMs = nowMs;
  }

  /** A new connection has been welcomed. */
  begin(): void {
    this.#stuckSinceMs = undefined;
    this.#spoken = undefined;
    this.#unanswered = undefined;
  }

  noteDrain(): void {
    this.#stuckSinceMs = undefined;
  }

  noteBytes(nowMs: number): void {
    this.#heardMs = nowMs;
  }

  noteAnswer(): void {
    this.#unanswered = undefined;
  }

  /** A frame was handed over, or refused at the brim. The result is why to give the connection up. */
  noteSend(nowMs: number, connection: ByteConnection): string | undefined {
    if (connection.unsentBytes === 0) this.#stuckSinceMs = undefined;
    else this.#noteQueue(nowMs, connection);
    this.#spoken = this.#continued(this.#spoken, nowMs);
    this.#unanswered = this.#continued(this.#unanswered, nowMs);
    if (nowMs - (this.#stuckSinceMs ?? nowMs) > this.#stuckMs) return "what is sent does not leave";
    return nowMs - this.#unanswered.fromMs > this.#stuckMs ? "it does not answer" : undefined;
  }

  /** No byte of the peer has come for long. */
  isSilent(nowMs: number): boolean {
    return nowMs - this.#heardMs > this.#stuckMs;
  }

  /** The peer has been spoken to for so long on this connection that it should have heard of it. */
  shouldBeHeard(nowMs: number): boolean {
    const spoken = this.#spoken;
    if (spoken === undefined || this.#isOver(spoken, nowMs)) return false;
    return nowMs - spoken.fromMs > this.#stuckMs / 2;
  }

  #noteQueue(nowMs: number, connection: ByteConnection): void {
    this.#stuckSinceMs ??= nowMs;
    // To ask is not cheap: only of a queue that lasts.
    if (nowMs - this.#stuckSinceMs < this.#stuckMs / 10) return;
    const { takenBytes = 0 } = connection;
    if (takenBytes !== this.#takenBytes) this.#stuckSinceMs = nowMs;
    this.#takenBytes = takenBytes;
  }

  #continued(speech: Speech | undefined, nowMs: number): Speech {
    // What was followed by a pause needed no answer.
    if (speech === undefined || this.#isOver(speech, nowMs)) return { fromMs: nowMs, toMs: nowMs };
    speech.toMs = nowMs;
    return speech;
  }

  #isOver({ toMs }: Speech, nowMs: number): boolean {
    return nowMs - toMs > this.#stuckMs / 2;
  }
}
