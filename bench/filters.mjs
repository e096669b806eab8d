// What clients with many filters cost, and cost all others: `npm run bench -- filters`.
//
//   --clients 50   --filters 1000   of each client
//   --only packed,durable-single   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each way to ask for them (support/beside.mjs).

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { prepareFilters, filterScenarios as scenarios } from "./support/filter-scenarios.mjs";

const values = readArguments(import.meta.url, {
  clients: { type: "string", default: "50" },
  filters: { type: "string", default: "1000" },
  ...besideOptions,
});
const sizes = { clients: Number(values.clients), filters: Number(values.filters) };
const settings = ["mqtt.subscriptionsMax=0", "mqtt.subscriptionBytesMax=0"];
await measureBeside(
  { bench: "filters", scenarios, sizes, settings, prepare: prepareFilters },
  values,
);
