// Errors that end a command, as the user sees them: one sentence, or, for a fault of ours, the stack.

import { CodedError } from "../base/errors.ts";
import type { Io } from "./command.ts";
import { type ExitCode, exitCodeOf, exitCodes } from "./exit-codes.ts";

/** Prints the error and returns the exit code it means. */
export function reportError(
  error: unknown,
  io: Pick<Io, "error" | "isTerminal" | "command">,
): ExitCode {
  const code = exitCodeOf(error);
  if (error instanceof CodedError && code !== exitCodes.ourBug) {
    complain(`${error.message}\n`, io);
    // Scripts go by the exit code.
    if (io.isTerminal) io.error(`more: ${io.command} explain ${error.code}\n`);
  } else {
    const stack = error instanceof Error ? (error.stack ?? error.message) : String(error);
    complain(`this is a fault of Flagstone, please report it:\n${stack}\n`, io);
  }
  return code;
}

/** Complaints repeat what was typed, and end up in logs of scripts: API keys lose their secret. */
export function complain(text: string, io: Pick<Io, "error">): void {
  io.error(text.replaceAll(/(fs_[a-z0-9]{8}_)[\w-]{20,}/g, "$1..."));
}
