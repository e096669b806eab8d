// What a burst to many subscribers costs all other clients: `npm run bench -- bursts`.
//
//   --subscribers 500   --messages 2000   in one write, or one for each of its publishers
//   --only alias,qos2   some of the scenarios
//   --broker old=DIR/dist/cli/main.cjs   another build
//   --dir bench-data    a folder on a real disk
//   --save NAME         keeps the lines under this name in bench/results
//
// A line for each way that messages take (support/beside.mjs). `crowd` has sixteen times the
// subscribers for as many deliveries; in `fleet` ten times as many publish half of the messages each.

import { readArguments } from "./support/arguments.mjs";
import { besideOptions, measureBeside } from "./support/beside.mjs";
import { prepareBurst, burstScenarios as scenarios } from "./support/burst-scenarios.mjs";

const values = readArguments(import.meta.url, {
  subscribers: { type: "string", default: "500" },
  messages: { type: "string", default: "2000" },
  ...besideOptions,
});
const sizes = { subscribers: Number(values.subscribers), messages: Number(values.messages) };
// For `stalled`, whose small packets fill what the system holds for a subscriber.
const settings = ["mqtt.aliasedTopicBytesMax=4KiB"];
await measureBeside({ bench: "bursts", scenarios, sizes, settings, prepare: prepareBurst }, values);
