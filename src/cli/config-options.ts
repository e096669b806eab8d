// What the flags of `config-flags.ts` mean: `--data` and the like are shorthand for one key each and
// win over `--set`.

import { type Config, readConfig } from "../node/config/config.ts";
import {
  type ConfigFiles,
  readAgain,
  readAhead,
  readAtStart,
  readSecretsAhead,
} from "../node/config/files.ts";
import type { Assignment } from "../node/config/raw.ts";
import type { CommandInput } from "./command.ts";

const shorthands = [
  ["data", "--data", ["data", "dir"]],
  ["host", "--host", ["listeners", "tcp", "host"]],
  ["port", "--port", ["listeners", "tcp", "port"]],
] as const;

/** @throws CLI_USAGE, CONFIG_INVALID, CONFIG_FILE_UNREADABLE. */
export function configOf(input: CommandInput, file = input.options.text("config")): Config {
  return configBy(readAtStart, input, file);
}

/** For a reload. @throws the same. */
export function configAgain(input: CommandInput): Config {
  return configBy(readAgain, input, input.options.text("config"));
}

/** Where the volume of the file, or of a secret, may hang. @throws the same. */
export async function configThrough(
  read: (path: string) => Promise<Buffer>,
  input: CommandInput,
): Promise<Config> {
  const file = input.options.text("config");
  const { config } = file === undefined ? readAtStart : await readAhead(file, read(file));
  const paths = new Set<string>();
  const notePath = (path: string) => {
    paths.add(path);
    return { reason: "it is not read yet" };
  };
  try {
    return configBy({ config, secret: notePath }, input, file);
  } catch (error) {
    // With secrets this has only told their files; the other faults come again.
    if (paths.size === 0) throw error;
  }
  return configBy({ config, secret: await readSecretsAhead(paths, read) }, input, file);
}

function configBy(
  files: ConfigFiles,
  { options, io }: CommandInput,
  file: string | undefined,
): Config {
  const flags: Assignment[] = adminFlags(options.text("adminPort"));
  for (const [name, label, path] of shorthands) {
    const text = options.text(name);
    if (text !== undefined) flags.push({ path, text, place: { kind: "flag", label } });
  }
  return readConfig({
    ...(file === undefined ? {} : { file: files.config(file) }),
    environment: io.environment,
    readSecret: files.secret,
    set: options.texts("set"),
    flags,
  });
}

/** One flag for two keys: who names a port wants one, `off` wants none. */
function adminFlags(text: string | undefined): Assignment[] {
  if (text === undefined) return [];
  const place = { kind: "flag", label: "--admin-port" } as const;
  const isOn = text !== "off";
  const enabled: Assignment = { path: ["admin", "enabled"], text: String(isOn), place };
  return isOn ? [enabled, { path: ["admin", "port"], text, place }] : [enabled];
}
