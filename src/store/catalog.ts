// The catalogue of databases, kept in the `meta` database: what each is, and the numbers of its
// shards. Numbers are given once per data directory and never again, since the log and stored
// positions name shards by them.
//
// A database that is dropped keeps its record, marked, until its folders are gone: a start in
// between goes on removing. One that a node by itself makes is marked too, until its shards are open.

import { isCodedError } from "../base/index.ts";
import { isSharedFilter, parseTopicFilter } from "../topic/index.ts";
import type { CatalogueRows, CatalogueTransaction } from "./catalog-rows.ts";
import { ltsSettingsDefault } from "./core/lts.ts";
import { storeErrors } from "./errors.ts";
import type {
  DatabaseChange,
  DatabaseSpec,
  LayoutName,
  LayoutOptions,
  Retention,
} from "./operator-api.ts";

export type DatabaseRecord = {
  readonly name: string;
  readonly layout: LayoutName;
  /** Fixed at creation; the order is the hash partition. */
  readonly shards: readonly number[];
  readonly replicationFactor: number;
  readonly retention: Retention;
  readonly layoutOptions: LayoutOptions;
  readonly topics: readonly string[];
  readonly isDropped: boolean;
  /** The group that was asked for; the settings of a node go before it. */
  readonly group?: string;
  /** On a cluster: the nodes that its shards begin with, if not the first members. */
  readonly voters?: readonly number[];
  /** On a cluster that was recovered by force: the epoch that its shards begin in. */
  readonly epoch?: number;
  /** Of one that was altered at a node by itself: what it would have without that. */
  readonly unaltered?: Alterable;
};

type Alterable = Pick<DatabaseRecord, "retention" | "layoutOptions" | "topics">;

/** What the replicas of a database begin with, alike at all nodes. */
export type Origin = Pick<DatabaseRecord, "voters" | "epoch">;

export const databaseNamePattern = /^[a-z][a-z0-9_-]{0,63}$/;
export const databasesMax = 256;
const shardsMax = 256;
/** On a cluster each is a Raft group at every node, with its heartbeats. */
const replicatedShardsMax = 1_024;
/** A node keeps a place for each group that it ever had. */
const replicatedNumberMax = 65_000;
const filtersMax = 1_000;
/** Most streams that a slab may be given: each may hold an open block. */
const streamsLimit = 16_384;
const dayMs = 86_400_000;
export const retentionDefault: Retention = { ageMs: 7 * dayMs, bytes: 0 };
const shardsDefault = 4;

/** What every database has that says nothing else. */
const plain = {
  replicationFactor: 1,
  retention: retentionDefault,
  layoutOptions: {},
  topics: [],
  isDropped: false,
} as const;

/** `meta` itself: its shard has to be open before the catalogue can be read. */
export const metaDatabase: DatabaseRecord = { ...plain, name: "meta", layout: "map", shards: [1] };
/** Made by the node; never dropped. */
export const builtInDatabases: readonly string[] = ["meta", "state", "messages"];

const firstFreeNumber = 2;
const formatVersion = 1;
export const cataloguePrefix = "database/";
const nextNumberKey = "next_shard_number";

/** In order of their first shard. */
export async function readCatalogue(meta: CatalogueRows): Promise<DatabaseRecord[]> {
  const entries = await meta.list(cataloguePrefix, { countMax: databasesMax + 1 });
  return entries
    .map(({ key, value }) => parseRecord(key.slice(cataloguePrefix.length), value))
    .sort((a, b) => (a.shards[0] ?? 0) - (b.shards[0] ?? 0));
}

/**
 * The database of that name, created when it does not exist; else brought in line with what may
 * change. @throws STORE_DATABASE_INVALID, STORE_SHARDS_FIXED, STORE_LAYOUT_FIXED.
 */
export async function ensureDatabase(
  meta: CatalogueRows,
  spec: DatabaseSpec,
): Promise<DatabaseRecord> {
  const existing = (await readCatalogue(meta)).find((each) => each.name === spec.name);
  if (existing === undefined || existing.isDropped) return createDatabase(meta, spec);
  const changed = keepAltered(existing, fitDatabase({ ...existing, ...existing.unaltered }, spec));
  if (isSame(changed, existing)) return existing;
  await putDatabase(meta, changed);
  return changed;
}

