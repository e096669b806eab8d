// The shared groups of a node of a cluster (decision 096): a desk for each that has members here or
// is stored, and a dealer for each stored one whose state shard this node leads. Who leads only says
// who tries: the claim of the group decides.
//
// Keeps
// - The records of what a session has bound are given to no new owner and are not removed while a
//   group may still ask for them.
// - Whatever a look goes by stirs the group when it changes: rows, leaders, peers, dealer and desk.
//
// A node by itself has none of this.

import { isCodedError, sleep } from "../../base/index.ts";
import type { GroupPage, GroupQuery, GroupSummary, PageRequest } from "../api.ts";
import type { SessionContext } from "../context.ts";
import {
  decodeReport,
  decodeRound,
  encodeReport,
  encodeRound,
  knockKind,
  type Report,
  type Round,
  roundKind,
} from "../core/deal-words.ts";
import type { InFlightRecord, Owner } from "../core/records.ts";
import { sessionErrors } from "../errors.ts";
import { GroupLimit, type NodeGroups, pageOfGroups } from "../groups/groups.ts";
import { boundName, boundRefs } from "../groups/stored-group.ts";
import { groupKeys } from "../keys.ts";
import type { SessionNodes } from "../nodes.ts";
import { Agenda, lookMs } from "./agenda.ts";
import { areForgotten } from "./bindings.ts";
import { Dealer } from "./dealer.ts";
import { Desk } from "./desk.ts";
import { claimGroup, endGroup, keepGroup, readStart } from "./group-life.ts";
import { GroupRows } from "./group-rows.ts";

/** A desk answers at once: the channel gives up a silent peer sooner. */
const roundMs = 5_000;
/** For a quorum and a dealer: longer than a fail-over. */
const storeWaitMs = 15_000;
/** For a round that only a fault holds up: a node that is cut off must go on without it. */
const roundWaitMs = 2_000;
/**
 * Dealers that a pass looks at in turn, stirred or not: nothing tells that a backlog has expired.
 */
const sweptMax = 64;

export class ClusterGroups implements NodeGroups {
  readonly #context: SessionContext;
  readonly #nodes: SessionNodes;
  readonly #agenda: Agenda;
  readonly #rows: GroupRows;
  readonly #limit: GroupLimit;
  readonly #desks = new Map<string, Desk>();
  readonly #dealers = new Map<string, Dealer>();
  /** Dealers that have stopped, and wait for room in the agenda to hand over. */
  readonly #resigned = new Map<string, Dealer>();
  /** Of dealers whose claim may have been written over. */
  readonly #unproven = new Set<string>();
  #sweep = this.#dealers.keys();
  /** State shards, as of the last pass. */
  #led = new Set<number>();
  #isClosed = false;

