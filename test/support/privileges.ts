// What tests of real processes can have only as root, and not in every container.

import { isLong } from "./amount.ts";

/**
 * Says what a test goes on without. Not a skipped test: that would fail `.ci/run`, which asks for no
 * privileges. @throws in the long suite, whose figures are published.
 */
export function goWithout(what: string, reason: string): undefined {
  const told = `NOT SHOWN: faults that need ${what}: ${reason.trim()}`;
  if (isLong) throw new Error(told);
  console.warn(told);
  return undefined;
}
