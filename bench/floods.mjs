// What clients that send without end cost all others: `npm run bench -- floods`.
//
//   --flooders 32   --seconds 4
//   --only puback,qos0   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each kind of packet, and for floods of HTTP and of TLS, which need openssl
// (support/beside.mjs).

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { doorScenarios, prepareDoorFlood } from "./support/door-scenarios.mjs";
import { floodScenarios, prepareFlood } from "./support/flood-scenarios.mjs";

const values = readArguments(import.meta.url, {
  flooders: { type: "string", default: "32" },
  seconds: { type: "string", default: "4" },
  ...besideOptions,
});
const sizes = { flooders: Number(values.flooders), seconds: Number(values.seconds) };
const scenarios = [...floodScenarios, ...doorScenarios];
const prepare = (broker, scenario) =>
  (doorScenarios.includes(scenario) ? prepareDoorFlood : prepareFlood)(broker, scenario, sizes);
// The first flooders of TLS wait without a login while the records of the others are sealed.
const settings = ["mqtt.preAuthTime=60s"];
await measureBeside({ bench: "floods", scenarios, sizes, settings, prepare }, values);
