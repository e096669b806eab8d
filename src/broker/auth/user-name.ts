// What can be the name of a user, wherever it comes from.

/** It stands in rules, records of sessions and lines of logs. */
export const userNameBytesMax = 1024;

/** Why a text cannot be the name of a user. */
export function userFault(name: string): string | undefined {
  if (name === "") return "the name is empty";
  if (Buffer.byteLength(name) > userNameBytesMax) return "the name is longer than 1,024 bytes";
  // It has no UTF-8: in the record of its session it would be another name.
  if (!name.isWellFormed()) return "the name has half of a surrogate pair";
  return /\p{Cc}/u.test(name) ? "the name has a control character" : undefined;
}
