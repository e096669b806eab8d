// The two kinds of file that the configuration reads: the file of `--config` and those that hold a
// secret. Synchronous: they are small. A start takes a pipe as well; a node that serves would wait for
// its writer with all clients, or find it drained.

import { readFileSync, type Stats, statSync } from "node:fs";
import { devNull } from "node:os";
import { assertPresent, toError } from "../../base/index.ts";
import { configErrors } from "../errors.ts";
import type { ConfigSources } from "./config.ts";
import type { ReadSecret } from "./environment.ts";

export type ConfigFiles = {
  /** @throws CONFIG_FILE_UNREADABLE. */
  readonly config: (path: string) => NonNullable<ConfigSources["file"]>;
  readonly secret: ReadSecret;
};

export const readAtStart = filesBy((path) => readFileSync(path));

export const readAgain = filesBy((path) => {
  checkRereadable(path, statSync(path));
  return readFileSync(path);
});

export const { config: openConfigFile, secret: readSecretFile } = readAtStart;

/** As at a start, by a read of `--config` that may give up. @throws CONFIG_FILE_UNREADABLE. */
export async function readAhead(path: string, reading: Promise<Buffer>): Promise<ConfigFiles> {
  const bytes = await reading.catch((error: unknown) => {
    throw configErrors.unreadable({ path, reason: plainReason(error) }, error);
  });
  return { ...readAtStart, config: (name) => ({ name, bytes }) };
}

/** The same for files that hold a secret, all at once. */
export async function readSecretsAhead(
  paths: Iterable<string>,
  read: (path: string) => Promise<Buffer>,
): Promise<ReadSecret> {
  const secrets = new Map<string, ReturnType<ReadSecret>>();
  const readOne = (path: string) =>
    read(path).then(
      (bytes) => secrets.set(path, { text: bytes.toString("utf8") }),
      (error: unknown) => secrets.set(path, { reason: plainReason(error) }),
    );
  await Promise.all(Array.from(paths, readOne));
  return (path) => assertPresent(secrets.get(path), "a secret was read ahead");
}

/** @throws an Error that says why not. */
export function checkRereadable(path: string, stats: Stats): void {
  if (stats.isFile() || stats.isDirectory() || path === devNull) return;
  throw new Error("it is a pipe or a device, which cannot be read again");
}

function filesBy(read: (path: string) => Buffer): ConfigFiles {
  return {
    config: (path) => {
      try {
        return { name: path, bytes: read(path) };
      } catch (error) {
        throw configErrors.unreadable({ path, reason: plainReason(error) }, error);
      }
    },
    secret: (path) => {
      try {
        return { text: read(path).toString("utf8") };
      } catch (error) {
        return { reason: plainReason(error) };
      }
    },
  };
}

const reasons: Readonly<Record<string, string>> = {
  ENOENT: "no such file",
  EACCES: "not permitted for this user",
  EPERM: "not permitted for this user",
  EISDIR: "it is a folder",
  ENOTDIR: "a part of the path is not a folder",
};

function plainReason(error: unknown): string {
  const { code, message } = toError(error) as NodeJS.ErrnoException;
  return reasons[code ?? ""] ?? message;
}
