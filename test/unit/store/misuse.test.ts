import { describe, expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import {
  type AppendRun,
  type LocalStore,
  MemoryMachine,
  openLocalStore,
} from "../../../src/store/index.ts";
import { codeOf } from "../../support/embedded.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const machine = () => new StoreMachine({ seed: 1, store: { shards: 1 } });
type Call = (store: LocalStore) => Promise<unknown>;

const appendWith =
  (over: object): Call =>
  (store) =>
    append(store, appendRequest("t", "v", over));
const runWith =
  (over: object): Call =>
  (store) => {
    const bytes = Buffer.from("abcd");
    const run: AppendRun = {
      publisher: "p",
      form: "raw",
      qos: 1,
      topics: ["a", "b"],
      bytes,
      starts: [0, 2, 4],
    };
    return new Promise((resolve, reject) => {
      store.appendRun({ ...run, ...over }, (error) => (error ? reject(error) : resolve(undefined)));
    });
  };
const put =
  (key: string, value: unknown): Call =>
  (store) =>
    store.state("").transact(async (tx) => tx.put(key, value as Buffer));

const invalidCalls: Record<string, Call> = {
  "an append without expiryUs": appendWith({ expiryUs: undefined }),
  "an expiry that is no whole number": appendWith({ expiryUs: 1.5 }),
  "an expiry offset beyond the frame": appendWith({ expiryOffset: 1 }),
  "an append without keep": appendWith({ keep: undefined }),
  "a string as a frame": appendWith({ frame: "text" }),
  "QoS 3": appendWith({ qos: 3 }),
  "an unknown form": appendWith({ form: "v3" }),
  "half a surrogate pair in a topic": appendWith({ topic: "a/\ud800" }),
  "a topic of 1,025 levels": appendWith({ topic: "/".repeat(1024) }),
  "a run with such a topic": runWith({ topics: ["a", "/".repeat(1024)] }),
  "an append without publisher": appendWith({ publisher: undefined }),
  "a packet id above 16 bits": appendWith({
    evidence: { incarnation: 1, ownerEpoch: 1, packetId: 70_000 },
  }),
  "a writer without sequence": appendWith({ writer: { name: "w", epoch: 1 } }),
  "a run beyond its bytes": runWith({ starts: [0, 2, 5] }),
  "a run that goes backwards": runWith({ starts: [3, 1, 4] }),
  "a run without topics": runWith({ topics: [], starts: [0] }),
  "a run of which one never expires": runWith({ expiry: { timesUs: [1, 0], offsets: [0, 0] } }),
  "a run with an expiry beyond a frame": runWith({ expiry: { timesUs: [1, 1], offsets: [0, 1] } }),
  "a run with an expiry of another shape": runWith({ expiry: null }),
  "a run with too few packet ids": runWith({
    evidence: { incarnation: 1, ownerEpoch: 1, packetIds: [1] },
  }),
  "a run with a packet id above 16 bits": runWith({
    evidence: { incarnation: 1, ownerEpoch: 1, packetIds: [1, 70_000] },
  }),
  "a run with evidence of nobody": runWith({ evidence: { packetIds: [1, 2] } }),
  "a run at QoS 3": runWith({ qos: 3 }),
  "half a surrogate pair in a run": runWith({ topics: ["a", "\ud800"] }),
  "an object as a value": put("k", {}),
  "a string as a value": put("k", "text"),
  "a put without value": put("k", undefined),
  "a list without a count": (store) => store.state("").list("", {} as never),
  "a match without a page": (store) => store.state("").match("a", "#", undefined as never),
  "a transaction's list without a count": (store) =>
    store.state("").transact((tx) => tx.list("", undefined as never)),
  "a number as a precondition's key": (store) =>
    store.state("").transact(async (tx) => tx.assertAbsent(1 as never)),
  "a hold from no time": (store) =>
    store.operator.hold("h", { afterUs: new Map([[store.logShards[0]!, Number.NaN]]) }),
  "an explanation since no time": ({ operator }) => operator.explain("#", { sinceUs: Number.NaN }),
  "packing at no speed": ({ operator }) => operator.repack({ bytesPerSecondMax: 0 }),
};

/** Between two appends of its turn; what a start after a kill has then. */
async function amidOthers(call: Call): Promise<{ code: unknown; values: string[] }> {
  const m = machine();
  const { store } = await m.boot();
  const [, outcome] = await m.clock.complete(
    Promise.allSettled([
      append(store, appendRequest("t", "before")),
      call(store),
      append(store, appendRequest("t", "after")),
    ]),
  );
  m.kill();
  const reader = new Reader((await m.boot()).store, ["#"], new Map());
  await m.clock.runUntil(() => reader.subscriber.atTail);
  const code = outcome.status === "rejected" ? outcome.reason.code : undefined;
  return { code, values: reader.values };
}

describe("a store that is used without types", () => {
  const values = ["before", "after"];

  test.each(Object.entries(invalidCalls))(
    "refuses %s, and nobody else notices",
    async (_, call) => {
      expect(await amidOthers(call)).toEqual({ code: "STORE_ARGUMENT_INVALID", values });
    },
  );

  test("takes a topic of 1,024 levels, and hands on what it has learned of it", async () => {
    const m = machine();
    const { store } = await m.boot();
    await m.clock.complete(append(store, appendRequest("/".repeat(1023), "deep")));
    await m.clock.complete(store.operator.rotate());
    const reader = new Reader(store, ["#"], new Map());
    await m.clock.runUntil(() => reader.subscriber.atTail);
    expect(reader.values).toEqual(["deep"]);
  });

  test("takes one request object that is filled anew for each call", async () => {
    const m = machine();
    const { store } = await m.boot();
    const epoch = await m.clock.complete(store.openWriter("w", "p"));
    const writer = { name: "w", epoch, sequence: 0 };
    const request = { ...appendRequest("", "", { publisher: "p" }), writer };
    const texts = ["open", "21.5 degrees", "a longer one than both"];
    const appends = texts.map((text, at) => {
      writer.sequence++;
      return append(store, Object.assign(request, { topic: `t/${at}`, frame: Buffer.from(text) }));
    });
    await m.clock.complete(Promise.all(appends));
    const reader = new Reader(store, ["t/0", "t/1"], new Map());
    await m.clock.runUntil(() => reader.subscriber.atTail);
    expect(reader.values).toEqual(texts.slice(0, 2));
    expect(await store.hasAppended({ ...writer, sequence: 1 }, "p")).toBe(true);
  });

  test("refuses a key that would come back as another", async () => {
    const outcome = await amidOthers(put("\ud800", Buffer.from("v")));
    expect(outcome).toEqual({ code: "STORE_KEY_INVALID", values });
  });

  test.each([
    [{ shards: 8 }, "STORE_SHARDS_FIXED"],
    [{ layout: "map" }, "STORE_LAYOUT_FIXED"],
  ])("does not pretend to alter %o", async (change: object, code) => {
    const outcome = await amidOthers(({ operator }) => operator.alterDatabase("messages", change));
    expect(outcome).toEqual({ code, values });
  });

  test("never logs half an item: its shard ends, and the next start succeeds", async () => {
    const m = machine();
    const { store } = await m.boot();
    const nameless = { length: 1 } as string;
    await expect(store.closeWriter(nameless, "p")).rejects.toThrow();
    await m.clock.advance(100);
    expect(store.refusal?.code).toBe("STORE_FAILED");
    m.kill();
    expect((await m.boot()).store.refusal).toBeUndefined();
  });
});

test.each<[string, Call]>([
  ["appends", appendWith({ frame: Buffer.alloc(1024) })],
  ["runs", runWith({ topics: ["t"], bytes: Buffer.alloc(1024), starts: [0, 1024] })],
])("%s that heed no refusal are refused once the log's queue is full", async (_, call) => {
  const m = new StoreMachine({
    seed: 1,
    store: { shards: 1, pendingBytesMax: 64 * 1024 },
    log: { pendingBytesMax: 128 * 1024 },
    segmentBytes: 4 * 1024 * 1024,
  });
  const { store } = await m.boot();
  const calls = Array.from({ length: 5000 }, () => codeOf(call(store)));
  const codes = await m.clock.complete(Promise.all(calls));
  const taken = codes.indexOf("STORE_WRITE_BUFFER_FULL");
  expect(taken).toBeGreaterThan(100);
  expect(taken).toBeLessThan(2500);
  expect(new Set(codes.slice(0, taken))).toEqual(new Set(["fine"]));
  expect(new Set(codes.slice(taken))).toEqual(new Set(["STORE_WRITE_BUFFER_FULL"]));
  expect(store.counters.quotaRefusals).toBe(5000 - taken);

  await m.clock.complete(call(store));
  m.kill();
  const reader = new Reader((await m.boot()).store, ["#"], new Map());
  await m.clock.runUntil(() => reader.subscriber.atTail);
  expect(reader.values).toHaveLength(taken + 1);
});

test("a store alone opens though its lock is damaged, and is locked again", async () => {
  const clock = new SimClock();
  const options = { memory: new MemoryMachine(clock), clock, settings: { shards: 1 } };
  await clock.complete((await clock.complete(openLocalStore(options))).close());
  options.memory.kv.damage("store/lock");
  const opened = await clock.complete(openLocalStore(options));
  const second = clock.complete(openLocalStore(options));
  await expect(second).rejects.toMatchObject({ code: "STORE_IN_USE" });
  await clock.complete(opened.close());
});

test.each<[string, Call]>([
  ["database", ({ operator }) => operator.dropDatabase("other")],
  ["generation", (store) => store.dropUntil(Number.MAX_SAFE_INTEGER, "other")],
])("explain passes over a %s that is dropped meanwhile", async (_, drop) => {
  const m = machine();
  const { store } = await m.boot();
  const { operator } = store;
  await m.clock.complete(operator.createDatabase({ name: "other", shards: 1, topics: ["o/#"] }));
  for (const topic of ["m", "o/1", "o/2"]) {
    await m.clock.complete(append(store, appendRequest(topic, "v")));
  }
  await m.clock.complete(store.rotate("other"));
  m.kv.inject({ on: "read", path: "other/s0004/g00000001/index", delayMs: 1_000 });
  const [told] = await m.clock.complete(Promise.all([operator.explain("#"), drop(store)]));
  expect(told.streams.filter(({ ttvs }) => ttvs > 0).every(({ shard }) => shard === 3)).toBe(true);
});

test.each<[string, string, Call]>([
  [
    "a shard that is not there",
    "STORE_SHARD_NOT_FOUND",
    ({ operator }) => operator.verify({ shard: 99 }),
  ],
  [
    "a misspelt key",
    "STORE_DATABASE_INVALID",
    ({ operator }) => operator.createDatabase({ name: "a", shard: 1 } as never),
  ],
  [
    "a misspelt retention",
    "STORE_DATABASE_INVALID",
    ({ operator }) => operator.alterDatabase("messages", { retention: { age: 1 } } as never),
  ],
  [
    "a negative stream",
    "STORE_ARGUMENT_INVALID",
    (store) => store.fetch([{ shard: 3, generation: 1, stream: -1, timeUs: 1 }]),
  ],
  [
    "positions that are no Map",
    "STORE_ARGUMENT_INVALID",
    async (store) => {
      store.identify(1);
      store.checkPositions([[3, 1]] as never);
    },
  ],
  [
    "a position that is no time",
    "STORE_ARGUMENT_INVALID",
    async (store) => {
      store.identify(1);
      return new Reader(store, ["#"], new Map([[3, Number.NaN]]));
    },
  ],
])("%s is refused with %s, not taken for nothing", async (_, code, call) => {
  const m = machine();
  const { store } = await m.boot();
  await expect(m.clock.complete(call(store))).rejects.toMatchObject({ code });
});

describe("transactions that are not awaited", () => {
  /** Their bodies stay open until `end`, over all shards. */
  async function flood(count: number, value?: Buffer) {
    const m = new StoreMachine({ seed: 1, store: { shards: 1, stateShards: 2 } });
    const { store } = await m.boot();
    await m.clock.complete(codeOf(put(7 as never, Buffer.alloc(1))(store)));
    const gate = Promise.withResolvers<void>();
    const calls = Array.from({ length: count }, (_, at) =>
      codeOf(
        store.state(`${at}`).transact(async (tx) => {
          // All have begun before the first one puts.
          await undefined;
          if (value !== undefined) tx.put("k", value);
          await gate.promise;
          throw Object.assign(new Error("given up"), { code: "taken" });
        }),
      ),
    );
    await m.clock.advance(1);
    await m.clock.complete(store.operator.createDatabase({ name: "d", shards: 1, topics: [] }));
    gate.resolve();
    const codes = await m.clock.complete(Promise.all(calls));
    await m.clock.complete(put("k", Buffer.alloc(1_000_000))(store));
    return Map.groupBy(codes.keys(), (at) => codes[at]);
  }

  test("are refused beyond a number, until those before have ended", async () => {
    const byCode = await flood(65_536 + 2);
    expect([...byCode.keys()]).toEqual(["taken", "STORE_LIMIT_REACHED"]);
    expect(byCode.get("STORE_LIMIT_REACHED")).toEqual([65_536, 65_537]);
  });

  test("are refused beyond the bytes that all of them have put", async () => {
    const byCode = await flood(270, Buffer.alloc(1_000_000));
    expect([...byCode.keys()]).toEqual(["taken", "STORE_LIMIT_REACHED"]);
    expect(byCode.get("STORE_LIMIT_REACHED")).toEqual([268, 269]);
  });

  test("are not refused for a value that was no bytes", async () => {
    const m = machine();
    const { store } = await m.boot();
    const large = put("k", Buffer.alloc(268_000));
    const calls = [large, put("k", { length: "9" })].map((call) => codeOf(call(store)));
    expect((await m.clock.complete(Promise.all(calls)))[1]).toBe("STORE_ARGUMENT_INVALID");
    await m.clock.complete(put("k", Buffer.alloc(1_000_000))(store));
  });
});
