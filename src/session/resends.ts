// Reads the bodies of messages that wait without them, as they can leave: those that an earlier
// connection left unfinished, and large ones that were let go.

import { assert } from "../base/index.ts";
import type { SessionContext } from "./context.ts";
import type { Outbound } from "./core/outbound.ts";

/** Bodies read at a time: enough to fill a window without holding much. */
const bodiesMax = 64;

export class Resends {
  readonly #context: SessionContext;
  readonly #clientId: string;
  readonly #outbound: Outbound;
  readonly #ready: (goneCount: number) => void;
  #reading = false;

  /** `ready`: bodies have come, but for so many that are gone, or may be asked for again. */
  constructor(
    context: SessionContext,
    options: { clientId: string; outbound: Outbound; ready: (goneCount: number) => void },
  ) {
    this.#context = context;
    this.#clientId = options.clientId;
    this.#outbound = options.outbound;
    this.#ready = options.ready;
  }

  get isReading(): boolean {
    return this.#reading;
  }

  read(): void {
    if (this.#reading) return;
    const wanted = this.#outbound.askForBodies(bodiesMax);
    if (wanted.length === 0) return;
    this.#reading = true;
    const refs = wanted.map(({ source }) => {
      assert(source.kind === "log", "a retained message has its body in its record");
      return source.ref;
    });
    this.#context.store.fetch(refs).then(
      (bodies) => {
        this.#reading = false;
        let goneCount = 0;
        for (const [index, entry] of wanted.entries()) {
          if (this.#outbound.provide(entry, bodies[index])) goneCount++;
        }
        this.#ready(goneCount);
      },
      (error: unknown) => {
        const { clock, logger, settings } = this.#context;
        logger.warn("session.resend_read_failed", { clientId: this.#clientId, error });
        clock.schedule(settings.retryDelayMs, () => {
          this.#reading = false;
          this.#ready(0);
        });
      },
    );
  }
}
