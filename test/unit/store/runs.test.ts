import { describe, expect, test, vi } from "vitest";
import type { CodedError } from "../../../src/base/index.ts";
import { storeErrors } from "../../../src/store/errors.ts";
import {
  type AppendDone,
  type AppendRun,
  type AppendRunSpan,
  appendEach,
  type LocalStore,
  type NotedTopic,
  type TtvRun,
} from "../../../src/store/index.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import { Shard } from "../../../src/store/shard.ts";
import { LogSlab } from "../../../src/store/slab/log-slab.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const oneShard = { store: { shards: 1 } };

function runOf(topics: readonly string[], values: readonly string[]): AppendRun {
  const frames = values.map((value) => Buffer.from(value));
  const starts = [0];
  for (const frame of frames) starts.push(starts.at(-1)! + frame.length);
  const bytes = Buffer.concat(frames);
  return { publisher: "p", form: "raw", qos: 1, topics, bytes, starts };
}

type Told = AppendRunSpan & { readonly code: string | undefined };

/** Resolves with all spans once they make up the run. */
function appendRun(store: LocalStore, run: AppendRun): Promise<Told[]> {
  const told: Told[] = [];
  return new Promise((resolve) => {
    store.appendRun(run, (error, span) => {
      told.push({ ...span, code: error?.code });
      if (told.reduce((sum, { count }) => sum + count, 0) === run.topics.length) resolve(told);
    });
  });
}

async function boot(m: StoreMachine): Promise<LocalStore> {
  const { store } = await m.clock.complete(m.open());
  await m.clock.complete(store.start());
  return store;
}

async function readAll(m: StoreMachine, store: LocalStore, filter = "#"): Promise<Reader> {
  const reader = new Reader(store, [filter], new Map());
  await m.clock.runUntil(() => reader.subscriber.atTail);
  return reader;
}

const seen = ({ received }: Reader): Array<readonly [string, string, number]> =>
  received.map(({ topic, value, timeUs }) => [topic, value, timeUs]);

