// The lines of JSON that a bench prints, and keeps where it is asked to.

import { rmSync, writeFileSync } from "node:fs";

let said = "";

export function say(line) {
  const text = `${JSON.stringify(line)}\n`;
  said += text;
  process.stdout.write(text);
}

/**
 * All that was said, as bench/results/NAME.json, and `others` by their endings; nothing without a
 * name. What `isPartial` lies in NAME-partial until the whole replaces it: a bench that is broken off
 * keeps what it has, and spoils no earlier result.
 */
export function saveLines(name, { others = {}, isPartial = false } = {}) {
  if (name === undefined) return;
  const at = (ending) => new URL(`../results/${name}${ending}`, import.meta.url);
  for (const [ending, text] of Object.entries({ ".json": said, ...others })) {
    writeFileSync(at(isPartial ? `-partial${ending}` : ending), text);
    if (!isPartial) rmSync(at(`-partial${ending}`), { force: true });
  }
}
