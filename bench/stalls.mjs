// What a crowd that reads slowly, or not at all, costs those who read: `npm run bench -- stalls`.
//
//   --crowd 200   --seconds 20
//   --total 512MiB      mqtt.outboundTotalBytesMax
//   --only stalled,slow   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each kind of crowd (support/stall-scenarios.mjs), with the figures of support/beside.mjs.

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { prepareStall, stallScenarios } from "./support/stall-scenarios.mjs";

const values = readArguments(import.meta.url, {
  crowd: { type: "string", default: "200" },
  seconds: { type: "string", default: "20" },
  total: { type: "string", default: "512MiB" },
  ...besideOptions,
});
const sizes = { crowd: Number(values.crowd), seconds: Number(values.seconds), total: values.total };
const settings = [
  `mqtt.outboundTotalBytesMax=${values.total}`,
  "mqtt.preAuthSocketsPerAddress=10000",
];
await measureBeside(
  { bench: "stalls", scenarios: stallScenarios, sizes, settings, prepare: prepareStall },
  values,
);
