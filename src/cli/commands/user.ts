// `flagstone user add|passwd|rm|list`: users of a password file with `--file`, without a node, which
// takes the file at its next reload (SIGHUP); without it users in a node's store (`user-node.ts`).
//
// The file is written beside itself and renamed: a reader finds the old one or the new one. The one
// beside it is the lock as well, under which the old one is read: no change undoes another. A new
// file has mode 0600; a known one keeps its group's right to read it and, by root, its owner, so
// that the broker can go on reading it. Nobody else can.
// Passwords come from standard input, never from the command line, which other users can see.

import { isUtf8 } from "node:buffer";
import {
  closeSync,
  existsSync,
  fchmodSync,
  fchownSync,
  fsyncSync,
  openSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { sleep, systemRandom, toError } from "../../base/index.ts";
import {
  editPasswordFile,
  parsePasswordFile,
  type UserTable,
  userNameFault,
} from "../../broker/auth/password-file.ts";
import { hashForScram, hashPassword } from "../../broker/auth/password-hash.ts";
import { pageOptions, printWatched, watchOption } from "../admin/ask.ts";
import { targetOptions } from "../admin/target.ts";
import type { Command, CommandFamily, CommandInput, OptionSpec } from "../command.ts";
import { cliErrors } from "../errors.ts";
import { exitCodes } from "../exit-codes.ts";
import { readPassword } from "../password.ts";
import { syncName } from "../sync-name.ts";
import { putUser, removeUser, usersTable } from "./user-node.ts";

const file: OptionSpec = {
  flags: "--file <path>",
  doc: "password file (authentication.passwordFile); without it: the store of a node",
};
const scram: OptionSpec = {
  flags: "--scram",
  doc: "hash for SCRAM-SHA-256 logins too; passwords work as well",
};
const name = { name: "<name>", doc: "name of the user" };

const add: Command = {
  name: "add",
  summary: "add a user; its password is read from standard input",
  arguments: [name],
  options: [file, scram, ...targetOptions],
  examples: [
    "user add alice --file users.txt < password.txt",
    "user add meter --scram < password.txt",
  ],
  run: (input) => setPassword(input, "add"),
};

const passwd: Command = {
  name: "passwd",
  summary: "change a user's password, read from standard input",
  arguments: [name],
  options: [file, scram, ...targetOptions],
  examples: [
    "user passwd alice --file users.txt < password.txt",
    "user passwd meter --scram < password.txt",
  ],
  run: (input) => setPassword(input, "passwd"),
};

const rm: Command = {
  name: "rm",
  summary: "remove a user",
  arguments: [name],
  options: [file, ...targetOptions],
  examples: ["user rm alice --file users.txt", "user rm meter"],
  run: async (input) => {
    if (!input.options.has("file")) return removeUser(input, nameOf(input));
    const user = nameOf(input);
    await change(input, () => {
      const { path, users, text } = open(input);
      if (!users.has(user)) throw cliErrors.usage({ reason: `no user ${quoted(user)} in ${path}` });
      return editPasswordFile(text, user, undefined);
    });
    input.io.out(`removed ${quoted(user)}\n`);
    return exitCodes.ok;
  },
};

const list: Command = {
  name: "list",
  summary: "list users and how their passwords are hashed",
  options: [file, ...pageOptions, watchOption, ...targetOptions],
  examples: ["user list --file users.txt", "user list --all"],
  run: async (input) => {
    const ofFile = async (): Promise<string> =>
      [...open(input).users]
        .sort()
        .map(([user, hash]) => `${user}\t${formNames[hash.split("$")[1] ?? ""] ?? "unknown"}\n`)
        .join("");
    await printWatched(input, input.options.has("file") ? ofFile : () => usersTable(input));
    return exitCodes.ok;
  },
};

export const user: CommandFamily = {
  name: "user",
  summary: "keep the users of a password file, or of a node",
  commands: [add, passwd, rm, list],
};

const formNames: Readonly<Record<string, string>> = {
  scrypt: "scrypt",
  "scram-sha-256": "SCRAM-SHA-256",
  "7": "PBKDF2-SHA512 (Mosquitto)",
  "6": "SHA-512 (Mosquitto, weak)",
};

async function setPassword(input: CommandInput, verb: "add" | "passwd"): Promise<number> {
  if (!input.options.has("file")) {
    const password = await readPassword(input.io);
    if (!isUtf8(password)) {
      throw cliErrors.usage({ reason: "a password for the store of a node has to be UTF-8" });
    }
    const expect = verb === "add" ? "new" : "known";
    return putUser(input, nameOf(input), password.toString("utf8"), expect);
  }
  // Before a password is typed in vain.
  textFor(input, verb);
  const password = await readPassword(input.io);
  const hash = input.options.isOn("scram")
    ? await hashForScram(password, systemRandom)
    : await hashPassword(password, systemRandom);
  const user = nameOf(input);
  await change(input, () => editPasswordFile(textFor(input, verb), user, hash));
  input.io.out(`${verb === "add" ? "added" : "changed"} ${quoted(user)}\n`);
  return exitCodes.ok;
}

/** @throws CLI_USAGE where the user is not as the verb expects it. */
function textFor(input: CommandInput, verb: "add" | "passwd"): string {
  const { path, users, text } = open(input, verb === "add");
  const user = nameOf(input);
  if (user.startsWith("#")) {
    throw cliErrors.usage({ reason: "in a password file a line that begins with # is a comment" });
  }
  const isThere = users.has(user);
  if (verb === "add" && isThere) {
    throw cliErrors.usage({ reason: `${quoted(user)} is in ${path} already; see user passwd` });
  }
  if (verb === "passwd" && !isThere) {
    throw cliErrors.usage({ reason: `no user ${quoted(user)} in ${path}; see user add` });
  }
  return text;
}

function nameOf({ arguments: [user = ""] }: CommandInput): string {
  const fault = userNameFault(user);
  if (fault !== undefined) throw cliErrors.usage({ reason: fault });
  return user;
}

type OpenedFile = { readonly path: string; readonly text: string; readonly users: UserTable };

/** @throws BROKER_USERS_INVALID: a broken file is not made worse. */
function open({ options }: CommandInput, mayBeNew = false): OpenedFile {
  const path = options.text("file");
  if (path === undefined) throw cliErrors.usage({ reason: "--file is missing" });
  if (mayBeNew && !existsSync(path)) return { path, text: "", users: new Map() };
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (error) {
    throw cliErrors.unreadableFile({ path, reason: toError(error).message }, error);
  }
  return { path, text, users: parsePasswordFile(text) };
}

const ownerOnly = 0o600;
const groupMayRead = 0o040;

/** Five seconds together; a change holds the lock for one sync. */
const lockLookMs = 50;
const lockLooksMax = 100;

/** `edited` reads the file and gives its new text. */
async function change({ options, io }: CommandInput, edited: () => string): Promise<void> {
  const given = options.needed("file", "--file");
  // A link stays one: the broker may know the file by its other name.
  const path = existsSync(given) ? realpathSync(given) : given;
  const beside = `${path}.lock`;
  let file = tryLock(beside);
  for (let looks = 0; file === undefined; looks++) {
    if (looks === lockLooksMax) {
      const reason = `another command is changing it; if none is, remove ${beside}`;
      throw cliErrors.unwritableFile({ path, reason });
    }
    await sleep(io.clock, lockLookMs);
    file = tryLock(beside);
  }
  try {
    save(path, { beside, file }, edited());
  } catch (error) {
    rmSync(beside, { force: true });
    throw error;
  } finally {
    closeSync(file);
  }
  // Else a power cut may bring the old file back, and with it a user who was removed.
  await syncName(path);
}

/** The descriptor; undefined where another has it. */
function tryLock(path: string): number | undefined {
  try {
    return openSync(path, "wx", ownerOnly);
  } catch (error) {
    const { code, message } = toError(error) as NodeJS.ErrnoException;
    if (code === "EEXIST") return undefined;
    throw cliErrors.unwritableFile({ path, reason: message }, error);
  }
}

function save(
  path: string,
  { beside, file }: { beside: string; file: number },
  text: string,
): void {
  try {
    writeFileSync(file, text);
    const before = statSync(path, { throwIfNoEntry: false });
    if (before !== undefined) {
      const groupRight = before.mode & groupMayRead;
      if (process.getuid?.() === 0) fchownSync(file, before.uid, before.gid);
      else if (groupRight !== 0) fchownSync(file, -1, before.gid);
      fchmodSync(file, ownerOnly | groupRight);
    }
    fsyncSync(file);
    renameSync(beside, path);
  } catch (error) {
    throw cliErrors.unwritableFile({ path, reason: toError(error).message }, error);
  }
}

function quoted(text: string): string {
  return JSON.stringify(text);
}