/** A value that was altered stays until the settings change that value (decision 026). */
function keepAltered(existing: DatabaseRecord, wanted: DatabaseRecord): DatabaseRecord {
  const { unaltered } = existing;
  if (unaltered === undefined) return wanted;
  const later = <T>(of: (values: Alterable) => T, meaning = (value: T) => value): T => {
    const isAltered = !isSame(of(existing), of(unaltered));
    return of(isAltered && isSame(meaning(of(wanted)), meaning(of(unaltered))) ? existing : wanted);
  };
  // The settings of a node spell their defaults out.
  const { streamsMax, bytesMax: trieBytesMax, thresholds } = ltsSettingsDefault;
  const usual = { patterns: [], streamsMax, trieBytesMax, thresholds };
  return {
    ...wanted,
    retention: {
      ageMs: later(({ retention }) => retention.ageMs),
      bytes: later(({ retention }) => retention.bytes),
    },
    layoutOptions: later(
      ({ layoutOptions }) => layoutOptions,
      (options) => ({ ...usual, ...options }),
    ),
    topics: later(({ topics }) => topics),
    unaltered: alterableOf(wanted),
  };
}

/** A change that the next start does not take back. @throws as `fitDatabase`. */
export function alterRecord(record: DatabaseRecord, change: DatabaseChange): DatabaseRecord {
  const changed = fitDatabase(record, { ...change, name: record.name });
  return { ...changed, unaltered: record.unaltered ?? alterableOf(record) };
}

/** Of one that is made by a call: what it was given counts as altered, so no start takes it back. */
export function asCalled(record: DatabaseRecord, configured?: DatabaseSpec): DatabaseRecord {
  return { ...record, unaltered: alterableOf(configured ? parseSpec(configured).record : plain) };
}

export function isSame<T>(a: T, b: T): boolean {
  return JSON.stringify(a) === JSON.stringify(b);
}

function alterableOf({ retention, layoutOptions, topics }: Alterable): Alterable {
  return { retention, layoutOptions, topics };
}

/** As `spec` wants it. @throws STORE_DATABASE_INVALID, STORE_SHARDS_FIXED, STORE_LAYOUT_FIXED. */
export function fitDatabase(existing: DatabaseRecord, spec: DatabaseSpec): DatabaseRecord {
  const { name, layout, shards } = existing;
  if (spec.layout !== undefined && spec.layout !== layout) {
    throw storeErrors.layoutFixed({ database: name, layout, wanted: spec.layout });
  }
  if (spec.shards !== undefined && spec.shards !== shards.length) {
    throw storeErrors.shardsFixed({ database: name, shards: shards.length, wanted: spec.shards });
  }
  return applyChange(existing, spec);
}

/**
 * With what the settings say of a database of its name, where it says nothing itself.
 * @throws STORE_DATABASE_INVALID for a shape that the next start would refuse.
 */
export function shapeAsConfigured(spec: DatabaseSpec, configured: DatabaseSpec): DatabaseSpec {
  const layout = configured.topics?.length ? "log" : configured.layout;
  for (const [key, fixed] of [
    ["layout", layout],
    ["shards", configured.shards],
  ] as const) {
    if (fixed === undefined || (spec[key] ?? fixed) === fixed) continue;
    const reason = `the configuration gives it ${key} ${fixed}; leave that out, or change it there`;
    throw storeErrors.databaseInvalid({ database: spec.name, reason });
  }
  const said = Object.entries(spec).filter(([, value]) => value !== undefined);
  const retention = { ...configured.retention, ...spec.retention };
  const layoutOptions = spec.layoutOptions && {
    layoutOptions: { ...configured.layoutOptions, ...spec.layoutOptions },
  };
  return { ...configured, ...Object.fromEntries(said), ...layoutOptions, retention };
}

/** @throws STORE_DATABASE_EXISTS, STORE_DATABASE_INVALID, STORE_LIMIT_REACHED. */
export async function createDatabase(
  meta: CatalogueRows,
  spec: DatabaseSpec,
  origin?: Origin,
): Promise<DatabaseRecord> {
  return insertDatabase(meta, parseSpec(spec), origin);
}

/** Takes its name and its numbers; it counts as dropped until it is put anew. @throws the same. */
export async function reserveDatabase(
  meta: CatalogueRows,
  spec: DatabaseSpec,
): Promise<DatabaseRecord> {
  const { record, shardCount } = parseSpec(spec);
  return insertDatabase(meta, { record: { ...record, isDropped: true }, shardCount });
}

async function insertDatabase(
  meta: CatalogueRows,
  wanted: ReturnType<typeof parseSpec>,
  origin?: Origin,
): Promise<DatabaseRecord> {
  const { name } = wanted.record;
  const key = cataloguePrefix + name;
  const databases = await readCatalogue(meta);
  if (databases.length >= databasesMax) {
    throw storeErrors.limitReached({ limit: "the number of databases", max: databasesMax });
  }
  try {
    const { value } = await meta.transact(async (tx) => {
      const first = await readNextShard(tx);
      if (origin !== undefined) checkRoom(await readCatalogue(meta), first, wanted.shardCount);
      const shards = Array.from({ length: wanted.shardCount }, (_, at) => first + at);
      const record: DatabaseRecord = { ...wanted.record, shards, ...origin };
      tx.assertAbsent(key);
      tx.put(key, formatRecord(record));
      tx.put(nextNumberKey, Buffer.from(String(first + shards.length)));
      return record;
    });
    return value;
  } catch (error) {
    if (!isCodedError(error, "STORE_PRECONDITION_FAILED")) throw error;
    throw storeErrors.databaseExists({ database: name }, error);
  }
}

