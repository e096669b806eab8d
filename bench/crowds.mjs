// What a crowd that comes or goes in one moment costs all others: `npm run bench -- crowds`.
//
//   --clients 3000
//   --only hellos,silence   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each kind of crowd; those of TLS need openssl (support/beside.mjs).

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { crowdScenarios } from "./support/crowd-scenarios.mjs";

const values = readArguments(import.meta.url, {
  clients: { type: "string", default: "3000" },
  ...besideOptions,
});
const sizes = { clients: Number(values.clients) };
// It stands for many addresses, and may take its time to gather.
const settings = [
  `mqtt.preAuthSocketsPerAddress=${sizes.clients + 1}`,
  "mqtt.preAuthTime=120s",
  "logger.level=error",
];
const prepare = (broker, scenario) => scenario.prepare(broker, sizes.clients);
await measureBeside(
  { bench: "crowds", scenarios: crowdScenarios, sizes, settings, prepare },
  values,
);
