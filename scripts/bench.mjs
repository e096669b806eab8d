// `npm run bench -- NAME`: the same set-up, then bench/NAME.mjs or bench/NAME.ts, which print one
// JSON line per scenario.

import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { become, root, setUp } from "./set-up.mjs";

setUp();
const [name, ...rest] = process.argv.slice(2);
const folder = join(root, "bench");
const names = readdirSync(folder)
  .filter((file) => /\.(mjs|ts)$/.test(file))
  .map((file) => file.replace(/\.(mjs|ts)$/, ""));

const script = [`${name}.mjs`, `${name}.ts`].map((file) => join(folder, file)).find(existsSync);
if (script !== undefined) {
  become([script, ...rest]);
} else {
  console.error(`give the name of a bench: ${names.join(", ") || "there is none yet"}`);
  process.exit(2);
}
