// A node on this machine: real clock, disk, LevelDB and network, assembled as this version is. Each
// component can be brought along instead, so that tests run the same node on a simulated machine.

import {
  guardLogger,
  nodeDisk,
  nodeNetwork,
  silentLogger,
  systemClock,
  systemRandom,
} from "../base/index.ts";
import { createClassicDriver } from "../kv/index.ts";
import type { CatalogueRows } from "../store/index.ts";
import type { Assemble, Components } from "./assemble.ts";
import { assembleNode } from "./assembly.ts";
import { createSettings } from "./config/config.ts";
import type { Settings } from "./config/keys.ts";
import { openPrivateDir } from "./data-dir.ts";
import {
  checkArgument,
  checkOptions,
  countRule,
  isRecord,
  type Rule,
  type Rules,
  rules,
} from "./embed/arguments.ts";
import { composeNode, type RunningNode } from "./node.ts";
import { lockHolder, readMemory, readOwnMemoryBytes } from "./proc.ts";

/** All that a node with default settings needs to be told. */
export type NodePlace = {
  readonly dataDir: string;
  /** Of MQTT on the loopback address; 0 for any free one. Default 1883. */
  readonly port?: number;
};

const placeRules: Rules<NodePlace> = { dataDir: rules.text, port: countRule(0, 65_535) };

/** Known by a value that the shape of the file does not have. */
const settingsRule: Rule = {
  expected:
    '{ dataDir }, or what createSettings gives, as in createSettings({ data: { dir: "./data" } })',
  holds: (value) =>
    typeof (value as Partial<Settings> | undefined)?.data?.ballastBytes === "number",
};

const { record, call, list, logger } = rules;

const componentRules: Rules<Components> = {
  clock: record,
  random: record,
  disk: record,
  kv: record,
  network: record,
  resolver: record,
  logger,
  configuration: record,
  exchanges: list,
  hooks: list,
  phase: call,
  lockHolder: call,
  memoryBytes: call,
  heapBytes: call,
  collectGarbage: call,
};

/**
 * Starts a node that listens when the promise resolves. Several may run in one process, each on its
 * own data directory: `await startNode({ dataDir: "./data" })`; any other settings by `createSettings`.
 *
 * @throws NODE_* with a sentence for the operator, or what a room refused to start with.
 */
export async function startNode(
  given: Settings | NodePlace,
  components: Partial<Components> = {},
): Promise<RunningNode> {
  const settings = settingsOf(given);
  checkOptions<Components>("startNode", components, componentRules);
  const all = completed(components);
  if (settings.cluster.name === "") return composeNode(settings, all, assembleNode);
  // A node by itself loads nothing of clusters.
  const assemble: Assemble = settings.cluster.storeOnly
    ? async (context) => (await import("./cluster/store-node.ts")).assembleStoreNode(context)
    : async (context) => (await import("./cluster/serving-node.ts")).assembleServingNode(context);
  return composeNode(settings, all, assemble);
}

/** A node by itself that nobody sees but through its listeners and `inside`; see `openPrivateDir`. */
export function startPrivateNode(
  settings: Settings,
  components: Partial<Components>,
  catalogue: CatalogueRows,
): Promise<RunningNode> {
  const all = completed(components);
  return composeNode(settings, all, assembleNode, (path) =>
    openPrivateDir(path, all.disk, catalogue),
  );
}

function completed(components: Partial<Components>): Components {
  const logger = guardLogger(components.logger ?? silentLogger);
  return { ...localComponents(), ...components, logger };
}

function settingsOf(given: unknown): Settings {
  if (!isRecord(given) || given.dataDir === undefined) {
    checkArgument("the settings of startNode", given, settingsRule);
    return given as Settings;
  }
  checkOptions<NodePlace>("startNode", given, placeRules);
  const { dataDir, port } = given;
  const data = { dir: dataDir };
  return createSettings(port === undefined ? { data } : { data, listeners: { tcp: { port } } });
}

export function localComponents(): Components {
  return {
    clock: systemClock,
    random: systemRandom,
    disk: nodeDisk,
    kv: createClassicDriver({ disk: nodeDisk }),
    network: nodeNetwork,
    logger: silentLogger,
    lockHolder,
    memoryBytes: readOwnMemoryBytes,
    heapBytes: () => {
      const { heapTotal, external } = readMemory();
      return heapTotal + external;
    },
  };
}
