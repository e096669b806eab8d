// The benches work: small, on any machine, and without a look at a clock. What they bound by a count is
// held to it: hot paths that allocate for each message would show here.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { expect, onTestFinished, test } from "vitest";
import { launcherPath } from "../support/broker-process.ts";
import { smallFiles } from "../support/small-files.ts";

const root = fileURLToPath(new URL("../..", import.meta.url));

type Line = Record<string, unknown> & { scenario?: string; series?: string };

type Result = { readonly code: number; readonly lines: Line[] };

async function bench(name: string, args: readonly string[]): Promise<Result> {
  // In the checkout: benches refuse a memory file system, which a temporary folder may be on.
  const all = [`bench/${name}.mjs`, "--dir", `bench-data/smoke-${name}`, ...args];
  const child = spawn(process.execPath, all, {
    cwd: root,
    env: { ...process.env, ...smallFiles },
    stdio: ["ignore", "pipe", "inherit"],
  });
  let text = "";
  child.stdout.setEncoding("utf8").on("data", (part: string) => {
    text += part;
  });
  const code = await new Promise<number>((resolve) => child.once("close", resolve));
  const lines = text.split("\n").filter((line) => line.startsWith("{"));
  return { code, lines: lines.map((line) => JSON.parse(line) as Line) };
}

test("bench:peers runs every scenario without a fault", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("peers", ["--smoke", "--brokers", "flagstone"]);
  expect(code).toBe(0);
  expect(lines.length).toBeGreaterThan(18);
  for (const line of lines.slice(1)) expect(line.rate, line.scenario).toBeGreaterThan(0);
  const paced = lines.find(({ scenario }) => scenario === "paced");
  expect(paced).toMatchObject({ latencyUs: { p99: expect.any(Number) } });
});

