// The process as the command line sees it, on paper: what is printed is collected, signals are
// emitted by the test, time is simulated.

import { EventEmitter } from "node:events";
import { constants } from "node:os";
import { Readable } from "node:stream";
import { SimClock } from "../../src/base/index.ts";
import type { Io } from "../../src/cli/command.ts";

export type FakeIo = Io & {
  readonly clock: SimClock;
  readonly signals: EventEmitter;
  /** The reader of standard output takes nothing until what this gives is called. */
  stall(): () => void;
  stdout(): string;
  stdoutBytes(): Buffer;
  stderr(): string;
  readonly exits: number[];
};

export function createFakeIo(
  options: { stdin?: string | Buffer | Readable; environment?: Io["environment"] } = {},
): FakeIo {
  const { stdin = "" } = options;
  const out: Buffer[] = [];
  const error: string[] = [];
  const exits: number[] = [];
  let stall: { readonly promise: Promise<void> } | undefined;
  return {
    environment: options.environment ?? {},
    stdin: stdin instanceof Readable ? stdin : Readable.from([Buffer.from(stdin)]),
    isTerminal: false,
    fetch: (url, request) => fetch(url, request),
    isScreen: false,
    command: "flagstone",
    clock: new SimClock(),
    signals: new EventEmitter(),
    out: (text) => out.push(Buffer.from(text)),
    flushed: () => stall?.promise,
    stall: () => {
      let end = (): void => undefined;
      stall = {
        promise: new Promise((resolve) => {
          end = resolve;
        }),
      };
      return () => {
        stall = undefined;
        end();
      };
    },
    outliveReader: () => undefined,
    error: (text) => error.push(text),
    endBy: (signal) => exits.push(128 + constants.signals[signal]),
    killNow: () => exits.push(137),
    stdout: () => Buffer.concat(out).toString(),
    stdoutBytes: () => Buffer.concat(out),
    stderr: () => error.join(""),
    exits,
  };
}
