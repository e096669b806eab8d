// What a program hands to this room is checked before a folder is opened or anything is written. An
// option that does not exist is a fault: a misspelt `dryRun` would copy.

import { aedesErrors } from "./errors.ts";

/** @throws AEDES_ARGUMENT_INVALID. */
export function demand(holds: boolean, call: string, reason: string): void {
  if (!holds) throw aedesErrors.argumentInvalid({ call, reason });
}

/** `types`: what `typeof` says of each option that is given. @throws AEDES_ARGUMENT_INVALID. */
export function checkOptions<T extends object>(
  call: string,
  options: T,
  types: Readonly<Record<keyof T, string>>,
): void {
  demand(typeof options === "object" && options !== null, call, "its options are an object");
  const known = Object.keys(types).join(", ");
  for (const [name, value] of Object.entries(options)) {
    demand(Object.hasOwn(types, name), call, `there is no option "${name}"; there are ${known}`);
    const type = types[name as keyof T];
    demand(value === undefined || typeof value === type, call, `"${name}" is of type ${type}`);
  }
}
