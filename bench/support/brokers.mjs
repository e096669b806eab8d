// The brokers under test, each started by us on a free port of the loopback address and ended by its
// own process id.
//
// `flagstone` is this checkout's build with its defaults. `NAME=PATH` is another build's
// dist/cli/main.js, for runs of two versions beside each other. The peers stand as their own manuals
// advise for durable sessions without limits on queues, none of them syncing before its acks:
// - `mosquitto`: Debian's, persistence on (it saves its memory to a file now and then);
// - `nats`: Debian's nats-server with JetStream on disk and room for 20,000 unacked messages;
// - `aedes`: in memory; `aedes-level`: with aedes-persistence-level, which writes to LevelDB;
//   `aedes-flagstone`: with `flagstone/aedes`, which syncs before its acks.
// `embedded` is this checkout's build inside a program.
// `relay` is no broker but a floor, for the scenario `paced` alone (bare-relay.mjs).

import { spawn, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, statSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { resolve as absolute, basename, join } from "node:path";
import { fileURLToPath } from "node:url";
import { refuse } from "./arguments.mjs";
import { has, pinned } from "./machine.mjs";

const launcher = fileURLToPath(new URL("../../dist/cli/main.js", import.meta.url));

const peerPrograms = { mosquitto: "/usr/sbin/mosquitto", nats: "/usr/sbin/nats-server" };
const aedesProgram = fileURLToPath(new URL("aedes-broker.mjs", import.meta.url));
const relayProgram = fileURLToPath(new URL("bare-relay.mjs", import.meta.url));
const embeddedProgram = fileURLToPath(new URL("embedded-broker.mjs", import.meta.url));
const nodePeers = ["aedes", "aedes-level", "aedes-flagstone", "embedded", "relay"];

/** Names that `--brokers` takes. */
const brokerNames = ["flagstone", ...Object.keys(peerPrograms), ...nodePeers];

/** Debian names these as it does their programs. */
function packageOf(name) {
  return basename(peerPrograms[name]);
}

/** Installs the peers of Debian among `names` that are missing, where we may. */
export function installPeers(names) {
  if (!has("apt-get") || process.getuid?.() !== 0) return;
  for (const [name, program] of Object.entries(peerPrograms)) {
    if (!names.includes(name) || has(program)) continue;
    const args = ["install", "-y", "--no-install-recommends", packageOf(name)];
    spawnSync("apt-get", args, { stdio: ["ignore", "ignore", "inherit"] });
  }
}

/** What `--brokers` names, without the peers that are not installed. */
export function brokersOf(list) {
  const texts = list.split(",");
  const names = texts.map((text) => text.split("=")[0]);
  const twice = names.find((name, at) => names.indexOf(name) < at);
  if (twice !== undefined) refuse(`--brokers names "${twice}" twice; another build is NAME=PATH`);
  const brokers = texts.map(brokerOf).filter((broker) => broker !== undefined);
  if (brokers.length === 0) refuse(`none of --brokers is installed: ${names.join(", ")}`);
  return brokers;
}

/** One of them; undefined for a peer that is not installed. */
export function brokerOf(text) {
  const [name, path] = text.split(/=(.*)/);
  if (path !== undefined) {
    // It is that of its data folder too.
    if (!/^[\w-]+$/.test(name)) refuse(`"${name}" is no name for a build: take letters and digits`);
    if (existsSync(path) && statSync(path).isFile()) return { name, launcher: path };
    refuse(`broker "${name}": "${path}" is no file; give dist/cli/main.js of a build`);
  }
  if (name === "flagstone") return { name, launcher };
  if (nodePeers.includes(name)) return { name };
  if (!brokerNames.includes(name)) refuse(`no broker "${name}": ${brokerNames.join(", ")}`);
  if (has(peerPrograms[name])) return { name };
  process.stderr.write(`${name} is left out: install Debian's package ${packageOf(name)}\n`);
  return undefined;
}

/**
 * Starts it with an empty data folder below `dir`. Of Flagstone only: `extra` settings, `nodeArgs` of its
 * Node.js, whose output goes to `onOutput`.
 */
export async function startBroker(
  broker,
  { dir, core, profileDir, extra = [], nodeArgs = [], onOutput },
) {
  const data = absolute(dir, broker.name);
  mkdirSync(data, { recursive: true });
  const port = await freePort();
  const metricsPort = broker.launcher === undefined ? undefined : await freePort();
  const command =
    broker.launcher === undefined
      ? await peerCommand(broker.name, data, port, nodeArgs)
      : flagstoneCommand(broker.launcher, { data, port, metricsPort, profileDir, extra, nodeArgs });
  const [program, ...args] = pinned(core, command);
  const env = { ...process.env, UV_THREADPOOL_SIZE: process.env.UV_THREADPOOL_SIZE ?? "8" };
  const child = spawn(program, args, {
    stdio: [
      "ignore",
      onOutput === undefined ? "ignore" : "pipe",
      broker.name === "nats" ? "ignore" : "inherit",
    ],
    env,
  });
  child.stdout?.setEncoding("utf8").on("data", onOutput);
  // Before its folder goes, and also where it is frozen.
  const kill = () => child.kill("SIGKILL");
  process.prependListener("exit", kill);
  const ended = new Promise((resolve) => {
    child.once("close", resolve);
  }).then(() => process.off("exit", kill));
  try {
    await accepts(port, child);
  } catch (error) {
    kill();
    throw error;
  }
  return {
    name: broker.name,
    port,
    data,
    /** Where Flagstone answers `/metrics`; undefined for the others. */
    metricsPort,
    // taskset becomes the program it starts: the id stays.
    pid: child.pid,
    /** Its signal or exit code; null while it runs. */
    endedBy: () => child.signalCode ?? child.exitCode,
    freeze: () => child.kill("SIGSTOP"),
    thaw: () => child.kill("SIGCONT"),
    stop: async () => {
      child.kill("SIGTERM");
      child.kill("SIGCONT");
      const timer = setTimeout(kill, 20_000);
      await ended;
      clearTimeout(timer);
    },
  };
}

function flagstoneCommand(main, { data, port, metricsPort, profileDir, extra, nodeArgs }) {
  const profiling = profileDir === undefined ? [] : ["--cpu-prof", `--cpu-prof-dir=${profileDir}`];
  const listen = ["--data", data, "--port", String(port), "--admin-port", String(metricsPort)];
  const settings = ["logger.level=warn", ...extra].flatMap((setting) => ["--set", setting]);
  return [process.execPath, ...nodeArgs, ...profiling, main, "start", ...listen, ...settings];
}

async function peerCommand(name, data, port, nodeArgs) {
  if (name === "mosquitto") return mosquittoCommand(data, port);
  if (name === "nats") return natsCommand(data, port);
  if (name === "embedded") return [process.execPath, ...nodeArgs, embeddedProgram, `${port}`, data];
  if (name === "relay") return [process.execPath, relayProgram, String(port), join(data, "log")];
  const [, kind] = name.split("-");
  const place = kind === undefined ? [] : [kind, join(data, kind)];
  return [process.execPath, aedesProgram, String(port), ...place];
}

async function natsCommand(data, port) {
  const config = join(data, "nats.conf");
  const lines = [
    "server_name: bench",
    `listen: 127.0.0.1:${await freePort()}`,
    `jetstream { store_dir: "${join(data, "jetstream")}" }`,
    `mqtt { listen: "127.0.0.1:${port}", max_ack_pending: 20000 }`,
  ];
  writeFileSync(config, `${lines.join("\n")}\n`);
  return [peerPrograms.nats, "-c", config];
}

function mosquittoCommand(data, port) {
  const config = join(data, "mosquitto.conf");
  const lines = [
    `listener ${port} 127.0.0.1`,
    "allow_anonymous true",
    // Started as root it would give its rights up, and with them its data folder.
    ...(process.getuid?.() === 0 ? ["user root"] : []),
    "persistence true",
    `persistence_location ${data}/`,
    "max_queued_messages 0",
    "max_inflight_messages 0",
    "set_tcp_nodelay true",
    "log_type error",
  ];
  writeFileSync(config, `${lines.join("\n")}\n`);
  return [peerPrograms.mosquitto, "-c", config];
}

/** Below those that the system gives out: any connection might take one of them before the broker. */
const [portMin, portCount] = [10_000, 5000];
let portsTried = Math.floor(Math.random() * portCount);

export function freePort() {
  const port = portMin + (portsTried++ % portCount);
  return new Promise((resolve, reject) => {
    const probe = createServer().listen(port, "127.0.0.1", () => probe.close(() => resolve(port)));
    probe.on("error", (error) =>
      error.code === "EADDRINUSE" ? resolve(freePort()) : reject(error),
    );
  });
}

async function accepts(port, child) {
  // A million sessions take up to a minute.
  const until = performance.now() + 120_000;
  while (!(await canConnect(port))) {
    if (child.exitCode !== null) throw new Error(`broker ended with ${child.exitCode}`);
    if (performance.now() > until) throw new Error(`broker does not listen on ${port}`);
    await new Promise((resolve) => {
      setTimeout(resolve, 50);
    });
  }
}

function canConnect(port) {
  return new Promise((resolve) => {
    const socket = connect(port, "127.0.0.1");
    socket.once("connect", () => {
      socket.destroy();
      resolve(true);
    });
    socket.once("error", () => resolve(false));
  });
}