/** Within the transaction: other nodes make databases as well. */
function checkRoom(databases: readonly DatabaseRecord[], first: number, count: number): void {
  const shards = databases.reduce((sum, each) => sum + each.shards.length, count);
  const limits = [
    ["the number of databases", databases.length + 1, databasesMax],
    ["the number of shards of a cluster", shards, replicatedShardsMax],
    ["the number of shards in the life of a cluster", first + count - 1, replicatedNumberMax],
  ] as const;
  for (const [limit, wanted, max] of limits) {
    if (wanted > max) throw storeErrors.limitReached({ limit, max });
  }
}

/** The lowest number that no shard has had. */
export async function readNextShard(meta: Pick<CatalogueTransaction, "get">): Promise<number> {
  const next = await meta.get(nextNumberKey);
  return next === undefined ? firstFreeNumber : Number(next.value.toString());
}

/**
 * Puts what `change` makes of the record as it is at the commit, or deletes it; resolves with what it
 * was. @throws STORE_DATABASE_NOT_FOUND.
 */
export async function replaceDatabase(
  meta: CatalogueRows,
  name: string,
  change: (record: DatabaseRecord, tx: CatalogueTransaction) => DatabaseRecord | Promise<undefined>,
): Promise<DatabaseRecord> {
  const key = cataloguePrefix + name;
  const { value } = await meta.transact(async (tx) => {
    const before = await readDatabase(tx, name);
    const after = await change(before, tx);
    if (after === undefined) tx.delete(key);
    else tx.put(key, formatRecord(after));
    return before;
  });
  return value;
}

/** @throws STORE_DATABASE_NOT_FOUND where the one with this shard has made way for another. */
export function checkMeant({ name, shards }: DatabaseRecord, shard: number | undefined): void {
  if (shard !== undefined && !shards.includes(shard)) {
    throw storeErrors.databaseMissing({ database: name });
  }
}

/** @throws STORE_DATABASE_NOT_FOUND. */
export async function readDatabase(
  meta: Pick<CatalogueTransaction, "get">,
  name: string,
): Promise<DatabaseRecord> {
  const row = await meta.get(cataloguePrefix + name);
  if (row === undefined) throw storeErrors.databaseMissing({ database: name });
  return parseRecord(name, row.value);
}

export async function putDatabase(meta: CatalogueRows, record: DatabaseRecord): Promise<void> {
  await meta.transact(async (tx) => {
    tx.put(cataloguePrefix + record.name, formatRecord(record));
  });
}

/** Its folders are gone. */
export async function forgetDatabase(meta: CatalogueRows, name: string): Promise<void> {
  await meta.transact(async (tx) => {
    tx.delete(cataloguePrefix + name);
  });
}

/** @throws STORE_DATABASE_INVALID. */
export function applyChange(record: DatabaseRecord, change: DatabaseChange): DatabaseRecord {
  const changed: DatabaseRecord = {
    ...record,
    retention: { ...record.retention, ...change.retention },
    layoutOptions: change.layoutOptions ?? record.layoutOptions,
    topics: change.topics ?? record.topics,
    ...(change.group !== undefined && { group: change.group }),
  };
  check(changed, changed.shards.length);
  return changed;
}

const specKeys: ReadonlyArray<keyof DatabaseSpec> = [
  "name",
  "layout",
  "shards",
  "replicationFactor",
  "retention",
  "layoutOptions",
  "topics",
  "group",
];

/** A misspelt key would leave its default in force. @throws STORE_DATABASE_INVALID. */
export function checkSpecKeys(name: string, spec: DatabaseChange): void {
  for (const [given, known] of [
    [spec, specKeys],
    [spec.retention ?? {}, Object.keys(retentionDefault)],
  ] as const) {
    const key = Object.keys(given).find((each) => !known.some((one) => one === each));
    if (key === undefined) continue;
    const reason = `there is no key ${JSON.stringify(key.slice(0, 80))}, but: ${known.join(", ")}`;
    throw storeErrors.databaseInvalid({ database: String(name).slice(0, 80), reason });
  }
}

