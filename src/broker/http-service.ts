// A service that is asked by POST with JSON, so many questions at a time. Whatever is not an answer of
// the expected form is a failure with a reason for the log; nothing that was sent or answered is in it.

import { parseJson } from "../base/index.ts";
import { brokerErrors } from "./errors.ts";

export type HttpAnswer = { readonly status: number; readonly text: string };

/** Rejects when there is no whole answer of bounded length in time: then with a `TimeoutError`. */
export type HttpAsk = (body: string) => Promise<HttpAnswer>;

export type Unavailable = { readonly kind: "unavailable"; readonly why: string };

export class HttpService {
  readonly #name: string;
  readonly #ask: HttpAsk;
  readonly #requestsMax: number;
  #requests = 0;

  /** `name` stands in reasons: "the http method". */
  constructor(name: string, ask: HttpAsk, requestsMax: number) {
    this.#name = name;
    this.#ask = ask;
    this.#requestsMax = requestsMax;
  }

  /** `read` throws at an answer of another form. Never rejects. */
  async ask<T>(
    question: object,
    read: (answer: Readonly<Record<string, unknown>>) => T,
  ): Promise<T | Unavailable> {
    const name = this.#name;
    if (this.#requests >= this.#requestsMax) {
      return { kind: "unavailable", why: `too many questions to ${name} are under way` };
    }
    this.#requests++;
    try {
      const { status, text } = await this.#ask(JSON.stringify(question));
      if (status !== 200) return { kind: "unavailable", why: `${name} said ${status}` };
      const answer = parseJson(text);
      if (typeof answer !== "object" || answer === null) throw brokerErrors.hookUnreadable();
      return read(answer as Record<string, unknown>);
    } catch (error) {
      // What it holds may be secret.
      const isLate = error instanceof Error && error.name === "TimeoutError";
      return { kind: "unavailable", why: `${name} gave no answer${isLate ? " in time" : ""}` };
    } finally {
      this.#requests--;
    }
  }
}
