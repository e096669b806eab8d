// The shared groups of this node, by their whole filters. A group is here while somebody is connected
// to it, a durable session subscribes to it, or its rows are being removed.

import { toError } from "../../base/index.ts";
import type { Positions } from "../../store/index.ts";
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
import { boundName, boundRefs, listGroups, readStoredGroup } from "./stored-group.ts";

/** As the registry has them: of a node by itself, or of one of a cluster. */
export interface NodeGroups extends Groups, GroupsOfNode {
  loadInterest(member: string, filter: string, start: Positions): void;
  load(): Promise<void>;
  start(): void;
  close(): Promise<void>;
}

export class SharedGroups implements NodeGroups {
  readonly #context: SessionContext;
  readonly #groups = new Map<string, SharedGroup>();
  /** Of stored subscriptions, until `load`: where a group begins that is not stored itself. */
  readonly #loading = new Map<string, Positions>();
  /** The few that a session has to answer when it is resumed or ends; some may be sure by now. */
  readonly #unsure = new Set<SharedGroup>();
  readonly #events: GroupEvents = {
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
    const { stateShards } = this.#context.store;
    for (const name of this.#loading.keys()) await this.#repair(name);
    for (const shard of stateShards) {
      for (const name of await listGroups(shard, this.#onCorrupt)) await this.#loadStored(name);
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

  async #repair(name: string): Promise<void> {
    const { store, clock, logger } = this.#context;
    try {
      const writes = await readRepairsAtStart(store, name, clock.wallUs(), this.#onCorrupt);
      if (writes.length === 0) return;
      const { writer } = this.#context.checkpointer(store.state(name));
      await writer.write(() => ({ writes, guards: [] }));
    } catch (error) {
      // It is loaded as far as it can be read.
      logger.warn("session.group_not_repaired", { group: name, reason: toError(error).message });
    }
  }

  async #loadStored(name: string): Promise<void> {
    const { store, logger } = this.#context;
    const shard = store.state(name);
    try {
      const stored = await readStoredGroup(shard, name, this.#onCorrupt);
      if (stored === undefined) return;
      if (this.#loading.delete(name)) {
        this.group(name).load(stored);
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
