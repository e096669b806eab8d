// The lines of JSON that a bench prints, and keeps where it is asked to.

import { writeFileSync } from "node:fs";

let said = "";

export function say(line) {
  const text = `${JSON.stringify(line)}\n`;
  said += text;
  process.stdout.write(text);
}

/** All that was said, as bench/results/NAME.json; nothing without a name. */
export function saveLines(name) {
  if (name !== undefined) writeFileSync(new URL(`../results/${name}.json`, import.meta.url), said);
}