/** The files that `--save` has left in bench/results, by their endings; they are removed. */
async function saved(name: string, args: readonly string[]) {
  const [results, prefix] = [join(root, "bench/results"), `smoke-${process.pid}`];
  const { code, lines } = await bench(name, [...args, "--save", prefix]);
  const files: Record<string, string> = {};
  for (const file of readdirSync(results).filter((one) => one.startsWith(prefix))) {
    files[file.slice(prefix.length)] = readFileSync(join(results, file), "utf8");
    rmSync(join(results, file));
  }
  expect(files[".json"]).toBe(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  expect(Object.keys(files).join()).not.toContain("partial");
  return { code, lines, files };
}

test("every peer is started and measured, and a table and a plot are kept", async () => {
  const { code, lines, files } = await saved("peers", ["--smoke", "--only", "qos1,replay"]);
  const brokers = ["flagstone", "mosquitto", "nats", "aedes"];
  expect(code).toBe(0);
  expect(lines.slice(1).map(({ scenario, broker }) => `${scenario} ${broker}`)).toEqual(
    ["qos1", "store", "replay"].flatMap((name) => brokers.map((broker) => `${name} ${broker}`)),
  );
  for (const line of lines.slice(1)) expect(line.rate, JSON.stringify(line)).toBeGreaterThan(0);
  expect(files[".md"]).toMatch(/^\| store \|.* \| - \| - \| .* \| \d+, [\d.]+ acks each \|/m);
  expect(files[".svg"]?.match(/<rect [^>]*height="9"/g)).toHaveLength(12);
  expect(Object.values(files).join()).not.toMatch(/NaN|Infinity|undefined/);
});

/** A module of the benches, which have no types. */
function support(name: string) {
  return import(join(root, `bench/support/${name}.mjs`));
}

test.each([
  ["is met", { rate: 600 }, {}, "| 6.00 x mosquitto (>= 6) | yes |", "1 of 1 targets"],
  ["is missed", { rate: 599 }, {}, "| 5.99 x mosquitto (>= 6) | no |", "0 of 1 targets"],
  ["is missed by a hair", { rate: 599.9 }, {}, "| 5.99 x mosquitto (>= 6) | no |", "0 of 1"],
  ["is missed by a fault", { lost: 2 }, {}, "| 900 (lost 2) | - | no faults | no |", "0 of 1"],
  ["is not met by a peer's fault", {}, { dup: 1 }, "which had faults | - |", "100 (dup 1)"],
  ["names what it lacks", {}, { scenario: "qos0" }, "qos1 of mosquitto, which did not run | - |"],
])("a target in the table %s", async (_, ours, theirs, ...parts) => {
  const { peersTable } = await support("peer-report");
  const table = peersTable([
    { scenario: "durable", broker: "flagstone", place: "pinned", rate: 900, ...ours },
    { scenario: "qos1", broker: "mosquitto", place: "pinned", rate: 100, ...theirs },
  ]);
  for (const part of parts) expect(table).toContain(part);
});

test("what a bench has so far is kept beside an earlier result of that name", async () => {
  const { saveLines } = await support("lines");
  const name = `smoke-partial-${process.pid}`;
  const at = (ending: string) => join(root, "bench/results", name + ending);
  onTestFinished(() => {
    for (const ending of [".json", ".md", "-partial.json", "-partial.md"]) rmSync(at(ending));
  });
  saveLines(name, { others: { ".md": "earlier" } });
  saveLines(name, { others: { ".md": "so far" }, isPartial: true });
  expect(readFileSync(at(".md"), "utf8")).toBe("earlier");
  expect(readFileSync(at("-partial.md"), "utf8")).toBe("so far");
});

test("a store whose acks do not come has a fault in its own result", async () => {
  const { buildLoad, faultsOf, runLoad } = await support("load");
  const answers: Record<number, number[]> = { 16: [0x20, 2, 0, 0], 130: [0x90, 3, 0, 1, 1] };
  const mute = createServer((socket) => {
    socket.on("error", () => socket.destroy());
    socket.on("data", (bytes) => socket.write(Buffer.from(answers[bytes[0] as number] ?? [])));
  });
  await once(mute.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => void mute.close());
  buildLoad();
  const broker = { port: (mute.address() as AddressInfo).port, pid: process.pid };
  const result = await runLoad(["store", "-w", "7", "-I", "2"], { broker, name: "mute" });
  expect(faultsOf([result])).toEqual({ unanswered: 7 });
});

test("a fault of a run that warms up is in the line", { timeout: 120_000 }, async () => {
  const build = `flagstone=${join(root, "test/support/refuses-once.mjs")}`;
  const brief = ["--only", "connect", "--runs", "1", "--seconds", "1", "--cores", "free"];
  const { code, lines } = await bench("peers", ["--brokers", build, ...brief]);
  expect([code, lines[1]?.conn_failed]).toEqual([1, 1]);
});

test("a bench leaves what is in its --dir, and nothing of its own", async () => {
  const dir = join(root, "bench-data/smoke-allocations-kept");
  mkdirSync(dir, { recursive: true });
  writeFileSync(join(dir, "mine"), "");
  const small = ["--dir", dir, "--messages", "100", "--only"];
  const { lines } = await bench("allocations", [...small, "replay"]);
  expect(lines.map(({ scenario }) => scenario)).toEqual(["store", "replay"]);
  expect(await bench("allocations", [...small, "nosuch"])).toEqual({ code: 2, lines: [] });
  expect(readdirSync(dir)).toEqual(["mine"]);
});

test("a bench that is refused removes the folders that it made for its --dir, and no others", async () => {
  const dir = join(root, "bench-data/smoke-refused");
  rmSync(dir, { recursive: true, force: true });
  mkdirSync(dir, { recursive: true });
  // Before it has a folder to work in, and behind that.
  for (const wrong of [
    ["--only", "nosuch"],
    ["--cores", "nosuch"],
  ]) {
    expect((await bench("peers", ["--dir", `${dir}/a/b`, ...wrong])).code).toBe(2);
    expect([existsSync(dir), existsSync(`${dir}/a`)], wrong[0]).toEqual([true, false]);
  }
});

test("bench:peers --smoke goes by --cores", async () => {
  const small = ["--smoke", "--brokers", "flagstone", "--only", "qos1"];
  const { code, lines } = await bench("peers", [...small, "--cores", "free,free"]);
  expect([code, ...lines.slice(1).map(({ place }) => place)]).toEqual([0, "free", "free"]);
});

test("the gauge tells how quick a core was while it was watched", async () => {
  const { watchCore } = await support("machine");
  await expect
    .poll(
      async () => {
        const gauged = await watchCore(undefined);
        await delay(100);
        return gauged();
      },
      { timeout: 20_000 },
    )
    .toEqual({ opsPerNs: expect.any(Number), loadNs: expect.any(Number) });
});

test("too few messages are not held to the bounds of allocations, and the line says so", async () => {
  const { code, lines } = await bench("allocations", ["--messages", "3000", "--only", "connect"]);
  expect([code, lines]).toMatchObject([0, [{ isJudged: false }]]);
});

function call(line: string) {
  const [name, ...args] = line.split(" ");
  const options = { cwd: root, encoding: "utf8", timeout: 60_000 } as const;
  return spawnSync(process.execPath, [`bench/${name}.mjs`, ...args], options);
}

test("every bench tells its usage at --help", () => {
  for (const file of readdirSync(join(root, "bench")).filter((name) => name.endsWith(".mjs"))) {
    const { status, stdout, stderr } = call(`${file.replace(".mjs", "")} --help`);
    expect([status, stderr], file).toEqual([0, ""]);
    expect(stdout, file).toMatch(/npm run bench.*\nOptions: --/s);
  }
});

test.each([
  ["soak --nosuch", "--nosuch"],
  ["embed word", "word"],
  ["raft --seconds -1", "--seconds"],
  ["scale --max abc", "--max"],
  ["scale --max 5 --only backlog", "--max"],
  ["pauses --rate abc", "--rate"],
  ["peers --runs 0", "--runs"],
  ["peers --brokers flagstone,flagstone", "twice"],
  ["peers --brokers constructor", "constructor"],
  ["peers --brokers ../up=package.json", "../up"],
  ["broker --count 1,2", "--count"],
  ["memory --sessions 1,,2", "--sessions"],
  ["cluster --save no/where", "--save"],
  ["peers --smoke --save peers", "--smoke"],
  ["scale --smoke --save scale", "--smoke"],
  ["store --dir package.json", "--dir"],
  ["operator --dir package.json", "--dir"],
  ["pauses --broker old=no/where.js", "no/where.js"],
  ["broker --brokers old=bench", "bench"],
])("a wrong use ends with one line and 2: %s", (line, named) => {
  const { status, stdout, stderr } = call(line);
  expect([status, stdout]).toEqual([2, ""]);
  expect(stderr.split("\n")).toEqual([expect.stringContaining(named), ""]);
});

test("bench memory keeps its lines under the name of --save", async () => {
  const { code, lines } = await saved(
    "memory",
    "--connections 10 --sessions 10 --rest 0".split(" "),
  );
  expect([code, lines.length]).toEqual([0, 4]);
  expect(lines[3]).toMatchObject({ atRest: { anonymousBytesEach: expect.any(Number) } });
});

test("bench inside publishes and reads", async () => {
  const { code, lines } = await saved("inside", ["--count", "500", "--runs", "1"]);
  expect([code, lines.slice(1)]).toMatchObject([0, Array(4).fill({ cpuUs: expect.any(Number) })]);
});

test("bench arrivals connects clients beside a load, and ends that", async () => {
  const args = "--brokers flagstone --only pairs --connections 100 --runs 1".split(" ");
  const { code, lines } = await saved("arrivals", args);
  expect([code, lines.slice(1)]).toMatchObject([
    0,
    [{ scenario: "pairs", rate: expect.any(Number) }],
  ]);
});

test("bench:scale runs the first point of every series", { timeout: 300_000 }, async () => {
  const { code, lines, files } = await saved("scale", ["--smoke"]);
  expect(code).toBe(0);
  for (const { series } of lines.slice(1)) {
    expect(files[".md"]).toContain(`| ${series} |`);
    expect(files[`-${series}.svg`]).toContain(`Cost against ${series}`);
  }
  expect(Object.values(files).join()).not.toMatch(/NaN|Infinity|undefined/);
  expect(lines.slice(1).map(({ series }) => series)).toEqual([
    "backlog",
    "sessions",
    "filters",
    "topics",
    "subscribers",
    "devices",
    "streams",
    "connections",
    "shards",
    "databases",
    "rules",
    "patterns",
    "changes",
  ]);
});

test("no object is made for a plain message", { timeout: 300_000 }, async () => {
  const names = ["qos0", "qos1", "expiry", "embedded", "fanout", "fanout-stored"];
  names.push("store", "replay", "durable");
  names.push("qos1-random", "store-random", "replay-random", "durable-random");
  const { code, lines } = await bench("allocations", ["--only", `${names}`]);
  expect(lines.map(({ scenario }) => scenario)).toEqual(names);
  expect(lines.every(({ isJudged }) => isJudged)).toBe(true);
  expect(code, JSON.stringify(lines)).toBe(0);
});

test("what is made for a message at QoS 2 dies young", { timeout: 300_000 }, async () => {
  // In full: of the first 100,000 in a process three times as much survives.
  const { code, lines } = await bench("allocations", ["--only", "qos2,qos2-both"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 2]);
});

test("a connection that only logs in makes little", { timeout: 300_000 }, async () => {
  const { code, lines } = await bench("allocations", ["--only", "connect"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 1]);
});

test("a paced client loses nothing beside a drain, a compaction, a drop and checkpoints", async () => {
  const { code, lines } = await bench("pauses", [
    "--backlog",
    "2000",
    "--rate",
    "100",
    "--stretch",
    "0.5",
    "--sessions",
    "300",
  ]);
  expect(code).toBe(0);
  expect(lines).toHaveLength(6);
  for (const { flushes } of lines.slice(1) as Array<{ flushes?: Record<string, number> }>) {
    expect(flushes?.count).toBeGreaterThan(0);
    expect(flushes?.over100Ms).toBeLessThanOrEqual(flushes?.over5Ms as number);
  }
});

test("bursts reach all their subscribers in order, on every way", async () => {
  const { code, lines } = await bench("bursts", ["--subscribers", "100", "--messages", "400"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 23]);
});

test("a bystander is answered beside every flood, and no client of MQTT is ended", async () => {
  const { code, lines } = await bench("floods", ["--flooders", "2", "--seconds", "0.2"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 21]);
});

test("a bystander is answered beside crowds that come, fall silent and leave", async () => {
  const only = "durable-connects,hellos,durable-news,silence-wills,reset-tls,close-ws";
  const { code, lines } = await bench("crowds", ["--clients", "8", "--only", only]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 7]);
});

