// The shared groups of this node, by their whole filters. A group is here while somebody is connected
// to it, a durable session subscribes to it, or its rows are being removed. Those that are durable
// are bounded by `sharedGroupsMax` where they are made: a start loads all that are stored.

import { toError } from "../../base/index.ts";
import type { MapShard, Positions } from "../../store/index.ts";
import type { GroupPage, GroupQuery, GroupSummary, GroupsOfNode, PageRequest } from "../api.ts";
import type { SessionContext } from "../context.ts";
import type { InFlightRecord } from "../core/records.ts";
import { checkedCount } from "../inspect/page.ts";
import { keyLevel } from "../keys.ts";
import type { Assignment } from "./assignments.ts";
import { readRepairsAtStart } from "./damage.ts";
import { type GroupEvents, SharedGroup } from "./group.ts";
import { type GroupHost, GroupStore } from "./group-store.ts";
import { type Groups, sharedTopicFilter } from "./member.ts";
import {
  boundName,
  boundRefs,
  type GroupSource,
  listGroups,
  readStoredGroup,
  readUntold,
} from "./stored-group.ts";

/** As the registry has them: of a node by itself, or of one of a cluster. */
export interface NodeGroups extends Groups, GroupsOfNode {
  loadInterest(member: string, filter: string, start: Positions): void;
  load(): Promise<void>;
  start(): void;
  close(): Promise<void>;
}

/** A client can be refused a thousand times with each packet. */
const fullToldEveryMs = 60_000;

/** Groups that a start or a drop works on at a time: those that are written share their syncs. */
const roundGroupsMax = 256;

/** How many groups may be kept for durable sessions (decision 194). */
export class GroupLimit {
  readonly #context: SessionContext;
  #toldMs = Number.NEGATIVE_INFINITY;

  constructor(context: SessionContext) {
    this.#context = context;
  }

