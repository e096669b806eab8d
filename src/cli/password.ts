// A password from standard input, byte for byte: the first line of a pipe or file, or what is typed
// at a terminal. There it is not shown, and so asked for twice. Only in raw mode does Node turn the
// echo off, and then the keys that correct and end a line are ours to read.

import type { Readable } from "node:stream";
import type { ReadStream } from "node:tty";
import type { Io } from "./command.ts";
import { cliErrors } from "./errors.ts";
import { beforeSignalEnds } from "./stop-signal.ts";

const passwordBytesMax = 1024;
const key = {
  interrupt: 0x03,
  end: 0x04,
  backspace: 0x08,
  lineFeed: 0x0a,
  enter: 0x0d,
  eraseLine: 0x15,
  erase: 0x7f,
} as const;

/** @throws CLI_USAGE. */
export async function readPassword(io: Io): Promise<Buffer> {
  const { stdin } = io;
  const password = isTerminal(stdin) ? await askTwice(stdin, io) : await firstLine(stdin);
  if (password.length === 0) throw cliErrors.usage({ reason: "no password on standard input" });
  if (password.length > passwordBytesMax) {
    throw cliErrors.usage({ reason: `the password is longer than ${passwordBytesMax} bytes` });
  }
  return password;
}

function isTerminal(stdin: Readable): stdin is ReadStream {
  return "isTTY" in stdin && stdin.isTTY === true;
}

async function firstLine(stdin: Readable): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let sizeBytes = 0;
  for await (const chunk of stdin) {
    const bytes = Buffer.from(chunk);
    chunks.push(bytes);
    sizeBytes += bytes.length;
    if (bytes.includes(key.lineFeed) || sizeBytes > passwordBytesMax) break;
  }
  const line = Buffer.concat(chunks).toString("latin1").split(/\r?\n/, 1)[0] ?? "";
  return Buffer.from(line, "latin1");
}

async function askTwice(terminal: ReadStream, io: Io): Promise<Buffer> {
  const keys = keysOf(terminal);
  const ask = async (prompt: string): Promise<Buffer> => {
    io.error(prompt);
    const line = await typedLine(keys);
    io.error("\n");
    if (typeof line !== "string") return line;
    if (line === "interrupted") {
      // The signal leaves no time for `finally`.
      terminal.setRawMode(false);
      io.endBy("SIGINT");
    }
    throw cliErrors.usage({ reason: "no password was typed" });
  };
  using _signals = beforeSignalEnds(io, () => terminal.setRawMode(false));
  terminal.setRawMode(true);
  try {
    const password = await ask("password: ");
    if (password.length === 0 || password.equals(await ask("once more: "))) return password;
    throw cliErrors.usage({ reason: "the two passwords differ" });
  } finally {
    terminal.setRawMode(false);
  }
}

/** CRLF, as it is pasted or sent by a serial console, is one key. */
async function* keysOf(terminal: Readable): AsyncGenerator<number> {
  let before: number | undefined;
  for await (const chunk of terminal) {
    for (const byte of Buffer.from(chunk)) {
      if (byte !== key.lineFeed || before !== key.enter) yield byte;
      before = byte;
    }
  }
}

async function typedLine(keys: AsyncIterator<number>): Promise<Buffer | "ended" | "interrupted"> {
  const line: number[] = [];
  for (;;) {
    const { done, value } = await keys.next();
    if (done || value === key.end) return "ended";
    if (value === key.interrupt) return "interrupted";
    if (value === key.enter || value === key.lineFeed) return Buffer.from(line);
    if (value === key.eraseLine) line.length = 0;
    else if (value === key.erase || value === key.backspace) eraseCharacter(line);
    else if (line.length <= passwordBytesMax) line.push(value);
  }
}

/** In UTF-8 all bytes of a character but its first begin with the bits 10. */
function eraseCharacter(line: number[]): void {
  line.length = Math.max(
    0,
    line.findLastIndex((byte) => byte >> 6 !== 0b10),
  );
}
