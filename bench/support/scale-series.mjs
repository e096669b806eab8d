// What `bench:scale` varies. A series has `points` and measures, at each, the cost of one message with
// all else alike; `growthMax` bounds the dearest point over the cheapest one before it.
//
// `prepare` and `costs` are calls of mqttload with a size `n`; `%RUN` as everywhere. `settings` may leave
// files in the folder that it is given. `beside` begins what goes on during a run, and gives its end.
// `repeats`: so many runs of each cost make one figure.

import { mkdirSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { changeFilters } from "./changing-filters.mjs";

const thousand = 1000;
const storeArgs = ["store", "-q", "1", "-P", "4", "-S", "1", "-t", "%RUN/%i", "-f", "%RUN/#"];
const replayArgs = ["replay", ...storeArgs.slice(1)];
const four = ["-P", "4", "-S", "4", "-t", "%RUN/%i", "-f", "%RUN/%i"];
const durable = ["pubsub", "-q", "1", "-c", "0", ...four];
const spreadBelow = (root) => [
  ...["pubsub", "-q", "1", "-P", "4", "-S", "4"],
  ...["-t", `${root}/%r`, "-f", `${root}/#`, "-R", "1000"],
];
const spread = spreadBelow("t/%i");
/** Sessions made by one call: each is a connection for a moment. */
const sessionsEach = 10 * thousand;
/**
 * Of 100 bytes each: two checkpoints, and several tables of LevelDB. A shorter run has such work or
 * not, by chance.
 */
const steadyCount = 1_000_000;
const alikeTopic = "a/b/c/d/e/f/g/h/i/j";

function decades(from, to) {
  const points = [];
  for (let n = from; n <= to; n *= 10) points.push(n);
  return points;
}

function sessionBatches(n) {
  const batches = [];
  for (let left = n; left > 0; left -= sessionsEach) {
    const count = Math.min(left, sessionsEach);
    batches.push(["connect", "-c", "0", "-f", "%RUN/%i", "-j", "50", "-S", String(count)]);
  }
  // A shard writes a row for each new filter, once, with the checkpoint behind its next message.
  return [...batches, [...storeArgs, "-P", "64", "-n", "64"]];
}

function devices(n, root = "kept") {
  const topics = ["-t", `${root}/%RUN/%r/c`, "-f", `${root}/%RUN/%i/c`, "-R", String(n)];
  return ["-q", "1", "-P", "4", "-S", String(n), ...topics, "-n", "100000"];
}

/** First levels: of these up to a hundred have their own streams. */
function streams(n) {
  const topics = ["-t", "%r/%RUN", "-f", "+/%RUN", "-R", String(n)];
  return ["-q", "1", "-P", "4", "-S", "3", ...topics, "-n", "100000"];
}

/** The nth of the filters that match all below `alikeTopic`: "+" stands where its bits do. */
function alikeFilter(nth) {
  const words = alikeTopic.split("/").map((word, at) => ((nth >> at) & 1 ? "+" : word));
  return `${words.join("/")}/#`;
}

/** Settings for `n` rules: `last`, which allows the load, behind others that do not. */
function ruleSettings(otherOf, last) {
  return (n, dir) => {
    const others = Array.from({ length: n - 1 }, (_, at) => otherOf(at));
    const file = resolve(dir, `rules-${n}`);
    mkdirSync(dir, { recursive: true });
    writeFileSync(file, [...others, last, ""].join("\n"));
    return ["authorization.sources=[rule_file]", `authorization.ruleFile=${file}`];
  };
}

/** `costs`: `{ name, args, same }`; `same` uses the run name of the one before it. */
export const scaleSeries = [
  {
    name: "backlog",
    about: "messages that wait for a session that is away",
    points: decades(10_000, 10_000_000),
    growthMax: 1.3,
    repeats: (n) => Math.ceil(steadyCount / n),
    costs: (n) => [
      { name: "store", args: [...storeArgs, "-n", String(n)] },
      { name: "replay", args: [...replayArgs, "-n", String(n)], same: true },
    ],
  },
  {
    name: "sessions",
    about: "durable sessions that are away, each with a filter of its own",
    points: decades(100, 1_000_000),
    growthMax: 1.3,
    perUnitRss: true,
    settings: () => ["sessions.perUserMax=0"],
    prepare: sessionBatches,
    // Their rows are copied by checkpoints up to a minute later, which no message has caused.
    restMs: 75_000,
    costs: () => [{ name: "durable 4x4", args: [...durable, "-n", String(steadyCount)] }],
  },
  {
    name: "filters",
    about: "durable sessions that are away, whose different filters all match every message",
    points: decades(1, 1000),
    growthMax: 1.3,
    prepare: (n) =>
      Array.from({ length: n }, (_, at) => [
        "connect",
        "-c",
        "0",
        "-S",
        "1",
        "-f",
        alikeFilter(at),
      ]),
    costs: () => {
      const own = `${alikeTopic}/%RUN/%i`;
      const args = ["pubsub", "-q", "1", "-c", "0", "-P", "4", "-S", "4", "-f", `${own}/#`];
      return [
        { name: "4 topics", args: [...args, "-t", own, "-n", "200000"] },
        { name: "new topics", args: [...args, "-t", `${own}/%r`, "-R", "250000", "-n", "60000"] },
        { name: "window 1", args: [...args, "-t", own, "-w", "1", "-n", "2000"] },
      ];
    },
  },
  {
    name: "topics",
    about: "topics that four publishers draw from",
    points: decades(100, 1_000_000),
    growthMax: 3,
    costs: (n) => {
      const range = String(Math.ceil(n / 4));
      const random = ["-P", "4", "-S", "4", "-t", "%RUN/%i/%r", "-f", "%RUN/%i/#", "-R", range];
      return [
        { name: "durable 4x4", args: ["pubsub", "-q", "1", "-c", "0", ...random, "-n", "200000"] },
        { name: "clean 4x4", args: ["pubsub", "-q", "1", ...random, "-n", "600000"] },
      ];
    },
  },
  {
    name: "subscribers",
    about: "clean sessions that get every message; cost by delivery",
    points: decades(1, 10_000),
    growthMax: 1.3,
    costs: (n) => {
      // With fewer, much of a run is what the first messages of a connection cost.
      const count = String(Math.max(1000, Math.round(1_000_000 / n)));
      const args = ["fanout", "-q", "1", "-w", "20", "-t", "%RUN/x", "-f", "%RUN/#"];
      return [{ name: "fan-out", args: [...args, "-S", String(n), "-n", count] }];
    },
  },
  {
    name: "devices",
    about: "sessions with a topic each; their connects are in the cost of a replay",
    points: decades(1, 1000),
    growthMax: 1.3,
    costs: (n) => [
      { name: "store", args: ["store", ...devices(n)] },
      { name: "replay", args: ["replay", ...devices(n)], same: true },
      { name: "clean", args: ["pubsub", "-W", "100", ...devices(n, "live")] },
    ],
  },
  {
    name: "streams",
    about: "topics that take turns, each a stream of its own, for three sessions that want all",
    points: [1, 2, 8, 64],
    costs: (n) => [
      { name: "store", args: ["store", ...streams(n)] },
      { name: "replay", args: ["replay", ...streams(n)], same: true },
    ],
  },
  {
    name: "connections",
    about: "connections, half of them publishers with a window of 1 or 4",
    points: decades(10, 10_000),
    costs: (n) =>
      ["1", "4"].map((window) => {
        const half = String(n / 2);
        const args = ["pubsub", "-q", "1", "-w", window, "-P", half, "-S", half];
        const topics = ["-t", "%RUN/%i", "-f", "%RUN/%i"];
        return { name: `window ${window}`, args: [...args, ...topics, "-n", "60000"] };
      }),
  },
  {
    name: "shards",
    about: "shards of the database of messages",
    points: [1, 2, 4, 8, 16],
    growthMax: 1.3,
    settings: (n) => [`databases.messages.shards=${n}`],
    costs: () => [{ name: "durable 4x4", args: [...durable, "-n", String(steadyCount)] }],
  },
  {
    name: "databases",
    about: "databases of four shards, of which the load uses one; a connect counts as a message",
    points: [1, 10, 100],
    settings: (n) =>
      Array.from({ length: n - 1 }, (_, at) => `databases.d${at}.topics=["d${at}/#"]`),
    costs: () => [
      { name: "durable 4x4", args: [...durable, "-n", "200000"] },
      { name: "new durable session", args: ["connect", "-c", "0", "-S", "1000", "-f", "%RUN/%i"] },
    ],
  },
  {
    name: "rules",
    about: "rules of access that hold for each client, and 4,000 topics",
    points: decades(1, 10_000),
    settings: ruleSettings((at) => `topic readwrite t/site-${at}/#`, "topic readwrite t/#"),
    costs: () => [{ name: "clean 4x4", args: [...spread, "-n", "600000"] }],
  },
  {
    name: "patterns",
    about: "rules of access with the client's id in them",
    points: decades(1, 100),
    settings: ruleSettings(
      (at) => `pattern readwrite t/%c/kind-${at}/#`,
      "pattern write t/%c/#\ntopic read t/#",
    ),
    costs: () => [
      {
        name: "clean 4x4, 4,000 topics",
        args: [...spreadBelow("t/%RUN-p%i"), "-n", "600000"],
      },
      { name: "a connect with a filter", args: ["connect", "-f", "t/%i", "-S", "3000"] },
    ],
  },
  {
    name: "changes",
    about: "filters that come or go in a second beside 4,000 topics; their own cost is in it",
    points: [4, 40, 400],
    beside: changeFilters,
    costs: () => [
      { name: "clean 4x4", args: [...spread, "-n", "600000"] },
      {
        name: "fan-out to 2,000",
        args: [
          "fanout",
          "-q",
          "1",
          "-w",
          "20",
          "-t",
          "all",
          "-f",
          "all",
          "-S",
          "2000",
          "-n",
          "1000",
        ],
      },
    ],
  },
];