  /** Whether `group` may be made beside `count` others. A refusal is counted, and told at times. */
  admits(group: string, count: number): boolean {
    const { settings, counters, clock, logger } = this.#context;
    if (count < settings.sharedGroupsMax) return true;
    counters.groupsFull++;
    if (clock.elapsedMs() - this.#toldMs < fullToldEveryMs) return false;
    this.#toldMs = clock.elapsedMs();
    logger.warn("session.groups_full", {
      group,
      count,
      max: settings.sharedGroupsMax,
      help: "end sessions whose shared groups nobody needs, or raise sessions.sharedGroupsMax",
    });
    return false;
  }
}

export class SharedGroups implements NodeGroups {
  readonly #context: SessionContext;
  readonly #groups = new Map<string, SharedGroup>();
  /** Of stored subscriptions, until `load`: where a group begins that is not stored itself. */
  readonly #loading = new Map<string, Positions>();
  /** The few that a session has to answer when it is resumed or ends; some may be sure by now. */
  readonly #unsure = new Set<SharedGroup>();
  readonly #limit: GroupLimit;
  #durableCount = 0;
  readonly #events: GroupEvents = {
    counted: (change) => {
      this.#durableCount += change;
    },
    emptied: (group) => {
      if (this.#groups.get(group.clientId) === group) this.#groups.delete(group.clientId);
      this.#unsure.delete(group);
    },
    doubted: (group) => {
      if (this.#groups.get(group.clientId) === group) this.#unsure.add(group);
    },
  };

  constructor(context: SessionContext) {
    this.#context = context;
    this.#limit = new GroupLimit(context);
  }

  get count(): number {
    return this.#groups.size;
  }

  group(filter: string): SharedGroup {
    const known = this.#groups.get(filter);
    if (known !== undefined) return known;
    const names = { name: filter, filter: sharedTopicFilter(filter) ?? filter };
    const group = new SharedGroup(this.#context, names, this.#events);
    this.#groups.set(filter, group);
    return group;
  }

  admits(filter: string): boolean {
    if (this.#groups.get(filter)?.isDurable === true) return true;
    return this.#limit.admits(filter, this.#durableCount);
  }

  addInterest(clientId: string, filter: string, start: Positions): void {
    this.group(filter).durableJoined(keyLevel(clientId), start);
  }

  removeInterest(clientId: string, filter: string): void {
    this.#groups.get(filter)?.durableLeft(keyLevel(clientId));
  }

  removal(filter: string): Promise<void> | undefined {
    return this.#groups.get(filter)?.removal;
  }

  created(filter: string): Promise<void> {
    return this.#groups.get(filter)?.created ?? Promise.resolve();
  }

  async giveUp(shards: readonly number[]): Promise<void> {
    const failures = await inRounds([...this.#groups.keys()], async (name) =>
      this.#groups.get(name)?.giveUp(shards).catch(toError),
    );
    const failure = failures.find((one) => one !== undefined);
    if (failure !== undefined) throw failure;
  }

  list(query: GroupQuery, page: PageRequest): GroupPage {
    return pageOfGroups(this.#groups.keys(), (name) => this.group(name).summary, query, page);
  }

  countUnstored(): number {
    let count = 0;
    for (const group of this.#groups.values()) count += group.unstoredCount;
    return count;
  }

  // -------------------------------------------------------------- start and end

  /** A stored subscription; `member` is its client's level in keys. */
  loadInterest(member: string, filter: string, start: Positions): void {
    this.group(filter).durableLoaded(member);
    const earliest = new Map(this.#loading.get(filter) ?? start);
    for (const [shard, timeUs] of earliest)
      earliest.set(shard, Math.min(timeUs, start.get(shard) ?? 0));
    this.#loading.set(filter, earliest);
  }

  /** Behind all subscriptions, before the store serves and anybody connects. */
  async load(): Promise<void> {
    const { store } = this.#context;
    const subscribed = Map.groupBy(this.#loading.keys(), (name) => store.state(name).number);
    // One after the other: the rows of only one are in memory.
    for (const shard of store.stateShards) {
      await this.#loadShard(shard, subscribed.get(shard.number) ?? []);
    }
    for (const [filter, start] of this.#loading) this.group(filter).load({ start });
    this.#loading.clear();
    await this.#askMembers();
  }

  start(): void {
    for (const group of this.#groups.values()) group.start();
  }

  async resolve(
    clientId: string,
    inFlight: ReadonlyArray<{ readonly record: InFlightRecord }>,
  ): Promise<void> {
    for (const group of this.#unsure) if (group.isSure) this.#unsure.delete(group);
    const asking = [...this.#unsure].filter((group) => group.isUnsureOf(clientId));
    if (asking.length === 0) return;
    const bound = new Set(inFlight.map(({ record }) => boundName(record.source)));
    await Promise.all(asking.map((group) => group.resolve(clientId, isIn(bound, group))));
  }

  /** REQUIRES: no session is attached. */
  async close(): Promise<void> {
    const { logger } = this.#context;
    await Promise.all(
      [...this.#groups.values()].map((group) =>
        group.close().catch((error: unknown) => {
          // To the next start it ended without notice.
          logger.warn("session.group_close_failed", { group: group.clientId, error });
        }),
      ),
    );
  }

  /** `subscribed`: those of its groups that stored subscriptions name. */
  async #loadShard(shard: MapShard, subscribed: readonly string[]): Promise<void> {
    const found = await listGroups(shard);
    const hasWritten = await inRounds(subscribed, (name) => this.#repair(found, name));
    const listed = hasWritten.includes(true) ? await listGroups(shard) : found;
    await inRounds(listed.names(this.#onCorrupt), (name) => this.#loadStored(listed, name));
  }

  /** True: its rows may have changed. */
  async #repair(source: GroupSource, name: string): Promise<boolean> {
    const { store, clock, logger } = this.#context;
    try {
      const now = new Map(store.logShards.map((number) => [number, clock.wallUs()]));
      const writes = await readRepairsAtStart(source, name, now, this.#onCorrupt);
      if (writes.length === 0) return false;
      const { writer } = this.#context.checkpointer(store.state(name));
      await writer.write(() => ({ writes, guards: [] }));
    } catch (error) {
      // It is loaded as far as it can be read.
      logger.warn("session.group_not_repaired", { group: name, reason: toError(error).message });
    }
    return true;
  }

  async #loadStored(source: GroupSource, name: string): Promise<void> {
    const { logger } = this.#context;
    try {
      const stored = await readStoredGroup(source, name, this.#onCorrupt);
      if (stored === undefined) return;
      const untoldCount = await readUntold(source, stored, this.#onCorrupt);
      if (this.#loading.delete(name)) {
        this.group(name).load({ ...stored, untoldCount });
        return;
      }
      // Its last durable member has left, and the process ended before it was gone.
      const names = { context: this.#context, name, filter: sharedTopicFilter(name) ?? name };
      await new GroupStore({ ...names, host: nobody }, stored).remove();
    } catch (error) {
      // It begins anew, where its members' subscriptions begin.
      logger.error("session.group_unreadable", { group: name, reason: toError(error).message });
    }
  }

  /** Each client's records are read once, and what groups forget of them shares its syncs. */
  async #askMembers(): Promise<void> {
    const asking = new Map<string, SharedGroup[]>();
    for (const group of this.#groups.values()) {
      for (const clientId of group.unsureClients) {
        if (asking.get(clientId)?.push(group) === undefined) asking.set(clientId, [group]);
      }
    }
    const forgotten: Array<Promise<void>> = [];
    for (const [clientId, groups] of asking) {
      const shard = this.#context.store.state(clientId);
      const bound = await boundRefs(shard, clientId, this.#onCorrupt);
      for (const group of groups) forgotten.push(group.resolve(clientId, isIn(bound, group)));
    }
    await Promise.all(forgotten);
  }

  readonly #onCorrupt = (key: string, error: unknown): void => {
    this.#context.counters.recordsCorrupt++;
    this.#context.logger.error("session.record_corrupt", { key, error });
  };
}

export function pageOfGroups(
  names: Iterable<string>,
  summaryOf: (name: string) => GroupSummary,
  { prefix = "", backlog }: GroupQuery,
  page: PageRequest,
): GroupPage {
  const countMax = checkedCount(page);
  const asked = [...names].filter((name) => name.startsWith(prefix)).sort();
  const all = asked.map(summaryOf);
  const found = all.filter((one) => backlog === undefined || one.backlog === backlog);
  const { after } = page;
  const rest = after === undefined ? found : found.filter(({ group }) => group > after);
  const groups = rest.slice(0, countMax);
  const next = rest.length > countMax ? groups.at(-1)?.group : undefined;
  return { groups, next, total: found.length };
}

async function inRounds<T>(
  names: readonly string[],
  work: (name: string) => Promise<T>,
): Promise<T[]> {
  const results: T[] = [];
  for (let at = 0; at < names.length; at += roundGroupsMax) {
    results.push(...(await Promise.all(names.slice(at, at + roundGroupsMax).map(work))));
  }
  return results;
}

function isIn(bound: ReadonlySet<string | undefined>, { clientId }: SharedGroup) {
  return ({ ref }: Assignment): boolean =>
    bound.has(boundName({ kind: "log", ref, group: clientId }));
}

/** The host of a group that is only removed. */
const nobody: GroupHost = {
  isBusy: true,
  deal: () => "wait",
  returned: () => undefined,
  unsure: () => undefined,
  finished: () => undefined,
  ready: () => undefined,
};
