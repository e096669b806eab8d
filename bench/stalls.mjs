// What a crowd that reads slowly, or not at all, costs those who read: `npm run bench -- stalls`.
//
//   --crowd 200   --seconds 40
//   --total 512MiB      mqtt.outboundTotalBytesMax
//   --only stalled,slow   of the crowds stalled, returning (every 4 s), slow (100 KB/s) and live (QoS 0)
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each crowd (support/stall-scenarios.mjs): how many were cut and, for each healthy reader,
// what was sent, what it got in that time and how late at most; also the figures of support/beside.mjs.

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { prepareStall, stallScenarios } from "./support/stall-scenarios.mjs";

const values = readArguments(import.meta.url, {
  crowd: { type: "string", default: "200" },
  seconds: { type: "string", default: "40" },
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
