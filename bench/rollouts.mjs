// What one large message for a whole fleet costs, and those beside it: `npm run bench -- rollouts`.
//
//   --devices 4000   --size 1000000     bytes of the message
//   --line 500          KB a second of each device
//   --total 512MiB      mqtt.outboundTotalBytesMax
//   --only live,backlog   of the ways in support/rollout-scenarios.mjs
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each way: how many devices got it, CPU and refusals for each, how late a message of nearly
// that size came to another durable session; also the figures of support/beside.mjs.

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { prepareRollout, rolloutScenarios } from "./support/rollout-scenarios.mjs";

const values = readArguments(import.meta.url, {
  devices: { type: "string", default: "4000" },
  size: { type: "string", default: "1000000" },
  line: { type: "string", default: "500" },
  total: { type: "string", default: "512MiB" },
  ...besideOptions,
});
const sizes = {
  devices: Number(values.devices),
  sizeBytes: Number(values.size),
  bytesPerMs: Number(values.line),
  total: values.total,
};
const settings = [`mqtt.outboundTotalBytesMax=${values.total}`];
await measureBeside(
  { bench: "rollouts", scenarios: rolloutScenarios, sizes, settings, prepare: prepareRollout },
  values,
);
