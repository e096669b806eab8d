// What a message costs does not grow with the name of its publisher
// (docs/decisions/195-long-client-ids.md).

import * as fc from "fast-check";
import { describe, expect, test, vi } from "vitest";
import { shardOf } from "../../../src/store/databases.ts";
import { EvidenceTable } from "../../../src/store/evidence.ts";
import type { AppendRun, LocalStore } from "../../../src/store/index.ts";
import { visitLogged } from "../../../src/store/logged-ttvs.ts";
import { firstCheckpoint, type ShardStore } from "../../../src/store/shard-store.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";
import { KvBench } from "../../support/store-parts.ts";

const claim = { incarnation: 3, ownerEpoch: 4 };
const long = "p".repeat(1024);
const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);
const packetIds = upTo(200);

function appendRun(store: LocalStore, publisher: string, qos: 0 | 1 | 2): Promise<void> {
  const run: AppendRun = {
    ...{ publisher, form: "raw", qos, topics: packetIds.map(() => "t") },
    ...{ bytes: Buffer.from(packetIds), starts: [0, ...packetIds] },
    evidence: qos === 2 ? { ...claim, packetIds } : undefined,
  };
  return new Promise((resolve, reject) => {
    store.appendRun(run, (error, { from, count }) => {
      if (error !== undefined) reject(error);
      else if (from + count === packetIds.length) resolve();
    });
  });
}

/** Each takes all ids and releases them. */
const ways = {
  "in runs": async (store: LocalStore, publisher: string) => {
    await appendRun(store, publisher, 2);
    await new Promise((done) => {
      expect(store.evidence.releaseRun(publisher, { ...claim, packetIds }, done)).toBe(true);
    });
  },
  "one by one": async (store: LocalStore, publisher: string) => {
    const request = (packetId: number) =>
      appendRequest("t", "", { publisher, qos: 2, evidence: { ...claim, packetId } });
    await Promise.all(packetIds.map((id) => append(store, request(id))));
    const release = (id: number) =>
      new Promise((done) => store.evidence.release(publisher, claim, id, done));
    await Promise.all(packetIds.map(release));
  },
};

const machine = () => new StoreMachine({ seed: 1, segmentBytes: 1 << 22, store: { shards: 1 } });

describe("in the log", () => {
  test.each(Object.entries(ways))("a long name stands once in an entry: %s", async (_, way) => {
    const cost = async (publisher: string): Promise<number> => {
      const m = machine();
      const { store, log } = await m.boot();
      await m.clock.complete(store.evidence.open(publisher, claim));
      const before = log.counters.bytes;
      await m.clock.complete(way(store, publisher));
      return log.counters.bytes - before;
    };
    expect((await cost(long)) - (await cost("p1"))).toBeLessThan(8 * long.length);
  });

  test("replay gives each message and each id to its own publisher", async () => {
    const m = machine();
    const { store } = await m.boot();
    const [one, other] = [`${long}1`, `${"€".repeat(100)}2`];
    for (const name of [one, other]) await m.clock.complete(store.evidence.open(name, claim));
    const sent: Array<[string, 0 | 1 | 2]> = [
      [one, 0],
      [other, 2],
      ["short", 1],
      [other, 1],
      [one, 2],
    ];
    await m.clock.complete(Promise.all(sent.map((each) => appendRun(store, ...each))));
    await m.clock.complete(
      new Promise((done) => store.evidence.releaseRun(one, { ...claim, packetIds: upTo(9) }, done)),
    );
    const shard = store.shardOf("t", one);
    const hash = await m.clock.complete(store.operator.logicalHash(shard));
    m.crash();
    const next = await m.boot();
    expect(await m.clock.complete(next.store.operator.logicalHash(shard))).toBe(hash);
    for (const name of [one, other]) await m.clock.complete(next.store.evidence.open(name, claim));
    expect(next.store.evidence.list(one, claim)).toEqual(packetIds.slice(9));
    expect(next.store.evidence.list(other, claim)).toEqual(packetIds);
    const logged: string[] = [];
    await m.clock.complete(
      visitLogged(next.log, shard, m.logger, (_, ttv) => logged.push(ttv.publisher)),
    );
    expect(logged).toEqual(sent.flatMap(([name]) => packetIds.map(() => name)));
  });
});

