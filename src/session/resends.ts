// Reads the bodies of messages that wait without them, as they can leave: those that an earlier
// connection left unfinished, and large ones that were let go.

import { fetchBodies } from "./bodies.ts";
import type { SessionContext } from "./context.ts";
import type { Outbound } from "./core/outbound.ts";
import type { InFlightSource } from "./core/records.ts";

/** Bodies read at a time: enough to fill a window without holding much. */
const bodiesMax = 64;

export interface ResendsHost {
  readonly clientId: string;
  /** Their messages were given up. */
  bodiesGone(sources: readonly InFlightSource[]): void;
  /** Bodies have come, or may be asked for again. */
  pump(): void;
}

export class Resends {
  readonly #context: SessionContext;
  readonly #outbound: Outbound;
  readonly #host: ResendsHost;
  #reading = false;

  constructor(context: SessionContext, outbound: Outbound, host: ResendsHost) {
    this.#context = context;
    this.#outbound = outbound;
    this.#host = host;
  }

  get isReading(): boolean {
    return this.#reading;
  }

  read(): void {
    if (this.#reading) return;
    const wanted = this.#outbound.askForBodies(bodiesMax);
    if (wanted.length === 0) return;
    this.#reading = true;
    const { clock, logger, settings } = this.#context;
    const { clientId } = this.#host;
    const sources = wanted.map(({ source }) => source);
    fetchBodies(this.#context, sources).then(
      (bodies) => {
        const gone = wanted.filter((entry, at) => this.#outbound.provide(entry, bodies[at]));
        if (gone.length > 0) {
          this.#host.bodiesGone(gone.map(({ source }) => source));
          logger.warn("session.bodies_gone", { clientId, count: gone.length });
        }
        this.#goOn();
      },
      (error: unknown) => {
        logger.warn("session.resend_read_failed", { clientId, error });
        clock.schedule(settings.retryDelayMs, () => this.#goOn());
      },
    );
  }

  #goOn(): void {
    this.#reading = false;
    this.#host.pump();
  }
}
