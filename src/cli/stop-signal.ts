// Ctrl-C and SIGTERM for commands that run until they are told to stop, and what others have to
// put right before a signal ends them.

import type { Io } from "./command.ts";

export type StopAsked = {
  readonly asked: Promise<void>;
  readonly isAsked: () => boolean;
  readonly remove: () => void;
};

const names = ["SIGINT", "SIGTERM"] as const;

export function stopSignal({ signals }: Pick<Io, "signals">): StopAsked {
  const stop = new AbortController();
  const listener = (): void => stop.abort();
  const asked = new Promise<void>((resolve) => {
    stop.signal.addEventListener("abort", () => resolve(), { once: true });
  });
  for (const name of names) signals.on(name, listener);
  const remove = (): void => {
    for (const name of names) signals.off(name, listener);
  };
  return { asked, remove, isAsked: () => stop.signal.aborted };
}

const endingNames = [...names, "SIGHUP", "SIGQUIT"] as const;

/** A signal leaves no time for `finally`: `last` runs, and then it ends the process as it would. */
export function beforeSignalEnds(io: Pick<Io, "signals" | "endBy">, last: () => void): Disposable {
  const listeners = new DisposableStack();
  for (const name of endingNames) {
    const end = (): void => {
      last();
      io.endBy(name);
    };
    io.signals.on(name, end);
    listeners.defer(() => void io.signals.off(name, end));
  }
  return listeners;
}