test("bench stalls runs each of its crowds", async () => {
  const { code, lines } = await bench("stalls", "--crowd 8 --seconds 0.5 --total 64MiB".split(" "));
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 5]);
});

test("a rollout reaches every device by each of its ways, through a total that it fills", async () => {
  const args = "--devices 12 --size 400000 --line 8000 --total 2MiB".split(" ");
  const { code, lines } = await bench("rollouts", args);
  const whole = Array.from({ length: 8 }, () => ({ got: 12, wrong: 0, cuts: 0 }));
  expect([code, lines.slice(1)]).toMatchObject([0, whole]);
});

test("slow readers that fill the outbound total are not cut for the system's large buffers", async () => {
  const args = "--only slow --crowd 4 --seconds 7 --total 16MiB".split(" ");
  const { code, lines } = await bench("stalls", args);
  expect([code, lines.slice(1)]).toMatchObject([0, [{ cuts: 0 }]]);
});

test("gateways get and give up all their filters, however they ask", async () => {
  const { code, lines } = await bench("filters", ["--clients", "4", "--filters", "300"]);
  expect([code, lines.length], JSON.stringify(lines)).toEqual([0, 7]);
});

test("two builds are compared in a scenario and in the one behind it", async () => {
  const brokers = ["--brokers", `flagstone,same=${launcherPath()}`];
  const small = ["--only", "replay", "--rounds", "1", "--smoke"];
  const { code, lines } = await bench("builds", [...brokers, ...small]);
  expect(code).toBe(0);
  const compared = { broker: "same", ratio: expect.any(Number) };
  expect(lines.slice(1)).toMatchObject([
    { scenario: "store", ...compared },
    { scenario: "replay", ...compared },
  ]);
});

test("bench cluster measures three nodes, and one that comes back", async () => {
  const short = ["--seconds", "0.3", "--away", "0.5"];
  const { code, lines } = await bench("cluster", ["--parts", "store", "--nodes", "3", ...short]);
  expect(code).toBe(0);
  expect(lines.slice(1)).toMatchObject([
    { scenario: "appends", nodes: 3 },
    { scenario: "comes back" },
    { scenario: "judged", doubled: 0 },
  ]);
});