function parseSpec(spec: DatabaseSpec): {
  record: Omit<DatabaseRecord, "shards">;
  shardCount: number;
} {
  const shardCount = spec.shards ?? shardsDefault;
  const record = {
    ...plain,
    name: spec.name,
    layout: spec.layout ?? "log",
    replicationFactor: spec.replicationFactor ?? 1,
    retention: { ...retentionDefault, ...spec.retention },
    layoutOptions: spec.layoutOptions ?? {},
    topics: spec.topics ?? [],
    ...(spec.group !== undefined && { group: spec.group }),
  };
  check(record, shardCount);
  return { record, shardCount };
}

function check(record: Omit<DatabaseRecord, "shards">, shardCount: number): void {
  const reason = faultOf(record, shardCount);
  if (reason !== undefined) {
    throw storeErrors.databaseInvalid({ database: String(record.name).slice(0, 80), reason });
  }
}

function faultOf(record: Omit<DatabaseRecord, "shards">, shardCount: number): string | undefined {
  const { name, layout, retention, topics, layoutOptions } = record;
  // Programs without types may give anything.
  const isName = typeof name === "string" && databaseNamePattern.test(name);
  if (!isName) return "its name is not 1 to 64 of a-z, 0-9, _ and -";
  if (layout !== "log" && layout !== "map") return `there is no layout ${JSON.stringify(layout)}`;
  if (!isCount(shardCount, 1, shardsMax)) return `shards are 1 to ${shardsMax}`;
  if (record.replicationFactor !== 1) return "replicationFactor is 1 on a single node";
  if (!isCount(retention.ageMs, 0) || !isCount(retention.bytes, 0)) {
    return "retention is whole numbers from 0 on";
  }
  if (layout === "map" && topics.length > 0) return "topics go to databases of layout log";
  const patterns = layoutOptions.patterns ?? [];
  if (!Array.isArray(topics) || !Array.isArray(patterns)) return "topics and patterns are lists";
  if (topics.length > filtersMax || patterns.length > filtersMax) {
    return `it has more than ${filtersMax} filters`;
  }
  for (const filter of [...topics, ...patterns]) {
    try {
      parseTopicFilter(filter);
    } catch (error) {
      return `${JSON.stringify(String(filter).slice(0, 80))}: ${(error as Error).message}`;
    }
  }
  if (topics.some(isSharedFilter)) return "a route is a filter of topics, without $share";
  return layoutFault(layoutOptions);
}

function layoutFault(options: LayoutOptions): string | undefined {
  const lists = [options.thresholds, ...Object.values(options.rootThresholds ?? {})];
  for (const thresholds of lists) {
    if (thresholds === undefined) continue;
    const isList = Array.isArray(thresholds) && thresholds.length > 0;
    if (!isList || !thresholds.every((each) => isCount(each, 1))) {
      return "thresholds are whole numbers from 1 on";
    }
  }
  const { streamsMax = 3, trieBytesMax = 65_536 } = options;
  if (!isCount(streamsMax, 3, streamsLimit)) return `streamsMax is 3 to ${streamsLimit}`;
  return isCount(trieBytesMax, 65_536) ? undefined : "trieBytesMax is 64 KiB or more";
}

function isCount(value: unknown, min: number, max = Number.MAX_SAFE_INTEGER): boolean {
  return typeof value === "number" && Number.isInteger(value) && value >= min && value <= max;
}

function formatRecord({ name: _, ...record }: DatabaseRecord): Buffer {
  return Buffer.from(JSON.stringify({ version: formatVersion, ...record }));
}

/** @throws STORE_FORMAT_NEWER, STORE_ROW_CORRUPT. */
function parseRecord(name: string, bytes: Buffer): DatabaseRecord {
  let record: { version: number } & Partial<DatabaseRecord>;
  try {
    record = JSON.parse(bytes.toString("utf8"));
  } catch (error) {
    const reason = `${name}: ${(error as Error).message}`;
    throw storeErrors.rowCorrupt({ row: "database", reason }, error);
  }
  if (record.version > formatVersion) {
    throw storeErrors.formatNewer({ what: `database ${name}`, version: record.version });
  }
  const { layout, shards, voters, epoch, unaltered, group } = record;
  if (layout === undefined || shards === undefined) {
    throw storeErrors.rowCorrupt({ row: "database", reason: `${name} is not whole` });
  }
  if (layout !== "log" && layout !== "map") {
    throw storeErrors.layoutUnknown({ what: `database ${name}`, layout: String(layout) });
  }
  const { replicationFactor, retention, layoutOptions, topics, isDropped } = {
    ...plain,
    ...record,
  };
  const rest = { replicationFactor, retention, layoutOptions, topics, isDropped };
  return {
    name,
    layout,
    shards,
    ...rest,
    ...(group && { group }),
    ...(voters && { voters }),
    ...(epoch && { epoch }),
    ...(unaltered && { unaltered }),
  };
}