test("the name of a burst is hashed once for its shard", () => {
  const name = "b".repeat(100);
  const reads = vi.spyOn(String.prototype, "charCodeAt");
  for (const _ of packetIds) shardOf([{}, {}], name);
  const count = reads.mock.calls.length;
  reads.mockRestore();
  expect(count).toBe(name.length);
});

describe("in the shard store", () => {
  const item = (packetId: number, publisher = long) => ({ publisher, ...claim, packetId });

  async function bench() {
    const kv = new KvBench(1);
    const store = await kv.openShardStore();
    return { kv, store, rowCount: () => kv.run(countRows(store)) };
  }

  async function countRows(store: ShardStore): Promise<number> {
    let count = 0;
    await store.scan(Buffer.from("e"), () => count++);
    return count;
  }

  test.each([
    { nameBytes: 65, ids: 8, folds: true, rows: 1 },
    { nameBytes: 64, ids: 200, folds: true, rows: 200 },
    { nameBytes: 65, ids: 7, folds: true, rows: 7 },
    { nameBytes: 1024, ids: 200, folds: false, rows: 200 },
  ])("$ids ids of $nameBytes bytes, folding $folds: $rows rows", async (given) => {
    const { kv, store, rowCount } = await bench();
    const table = new EvidenceTable(store, () => given.folds);
    const items = upTo(given.ids).map((id) => item(id, "p".repeat(given.nameBytes)));
    for (const each of items) table.applyTaken(each);
    await kv.save(store, table);
    expect(await rowCount()).toBe(given.rows);
    for (const each of items) table.applyReleased(each);
    await kv.save(store, table);
    expect(await rowCount()).toBe(0);
  });

  test("a checkpoint does not read for a few ids of a long name", async () => {
    const { kv, store } = await bench();
    const table = new EvidenceTable(store, () => true);
    await kv.run(table.open(long, claim));
    const scans = vi.spyOn(store, "scan");
    table.applyTaken(item(1));
    await kv.save(store, table);
    expect(scans).not.toHaveBeenCalled();
  });

  test("ids and claim are kept through all forms, starts and fates of checkpoints", async () => {
    const id = fc.oneof(fc.integer({ min: 1, max: 12 }), fc.constantFrom(256, 65_535));
    const toggles = fc.array(id, { maxLength: 24, size: "max" });
    const fate = fc.constantFrom("committed", "restarted", "failed", "failed but written");
    const round = { before: toggles, during: toggles, fate, folds: fc.boolean() };
    const play = fc.asyncProperty(fc.array(fc.record(round)), async (rounds) => {
      const { kv, store } = await bench();
      let mayFold = false;
      const start = () => new EvidenceTable(store, () => mayFold);
      let table = start();
      let [ownerEpoch, count] = [0, 0];
      const taken = new Map<number, boolean>();
      const toggle = (packetId: number): void => {
        if (taken.delete(packetId)) return table.applyReleased(item(packetId));
        const routed = ++count % 3 === 0;
        taken.set(packetId, routed);
        table.applyTaken({ ...item(packetId), routed });
      };
      const check = async (): Promise<void> => {
        expect(await kv.run(table.taken(long, 3))).toEqual(taken);
        const all = (await kv.run(table.unreleased())).sort((a, b) => a.packetId - b.packetId);
        const ids = [...taken.keys()].sort((a, b) => a - b);
        expect(all).toEqual(ids.map((packetId) => ({ publisher: long, incarnation: 3, packetId })));
        await kv.run(table.visit(item(0)));
        expect(table.ownerEpochOf(long)).toBe(ownerEpoch);
        table.close(long, claim);
      };
      for (const { before, during, fate, folds } of rounds) {
        mayFold = folds;
        table.applyClaimed({ ...item(0), ownerEpoch: ++ownerEpoch });
        before.forEach(toggle);
        const addRows = table.capture();
        if (fate !== "restarted") during.forEach(toggle);
        await kv.run(table.prepare());
        if (fate !== "failed") await kv.run(store.commit(firstCheckpoint, { addRows }));
        await check();
        table.finish(!fate.startsWith("failed"));
        if (fate === "restarted") table = start();
        else await check();
      }
      await kv.save(store, table);
      table = start();
      if (rounds.length > 0) await check();
    });
    await fc.assert(play);
  });
});