  constructor(context: SessionContext, nodes: SessionNodes) {
    this.#context = context;
    this.#nodes = nodes;
    this.#limit = new GroupLimit(context);
    this.#agenda = new Agenda({
      clock: context.clock,
      prepare: () => this.#prepare(),
      lookAt: (name) => this.#lookAt(name),
    });
    this.#rows = new GroupRows((name, row) => {
      if (row === "claim" && this.#dealers.has(name)) this.#unproven.add(name);
      this.#agenda.stir(name);
    });
    nodes.handle(roundKind, (from, bytes) => {
      const round = decodeRound(bytes);
      return encodeReport(this.group(round.group).round(from, round));
    });
    nodes.handle(knockKind, (from, bytes) => {
      this.#dealers.get(Buffer.from(bytes).toString())?.knocked(from);
      return new Uint8Array(0);
    });
    nodes.onPeersChanged((node, isReached) => {
      for (const dealer of this.#dealers.values()) dealer.lost(node);
      for (const desk of this.#desks.values()) {
        if (isReached) desk.rejoined(node);
        else desk.lost(node);
      }
    });
  }

  // -------------------------------------------------------------- sessions

  group(name: string): Desk {
    const known = this.#desks.get(name);
    if (known !== undefined) return known;
    const knock = (node: number): void => this.#knock(node, name);
    const stir = (): void => this.#agenda.stir(name);
    const desk = new Desk({ context: this.#context, rows: this.#rows, name, knock, stir });
    this.#desks.set(name, desk);
    stir();
    return desk;
  }

  /** By what is applied here and on its way from here: other nodes may take the same places. */
  admits(name: string): boolean {
    return this.#rows.isKept(name) || this.#limit.admits(name, this.#rows.keptCount);
  }

  expectRow(name: string): void {
    this.#rows.keep(name, 1);
  }

  rowSettled(name: string): void {
    this.#rows.keep(name, -1);
  }

  loadInterest(): void {
    // Members count by their rows.
  }

  addInterest(): void {
    // Likewise.
  }

  removeInterest(): void {
    // Likewise.
  }

  async created(name: string): Promise<void> {
    await this.#insist(async () => (await keepGroup(this.#context.store, name)) > 0);
    this.#desks.get(name)?.admitAll();
    await this.seated(name);
  }

  async seated(name: string): Promise<void> {
    const isHeard = this.#desks.get(name)?.seating() ?? (() => true);
    await this.#until(() => !this.#rows.isClaimed(name) || isHeard(), roundWaitMs);
  }

  async resolve(
    _clientId: string,
    inFlight: ReadonlyArray<{ readonly record: InFlightRecord }>,
  ): Promise<void> {
    await this.#forgotten(
      new Set(inFlight.flatMap(({ record }) => boundName(record.source) ?? [])),
    );
  }

  async release(clientId: string): Promise<void> {
    const shard = this.#context.store.state(clientId);
    await this.#forgotten(await boundRefs(shard, clientId, this.#onCorrupt));
  }

  async #forgotten(bound: ReadonlySet<string>): Promise<void> {
    await this.#insist(() => areForgotten(this.#context.store, bound, this.#onCorrupt));
  }

  /** @throws SESSION_GROUP_UNSETTLED. */
  async #insist(attempt: () => Promise<boolean>): Promise<void> {
    const isDone = (): Promise<boolean> =>
      attempt().catch((error: unknown) => {
        if (!mayPass(error)) throw error;
        return false;
      });
    if (await this.#until(isDone, storeWaitMs)) return;
    throw sessionErrors.groupUnsettled({ waitedMs: storeWaitMs });
  }

  /** False: not in that time. */
  async #until(isDone: () => boolean | Promise<boolean>, waitMs: number): Promise<boolean> {
    const { clock } = this.#context;
    const endMs = clock.elapsedMs() + waitMs;
    for (let delayMs = 2; !(await isDone()); delayMs = Math.min(2 * delayMs, lookMs)) {
      if (this.#isClosed || clock.elapsedMs() >= endMs) return false;
      await sleep(clock, delayMs);
    }
    return true;
  }

  list(query: GroupQuery, page: PageRequest): GroupPage {
    const names = this.#rows.names();
    for (const [name, desk] of this.#desks) if (!desk.isUnused) names.add(name);
    return pageOfGroups(names, (name) => this.#summary(name), query, page);
  }

  countUnstored(): number {
    let count = 0;
    for (const { live } of this.#desks.values()) count += live.unstoredCount;
    return count;
  }

  #summary(name: string): GroupSummary {
    const desk = this.group(name);
    return {
      ...desk.live.summary,
      ...(this.#dealers.get(name) ?? desk).figures,
      durable: this.#rows.isClaimed(name),
      durableMembers: this.#rows.memberCount(name),
    };
  }

  // -------------------------------------------------------------- start and end

  async load(): Promise<void> {
    await Promise.all(this.#context.store.stateShards.map((shard) => this.#rows.follow(shard)));
  }

  start(): void {
    this.#agenda.start();
  }

  async close(): Promise<void> {
    // What members have given back is known to nobody else.
    await this.#until(() => ![...this.#desks.values()].some((desk) => desk.hasNews), roundWaitMs);
    this.#isClosed = true;
    this.#agenda.close();
    for (const [name, dealer] of this.#dealers) if (!dealer.isClosed) this.#resign(name, dealer);
    const handOver = (name: string) =>
      this.#handOver(name).catch((error: unknown) => this.#failed(name, error));
    await Promise.all([...this.#resigned.keys()].map(handOver));
  }

  // -------------------------------------------------------------- dealers

  #prepare(): void {
    const shards = this.#context.store.stateShards.map(({ number }) => number);
    const led = new Set(shards.filter((shard) => this.#nodes.leads(shard)));
    if (led.symmetricDifference(this.#led).size > 0) {
      this.#led = led;
      for (const name of this.#rows.names()) this.#agenda.stir(name);
      for (const name of this.#dealers.keys()) this.#agenda.stir(name);
    }
    for (let left = Math.min(sweptMax, this.#dealers.size); left > 0; left--) {
      const { value: name } = this.#sweep.next();
      if (name === undefined) this.#sweep = this.#dealers.keys();
      else this.#agenda.stir(name);
    }
  }

  /** True: neither its dealer nor its desk waits for a time. */
  #lookAt(name: string): boolean {
    this.#context.counters.groupLooks++;
    const isDealerAtRest = this.#lookAtDealer(name);
    if (this.#resigned.has(name)) this.#change(name, () => this.#handOver(name));
    const isStored = this.#rows.isClaimed(name) || this.#rows.memberCount(name) > 0;
    if (isStored && !this.#dealers.has(name) && this.#leads(name)) {
      this.#change(name, () => this.#claim(name));
    }
    return this.#lookAtDesk(name) && isDealerAtRest;
  }

  #lookAtDealer(name: string): boolean {
    const dealer = this.#dealers.get(name);
    if (dealer === undefined) return true;
    const isAtRest = dealer.look();
    if (dealer.isClosed) {
      this.#dealers.delete(name);
      this.#unproven.delete(name);
      return true;
    }
    if (!this.#leads(name)) this.#resign(name, dealer);
    else if (!this.#isWanted(name, dealer)) this.#change(name, () => this.#end(name, dealer));
    else if (this.#unproven.has(name)) this.#change(name, () => this.#prove(name, dealer));
    return isAtRest;
  }

  #lookAtDesk(name: string): boolean {
    const desk = this.#desks.get(name);
    if (desk === undefined) return true;
    const { epoch } = desk;
    const isAtRest = desk.look();
    if (desk.isUnused) this.#desks.delete(name);
    if (epoch === undefined || this.#rows.isClaimed(name)) return isAtRest;
    // Its claim is gone, or has not come yet.
    this.#change(name, async () => {
      const start = await readStart(this.#context.store, name);
      if (start === "none" && desk.epoch === epoch) desk.ended();
    });
    return isAtRest;
  }

  #leads(name: string): boolean {
    return this.#led.has(this.#context.store.state(name).number);
  }

  #isWanted(name: string, dealer: Dealer): boolean {
    return this.#rows.memberCount(name) > 0 || !dealer.isDeserted;
  }

  #change(name: string, work: () => Promise<void>): void {
    this.#agenda.change(name, async () => {
      try {
        await work();
        return true;
      } catch (error) {
        this.#failed(name, error);
        const { clock, settings } = this.#context;
        if (!mayPass(error) && !this.#isClosed) await sleep(clock, settings.retryDelayMsMax);
        return false;
      }
    });
  }

  /** At once: changes may wait long for a barrier, and another dealer end the group meanwhile. */
  #resign(name: string, dealer: Dealer): void {
    dealer.close();
    this.#resigned.set(name, dealer);
  }

  async #handOver(name: string): Promise<void> {
    const dealer = this.#resigned.get(name);
    this.#resigned.delete(name);
    await dealer?.handOver();
  }

  async #end(name: string, dealer: Dealer): Promise<void> {
    const { store, counters } = this.#context;
    const { returned } = dealer.figures;
    // It deals until the end is decided: a member may come while a barrier is waited for.
    await endGroup(store, name, () => {
      if (this.#isWanted(name, dealer)) return true;
      dealer.close();
      return false;
    });
    if (!this.#rows.isClaimed(name)) counters.groupMessagesDropped += returned;
  }

  /** A dealer at rest neither writes nor asks, so nothing else would show it that it is fenced. */
  async #prove(name: string, dealer: Dealer): Promise<void> {
    this.#unproven.delete(name);
    try {
      const claim = await this.#context.store.state(name).get(groupKeys(name).claim);
      if (claim?.timeUs !== dealer.epoch) dealer.close();
    } catch (error) {
      this.#unproven.add(name);
      throw error;
    }
  }

  #failed(group: string, error: unknown): void {
    // Another node was faster.
    if (isCodedError(error, "STORE_GUARD_FAILED")) return;
    this.#context.logger.warn("session.group_change_failed", { group, error });
  }

  async #claim(name: string): Promise<void> {
    const context = this.#context;
    const onCorrupt = this.#onCorrupt;
    const stored = await claimGroup(context.store, name, onCorrupt);
    if (stored === undefined || this.#isClosed) return;
    context.counters.groupsClaimed++;
    const stir = (): void => this.#agenda.stir(name);
    const parts = { context, onCorrupt, stir, present: this.#present, ask: this.#ask };
    this.#dealers.set(name, new Dealer(parts, stored));
    // A later claim may have been applied since its own was read.
    this.#unproven.add(name);
  }

  readonly #present = (): Owner[] => {
    const nodes = this.#nodes;
    const others = nodes.peers().map((node) => ({ node, start: nodes.startOf(node) ?? "" }));
    return [{ node: nodes.node, start: nodes.start }, ...others];
  };

  readonly #ask = async (node: number, round: Round): Promise<Report | undefined> => {
    if (node === this.#nodes.node) return this.group(round.group).round(node, round);
    return decodeReport(await this.#nodes.ask(node, roundKind, encodeRound(round), roundMs));
  };

  #knock(node: number, name: string): void {
    if (node === this.#nodes.node) this.#dealers.get(name)?.knocked(node);
    else if (this.#nodes.startOf(node) !== undefined) {
      // Counted by the channel; the desk knocks again at its next look.
      this.#nodes.ask(node, knockKind, Buffer.from(name), roundMs).catch(() => undefined);
    }
  }

  readonly #onCorrupt = (key: string, error: unknown): void => {
    this.#context.counters.recordsCorrupt++;
    this.#context.logger.error("session.record_corrupt", { key, error });
  };
}

function mayPass(error: unknown): boolean {
  if (!isCodedError(error)) return false;
  return (
    error.kind === "retry" || ["STORE_GUARD_FAILED", "STORE_FATE_UNKNOWN"].includes(error.code)
  );
}