describe("a run", () => {
  const topics = Array.from({ length: 700 }, (_, n) => `s${n % 3}/h${n % 40}`);
  const values = topics.map((_, n) => `v${n}`);

  test("is stored as its appends, under the times that it was told, also after kill -9", async () => {
    const m = new StoreMachine({ seed: 1, ...oneShard });
    const store = await boot(m);
    const told = await m.clock.complete(appendRun(store, runOf(topics, values)));
    const times = told.flatMap(({ timeUs, count }) =>
      Array.from({ length: count }, (_, at) => timeUs + at),
    );
    const wanted = topics.map((topic, n) => [topic, values[n], times[n]]);
    expect(told.map(({ from }) => from)).toEqual([0, 256, 512]);
    expect(seen(await readAll(m, store))).toEqual(wanted);
    m.kill();
    expect(seen(await readAll(m, await boot(m)))).toEqual(wanted);
  });

  test("of ever new topics gives a reader all of one that recurs, also after kill -9", async () => {
    const m = new StoreMachine({ seed: 3, ...oneShard });
    const store = await boot(m);
    const all = Array.from({ length: 16_000 }, (_, n) => (n % 10 === 0 ? "s/often" : `s/${n}`));
    const numbers = all.map((_, n) => String(n));
    const wanted = numbers.filter((_, n) => all[n] === "s/often");
    const valuesIn = async (from: LocalStore) =>
      (await readAll(m, from, "s/often")).received.map(({ value }) => value);
    await m.clock.complete(appendRun(store, runOf(all, numbers)));
    expect(await valuesIn(store)).toEqual(wanted);
    m.kill();
    expect(await valuesIn(await boot(m))).toEqual(wanted);
  });

  test("keeps a topic that a later item has learned, behind a checkpoint at its end", async () => {
    const m = new StoreMachine({ seed: 1, ...oneShard });
    const store = await boot(m);
    const all = [...Array<string>(300).fill("old"), "new"];
    await m.clock.complete(appendRun(store, runOf(all, all)));
    await m.clock.complete(store.checkpoint());
    m.kill();
    expect((await readAll(m, await boot(m))).values).toEqual(all);
  });

  test("fills blocks as its appends do, and takes as much of the write buffer", async () => {
    const long = topics.slice(0, 20).map((topic) => topic.padEnd(30_000));
    const found: unknown[] = [];
    for (const asRun of [true, false]) {
      const m = new StoreMachine({ seed: 1, ...oneShard });
      const store = await boot(m);
      const run = runOf(Array(long.length).fill("t"), long);
      await m.clock.complete<unknown>(
        asRun
          ? appendRun(store, run)
          : Promise.all(long.map((value) => append(store, appendRequest("t", value)))),
      );
      await m.clock.advance(500);
      found.push([m.phases.get("slab.sealed"), store.operator.groups()[0]!.writeBufferBytes]);
    }
    expect(found[0]).toEqual(found[1]);
  });

  test("of another node leaves the time of its last append with its writer", async () => {
    const m = new StoreMachine({ seed: 1, ...oneShard });
    const store = await boot(m);
    const cook = vi.spyOn(LogShard.prototype, "appendRun");
    await m.clock.complete(appendRun(store, runOf(["t"], ["0"])));
    const shard = cook.mock.contexts[0] as LogShard;
    cook.mockRestore();
    const stamp = { name: "w", epoch: await m.clock.complete(shard.openWriter("w")), sequence: 1 };
    const run = runOf(["t", "t", "t"], ["1", "2", "3"]);
    const { timeUs } = await m.clock.complete(
      new Promise<AppendRunSpan>((done) => shard.appendStamped(run, stamp, (_, all) => done(all))),
    );
    expect(shard.writerResult(stamp)).toBe(timeUs + 2);
  });

  test("that goes one by one tries none behind one that finds a queue full", () => {
    const full = storeErrors.limitReached({ limit: "proposals", max: 1 });
    const target = { append: vi.fn((_, done: AppendDone) => done(full, undefined)) };
    const done = vi.fn();
    appendEach(runOf(["a", "b", "c"], ["1", "2", "3"]), target, done);
    expect(target.append).toHaveBeenCalledTimes(1);
    expect(done).toHaveBeenLastCalledWith(full, { from: 1, count: 2, timeUs: 0 });
  });

  test("that a reader has read between its ack and its offer is not offered again", async () => {
    const m = new StoreMachine({ seed: 1, ...oneShard });
    const store = await boot(m);
    const reader = new Reader(store, ["t"], new Map(), { room: 0 });
    await m.clock.complete(append(store, appendRequest("t", "0")));
    const times: number[] = [];
    const offerRun = (run: TtvRun): number => {
      for (let at = 0; at < run.count; at++) times.push(run.timeUs(at));
      return run.count;
    };
    store.appendRun(runOf(["t", "t", "t"], ["1", "2", "3"]), () => {
      Object.assign(reader, { offerRun, room: 9 }).subscriber.wake();
    });
    await m.clock.advance(100);
    expect(times.length + reader.received.length).toBe(4);
  });

  test.each([0, 1, 2])("reaches a filter that begins at its append %i behind that", async (at) => {
    const m = new StoreMachine({ seed: 1, ...oneShard });
    const store = await boot(m);
    const reader = await readAll(m, store, "t");
    const all = ["0", "1", "2"];
    store.appendRun(runOf(["t", "t", "t"], all), (_, { timeUs }) => {
      const start = new Map([[store.logShards[0]!, timeUs + at]]);
      reader.subscriber.setFilter({ filter: "t", start, context: "t" });
    });
    await m.clock.advance(100);
    expect(reader.values).toEqual(all.slice(at + 1));
  });

  test("of one stream is replayed with each of its topics, however long", async () => {
    const m = new StoreMachine({ seed: 8, ...oneShard });
    const store = await boot(m);
    const words = ["a", "ä", "x".repeat(200), "a", "a", "b/deeper", "ä", "a"];
    const all = [...Array.from({ length: 20 }, (_, n) => `h${n}`), ...words].map((at) => `s/${at}`);
    await m.clock.complete(appendRun(store, runOf(all, all)));
    m.kill();
    const { received } = await readAll(m, await boot(m));
    expect(received.map(({ topic, value }) => [topic, value])).toEqual(all.map((at) => [at, at]));
  });

  test("that is read from the log ends where publisher, form, QoS, RETAIN or expiry change", async () => {
    const m = new StoreMachine({ seed: 9, ...oneShard });
    const store = await boot(m);
    await m.clock.complete(appendRun(store, runOf(["a", "ab", "b"], ["", "", ""])));
    const odd = [{ publisher: "q" }, { publisher: "pp" }, { form: "v4" }, { qos: 2 }] as const;
    const expiring = { expiryUs: m.clock.wallUs() + 1e9 };
    const requests = [...odd, { retain: true }, expiring].flatMap((more) =>
      ["a", "a", "ab", "b", "b", "a"].map((topic, at) =>
        appendRequest(topic, `v${at}`, { publisher: "p", ...(at === 3 || at === 4 ? more : {}) }),
      ),
    );
    await m.clock.complete(Promise.all(requests.map((request) => append(store, request))));
    const hashOf = (of: LocalStore) => m.clock.complete(of.operator.logicalHash(of.logShards[0]!));
    const before = await hashOf(store);
    m.kill();
    const whole = vi.spyOn(LogSlab.prototype, "appendRun");
    expect(await hashOf(await boot(m))).toEqual(before);
    expect(whole).toHaveBeenCalled();
    whole.mockRestore();
  });

  test("that is read from the log ends where another shard has taken times", async () => {
    const m = new StoreMachine({ seed: 9 });
    const store = await boot(m);
    for (const _ of ["learned", "known"]) {
      const all = [..."pprrrrpppprr"].map((publisher) => appendRequest("t", "v", { publisher }));
      await m.clock.complete(Promise.all(all.map((request) => append(store, request))));
    }
    const timesIn = async (of: LocalStore) => seen(await readAll(m, of)).sort();
    const before = await timesIn(store);
    m.kill();
    expect(await timesIn(await boot(m))).toEqual(before);
  });

  test("is in the log what its appends one by one would be", async () => {
    const entries: string[] = [];
    for (const asRun of [true, false]) {
      const m = new StoreMachine({ seed: 2, ...oneShard });
      const store = await boot(m);
      if (asRun) await m.clock.complete(appendRun(store, runOf(topics, values)));
      else {
        const all = topics.map((topic, n) => append(store, appendRequest(topic, `v${n}`)));
        await m.clock.complete(Promise.all(all));
      }
      entries.push(await m.clock.complete(store.operator.logicalHash(store.logShards[0]!)));
    }
    expect(entries[0]).toEqual(entries[1]);
  });

  test("that expires is its appends too, also after kill -9, and waits until its last", async () => {
    const topics = values.map((_, n) => `s/h${n >> 3}`);
    const long = values.map((value) => `${value} and more`);
    const hashes: string[] = [];
    for (const asRun of [true, false]) {
      const m = new StoreMachine({ seed: 2, ...oneShard });
      const store = await boot(m);
      const shard = store.logShards[0]!;
      store.interest.add("#", new Map());
      const firstUs = m.clock.wallUs() + 1e9;
      const timesUs = topics.map((_, n) => firstUs + (n === 5 ? 9 : n % 7));
      const offsets = topics.map((_, n) => n % 4);
      const each = (topic: string, n: number) =>
        append(
          store,
          appendRequest(topic, long[n]!, { expiryUs: timesUs[n]!, expiryOffset: offsets[n]! }),
        );
      await m.clock.complete<unknown>(
        asRun
          ? appendRun(store, { ...runOf(topics, long), expiry: { timesUs, offsets } })
          : Promise.all(topics.map(each)),
      );
      const waitsAt = (nowUs: number) => store.interest.mayWait("#", shard, { afterUs: 0, nowUs });
      expect([waitsAt(firstUs + 8), waitsAt(firstUs + 9)]).toEqual([true, false]);
      hashes.push(await m.clock.complete(store.operator.logicalHash(shard)));
      m.kill();
      hashes.push(await m.clock.complete((await boot(m)).operator.logicalHash(shard)));
    }
    expect(new Set(hashes).size).toBe(1);
  });

  test("reaches readers at the tail in order, each behind the ack of the run", async () => {
    const m = new StoreMachine({ seed: 3, ...oneShard });
    const store = await boot(m);
    const reader = new Reader(store, ["s1/#"], new Map());
    await m.clock.runUntil(() => reader.subscriber.atTail);
    const before: number[] = [];
    store.appendRun(runOf(topics.slice(0, 30), values), () => {
      before.push(reader.received.length);
    });
    await m.clock.runUntil(() => reader.received.length === 10);
    expect(before).toEqual([0]);
    expect(reader.received.map(({ value }) => value)).toEqual(
      values.slice(0, 30).filter((_, n) => n % 3 === 1),
    );
  });

  test("finds the databases of its topics", async () => {
    const m = new StoreMachine({ seed: 4, ...oneShard });
    const store = await boot(m);
    const other = { name: "other", topics: ["s1/#"] };
    await m.clock.complete(store.operator.createDatabase(other));
    await m.clock.complete(appendRun(store, runOf(topics.slice(0, 6), values)));
    await m.clock.complete(store.checkpoint());
    const counts = store.operator.databases().map(({ name, ttvs }) => [name, ttvs]);
    expect(Object.fromEntries(counts)).toMatchObject({ messages: 4, other: 2 });
  });

  test("goes whole into the one database of its topics, but not past QoS 2 that waits", async () => {
    const m = new StoreMachine({ seed: 3, ...oneShard });
    const store = await boot(m);
    await m.clock.complete(store.operator.createDatabase({ name: "routed", topics: ["r/#"] }));
    const whole = await m.clock.complete(appendRun(store, runOf(["r/1", "r/1"], ["a", "b"])));
    expect(whole.map(({ count }) => count)).toEqual([2]);
    const claim = { incarnation: 1, ownerEpoch: 1 };
    await m.clock.complete(store.evidence.open("p", claim));
    const evidence = { ...claim, packetId: 1 };
    void append(store, appendRequest("r/1", "c", { publisher: "p", qos: 2, evidence }));
    await m.clock.complete(appendRun(store, runOf(["r/1", "r/1"], ["d", "e"])));
    expect((await readAll(m, store)).values.join("")).toBe("abcde");
    await m.clock.complete(store.checkpoint());
    expect(store.operator.databases().find(({ name }) => name === "routed")?.ttvs).toBe(5);
  });

  test("loses one append that no entry can hold, and no other", async () => {
    const m = new StoreMachine({ seed: 5, ...oneShard });
    const store = await boot(m);
    const large = "x".repeat(9 * 1024 * 1024);
    const told = await m.clock.complete(
      appendRun(store, runOf(["a", "b", "c"], ["1", large, "3"])),
    );
    expect(told.map(({ from, count, code }) => [from, count, code]).sort()).toEqual([
      [0, 1, undefined],
      [1, 1, "STORE_ENTRY_TOO_LARGE"],
      [2, 1, undefined],
    ]);
    expect((await readAll(m, store)).received.map(({ value }) => value)).toEqual(["1", "3"]);
  });

  test("of noted topics finds its places in each shard and generation", async () => {
    const m = new StoreMachine({ seed: 7 });
    const store = await boot(m);
    const [a, b] = ["a/x", "b/y"].map((text): NotedTopic => ({ text, note: undefined }));
    const wanted: string[] = [];
    // Each slab numbers its streams in the order in which they come.
    for (let round = 0; round < 12; round++) {
      const noted = round % 3 === 0 ? [a!, b!, b!] : [b!, b!, a!];
      const texts = noted.map(({ text }) => text);
      const run = { ...runOf(texts, texts), noted, publisher: `p${round % 4}` };
      for (const _ of ["learned", "noted", "found by its note"]) {
        await m.clock.complete(appendRun(store, run));
        wanted.push(...texts.map((text) => `${text} ${text}`));
      }
      if (round === 5) await m.clock.complete(store.operator.rotate("messages"));
    }
    const read = async (from: LocalStore) =>
      seen(await readAll(m, from)).map(([topic, value]) => `${topic} ${value}`);
    expect((await read(store)).sort()).toEqual(wanted.sort());
    m.kill();
    expect((await read(await boot(m))).sort()).toEqual(wanted);
  });

  test("leaves notes by which a topic is wanted just as long as by its text", async () => {
    const m = new StoreMachine({ seed: 8, ...oneShard });
    const store = await boot(m);
    const topic: NotedTopic = { text: "a/x", note: undefined };
    const run = { ...runOf(["a/x"], ["v"]), noted: [topic] };
    for (const _ of ["learned", "noted"]) await m.clock.complete(appendRun(store, run));
    expect(topic.note).toBeDefined();
    expect(store.interest.wants(topic)).toBe(false);
    store.interest.add("a/+", new Map());
    expect(store.interest.wants(topic)).toBe(true);
    store.interest.remove("a/+");
    expect(store.interest.wants(topic)).toBe(false);
    const [told] = await m.clock.complete(appendRun(store, { ...run, topics: ["other"] }));
    expect(told?.code).toBe("STORE_ARGUMENT_INVALID");
  });

  test("does not write over what a reader has kept of an earlier entry", async () => {
    const m = new StoreMachine({ seed: 9, ...oneShard });
    const store = await boot(m);
    const frames: Uint8Array[] = [];
    const filters = [{ filter: "#", start: new Map(), context: 0 }];
    store
      .subscribe({
        filters,
        positions: new Map(),
        port: { offer: ({ frame }) => frames.push(frame) > 0, moved: vi.fn(), missed: vi.fn() },
      })
      .wake();
    for (const n of [1, 2, 3, 4, 5]) {
      const run = appendRun(store, runOf(["t"], [`r${n}`]));
      const single = n === 1 ? undefined : append(store, appendRequest("t", `s${n}`));
      await m.clock.complete(Promise.all([run, single]));
    }
    expect(frames.map(String).join(" ")).toBe("r1 r2 s2 r3 s3 r4 s4 r5 s5");
  });

  test("hears of the failure of its log", async () => {
    const m = new StoreMachine({ seed: 6, ...oneShard });
    const store = await boot(m);
    const appended = appendRun(store, runOf(topics, values));
    m.disk.inject({ on: "fdatasync", path: "data/log", fails: "EIO" });
    const told = await m.clock.complete(appended);
    expect(new Set(told.map(({ code }) => code))).toEqual(new Set(["STORE_FAILED"]));
  });
});

describe("a run with evidence", () => {
  const claim = { incarnation: 1, ownerEpoch: 2 };
  const upTo = (count: number): number[] => Array.from({ length: count }, (_, n) => n + 1);
  const runWith = (packetIds: readonly number[], topicOf = (_id: number) => "t"): AppendRun => ({
    ...runOf(packetIds.map(topicOf), packetIds.map(String)),
    qos: 2,
    evidence: { ...claim, packetIds },
  });

  async function start(m = new StoreMachine({ seed: 4, ...oneShard })) {
    const store = await boot(m);
    await m.clock.complete(store.evidence.open("p", claim));
    const publish = (run: AppendRun) => m.clock.complete(appendRun(store, run));
    const told: Array<CodedError | undefined> = [];
    const release = (packetIds: readonly number[], by = claim): boolean =>
      store.evidence.releaseRun("p", { ...by, packetIds }, (error) => told.push(error));
    return { m, store, publish, release, told, taken: () => store.evidence.list("p", claim) };
  }

  test("and its releases are an item for 256, and outlive kill -9 as if each had come alone", async () => {
    const { m, store, publish, release, told } = await start();
    const cooked = vi.spyOn(Shard.prototype, "cook");
    const ids = upTo(600);
    const run = runWith(ids, (id) => `s${(id >> 6) % 3}/h${(id >> 1) % 40}`);
    await publish(run);
    expect(release(ids.slice(100, 350))).toBe(true);
    expect(told).toEqual([]);
    await m.clock.runUntil(() => told.length > 0);
    expect(told).toEqual([undefined]);
    expect(cooked.mock.calls.map(([{ count }]) => count)).toEqual([256, 256, 88, 250]);
    cooked.mockRestore();
    const wanted = seen(await readAll(m, store));
    expect(wanted.map(([topic, value]) => [topic, Number(value)])).toEqual(
      ids.map((id) => [run.topics[id - 1], id]),
    );
    m.kill();
    const again = await start(m);
    expect(again.taken()).toEqual([...ids.slice(0, 100), ...ids.slice(350)]);
    expect(seen(await readAll(m, again.store))).toEqual(wanted);
  });

  test("and its releases are in the next checkpoint", async () => {
    const { m, store, publish, release, told } = await start();
    await publish(runWith([1, 2, 3, 4]));
    await m.clock.complete(store.checkpoint());
    release([3, 1]);
    await m.clock.runUntil(() => told.length > 0);
    await m.clock.complete(store.checkpoint());
    m.kill();
    expect((await start(m)).taken()).toEqual([2, 4]);
  });

  test("stores no repeat, of an earlier id or of one of its own, and gives it no time", async () => {
    const { m, store, publish } = await start();
    await publish(runWith([1, 2]));
    const told = [...(await publish(runWith([3, 2]))), ...(await publish(runWith([4, 4])))];
    expect(told.filter(({ timeUs }) => timeUs === 0).map(({ from }) => from)).toEqual([1, 1]);
    expect((await readAll(m, store)).values).toEqual(["1", "2", "3", "4"]);
  });

  test("of a former owner changes nothing, nor do its releases", async () => {
    const { m, store, publish, release } = await start();
    await publish(runWith([1, 2]));
    const next = { ...claim, ownerEpoch: 3 };
    await m.clock.complete(store.evidence.open("p", next));
    const told = await publish(runWith([3, 4]));
    expect(told.map(({ code }) => code)).toEqual(["STORE_OWNER_FENCED", "STORE_OWNER_FENCED"]);
    expect(release([1, 2])).toBe(false);
    expect(store.evidence.list("p", next)).toEqual([1, 2]);
  });

  test("is not released together with an id that is unknown, or there twice", async () => {
    const { publish, release, taken } = await start();
    await publish(runWith([1, 2]));
    expect([release([1, 9]), release([1, 1]), release([])]).toEqual([false, false, false]);
    expect(taken()).toEqual([1, 2]);
  });

  test("is not released by a shard that has failed", async () => {
    const { m, publish, release } = await start();
    await publish(runWith([1, 2]));
    m.disk.inject({ on: "fdatasync", path: "data/log", fails: "EIO" });
    await publish(runWith([3]));
    expect(release([1, 2])).toBe(false);
  });

  test("for another database has it in both, and is released one by one", async () => {
    const { m, store, publish, release, taken } = await start();
    await m.clock.complete(store.operator.createDatabase({ name: "routed", topics: ["r/#"] }));
    await publish(runWith([1, 2]));
    const routed = appendRun(
      store,
      runWith([3, 4], () => "r/1"),
    );
    // A repeat of these may wait in the same line.
    expect(release([1, 2])).toBe(false);
    await m.clock.complete(routed);
    expect(taken()).toEqual([1, 2, 3, 4]);
    expect([release([2, 3]), release([1, 2])]).toEqual([false, true]);
  });

  test("that is never durable tells those who repeated it, as do its releases", async () => {
    const { m, store, publish, release, told } = await start();
    await publish(runWith([1, 2]));
    const cooked = vi.spyOn(Shard.prototype, "cook");
    void appendRun(store, runWith([3, 4]));
    const repeated = appendRun(store, runWith([4]));
    release([1, 2]);
    store.evidence.release("p", claim, 2, (error) => told.push(error));
    (cooked.mock.contexts[0] as Shard).close();
    cooked.mockRestore();
    expect(told.map((error) => error?.code)).toEqual(["STORE_CLOSED", "STORE_CLOSED"]);
    expect(await m.clock.complete(repeated)).toMatchObject([{ code: "STORE_CLOSED" }]);
  });
});
