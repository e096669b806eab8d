import { describe, expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { excessBytes, nextQuotaState } from "../../../src/store/core/quota.ts";
import { nextSpaceState, watermarksDefault } from "../../../src/store/core/watermarks.ts";
import {
  type GroupSettings,
  groupSettingsDefault,
  type LocalStore,
  type MapShard,
} from "../../../src/store/index.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import type { MapShard as LocalMap } from "../../../src/store/map/map-shard.ts";
import { amount } from "../../support/amount.ts";
import { ReplicaThree } from "../../support/replica-three.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const quotaBytes = 32 * 2 ** 20;

describe("quota states", () => {
  const walk = (...used: number[]): string[] => {
    const states: string[] = [];
    for (const each of used)
      states.push(nextQuotaState((states.at(-1) ?? "open") as "open", each, 160));
    return states;
  };

  test("go up at three quarters and fifteen sixteenths", () => {
    expect(walk(0, 119, 120, 149, 150, 200)).toEqual([
      "open",
      "open",
      "near",
      "near",
      "full",
      "full",
    ]);
    expect(walk(200)).toEqual(["full"]);
  });

  test("come down later than they went up, so that a brim does not flap", () => {
    expect(walk(150, 149, 140, 139)).toEqual(["full", "full", "full", "near"]);
    expect(walk(120, 119, 100, 99)).toEqual(["near", "near", "near", "open"]);
    expect(walk(150, 99)).toEqual(["full", "open"]);
  });

  test("ask to free what lies above five eighths", () => {
    expect([excessBytes(160, 160), excessBytes(100, 160), excessBytes(0, 160)]).toEqual([60, 0, 0]);
  });
});

describe("watermarks of the volume", () => {
  const gib = 2 ** 30;
  const of = (freeGib: number, totalGib: number, before: "roomy" | "low" | "critical" = "roomy") =>
    nextSpaceState(
      before,
      { freeBytes: freeGib * gib, totalBytes: totalGib * gib },
      watermarksDefault,
    );

  test("count only when share and absolute room are both undercut", () => {
    expect(of(100, 1_000)).toBe("roomy");
    expect(of(3, 10)).toBe("roomy");
    expect(of(3, 100)).toBe("low");
    expect(of(0.4, 100)).toBe("critical");
  });

  test("are left when a little more is free", () => {
    expect(of(4.1, 100, "low")).toBe("low");
    expect(of(4.3, 100, "low")).toBe("roomy");
    expect(of(0.51, 100, "critical")).toBe("critical");
    expect(of(0.6, 100, "critical")).toBe("low");
  });
});

function machine(over: Partial<GroupSettings> = {}): StoreMachine {
  const group = { ...groupSettingsDefault, quotaBytes, ...over };
  return new StoreMachine({
    seed: 3,
    store: { shards: 2, groups: [group] },
    segmentBytes: 64 * 1024,
  });
}

/** Appends one after the other until the store refuses; returns how many were taken. */
async function fill(m: StoreMachine, store: LocalStore, countMax: number): Promise<number> {
  for (let n = 0; n < countMax; n++) {
    if (store.refusal !== undefined) return n;
    const topic = `a/${n % 3}`;
    void append(store, appendRequest(topic, "x".repeat(8_000), { publisher: `p${n % 8}` }));
    if (n % 8 === 7) await m.clock.advance(5);
  }
  return countMax;
}

/** Until no checkpoint makes room any more. */
async function fillUp(m: StoreMachine, store: LocalStore): Promise<number> {
  let taken = 0;
  for (let round = 0; round < 100; round++) {
    taken += await fill(m, store, 500);
    await m.clock.advance(3_000);
    if (store.refusal !== undefined) return taken;
  }
  throw new Error("the quota was never reached");
}

const usedOf = (store: LocalStore): number => store.operator.groups()[0]!.physicalBytes;

/** Resolves with the code of the refusal. */
function write(
  shard: MapShard,
  key: string,
  value: Buffer | undefined,
  admission?: "admitted",
): Promise<string | undefined> {
  return new Promise((resolve) => {
    shard.write([{ key, value }], [], (error) => resolve(error?.code), admission);
  });
}

async function expectOnlyProgress(store: LocalStore, code: string): Promise<void> {
  const [shard, value] = [store.state("owner"), Buffer.from("x")];
  expect(store.growthRefusal?.code).toBe(code);
  expect(await write(shard, "new", value)).toBe(code);
  await expect(shard.transact(async (tx) => tx.put("new", value))).rejects.toMatchObject({ code });
  expect(await write(shard, "cursor", value, "admitted")).toBeUndefined();
  expect(await write(shard, "cursor", undefined)).toBeUndefined();
  expect(await write(store.meta, "of the operator", value)).toBeUndefined();
  expect(await shard.get("new")).toBeUndefined();
}

describe("rows of maps", () => {
  const smallBytes = 2 * 2 ** 20;

  test("that come all at once are stopped by what they will take, their copy included", async () => {
    const m = machine({ quotaBytes: smallBytes });
    const { store } = await m.boot();
    let taken = 0;
    for (let round = 0; round < 6; round++) {
      const flood = Array.from({ length: 400 }, (_, n) =>
        write(store.state(`${n}`), `rows/${round}/${n}`, Buffer.alloc(8_000)),
      );
      taken += (await m.clock.complete(Promise.all(flood))).filter((code) => !code).length;
      await m.clock.advance(3_000);
      expect(usedOf(store)).toBeLessThanOrEqual(smallBytes);
    }
    expect(taken * 8_000).toBeGreaterThan(smallBytes / 3);
  });

  test("that replace one another go through in any amount", async () => {
    const m = machine({ quotaBytes: smallBytes });
    const { store } = await m.boot();
    for (let n = 0; n < 600; n++) {
      const written = write(store.state("owner"), "row", Buffer.alloc(8_000));
      expect(await m.clock.complete(written)).toBeUndefined();
      await m.clock.advance(100);
    }
  });

  test("are not held up by a quiet shard of another group that keeps the log", async () => {
    const m = machine({ name: "rows", databases: ["state"], quotaBytes: smallBytes });
    const { store } = await m.boot();
    await m.clock.complete(write(store.meta, "quiet", Buffer.from("x")));
    for (let n = 0; n < 300; n++) {
      const written = write(store.state("owner"), "row", Buffer.alloc(8_000));
      expect(await m.clock.complete(written)).toBeUndefined();
      await m.clock.advance(100);
    }
  });

  test("that are only expected cost no generation under drop_oldest", async () => {
    const m = machine({ quotaBytes: 4 * smallBytes, onFull: "drop_oldest" });
    const { store } = await m.boot();
    while (usedOf(store) < 2.6 * smallBytes) {
      await fill(m, store, 32);
      await m.clock.advance(3_000);
    }
    for (let n = 0; n < 120; n++) void write(store.state("owner"), "row", Buffer.alloc(8_000));
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    await m.clock.advance(3_000);
    expect(store.refusal).toBeUndefined();
    expect(store.counters.generationsSacrificed).toBe(0);
  });

  test("that keep a group with drop_oldest full do not have it measured without pause", async () => {
    const m = machine({ quotaBytes: smallBytes, onFull: "drop_oldest" });
    const { store } = await m.boot();
    await m.clock.complete(write(store.state("owner"), "large", Buffer.alloc(smallBytes)));
    await m.clock.advance(2_000);
    const looks = vi.spyOn(m.disk, "freeBytes", "get");
    await m.clock.advance(1_000);
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    expect(looks.mock.calls.length).toBeLessThan(15);
  });

  test("that fill a group are compacted once, and again when one is deleted", async () => {
    const m = machine({ quotaBytes: smallBytes });
    const { store } = await m.boot();
    const shard = store.state("owner");
    await m.clock.complete(write(shard, "large", Buffer.alloc(smallBytes)));
    await m.clock.advance(10_000);
    const { mapsCompacted } = store.counters;
    await m.clock.advance(120_000);
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    await m.clock.complete(write(shard, "large", undefined));
    await m.clock.advance(3_000);
    expect(store.counters.mapsCompacted - mapsCompacted).toBe(1);
    expect(store.refusal).toBeUndefined();
  });

  test("are compacted beside a map that cannot be", async () => {
    const m = machine({ quotaBytes: smallBytes });
    const { store } = await m.boot();
    const [broken, sound] = store.stateShards as LocalMap[];
    vi.spyOn(broken!, "compact").mockRejectedValue(new Error("no"));
    const compact = vi.spyOn(sound!, "compact");
    for (const shard of [broken!, sound!]) {
      await m.clock.complete(write(shard, "large", Buffer.alloc(smallBytes), "admitted"));
    }
    await m.clock.advance(120_000);
    expect(compact).toHaveBeenCalled();
    expect(m.events.map(({ event }) => event)).toContain("store.quota_look_failed");
  });

  test("leave the last room of the volume to deletes and progress", async () => {
    const m = machine();
    const { store } = await m.boot();
    const free = vi.spyOn(m.disk, "freeBytes", "get");
    const leave = (freeBytes: number): Promise<void> => {
      free.mockReturnValue(freeBytes);
      return m.clock.advance(2_000);
    };
    await leave(2 ** 28);
    await m.clock.complete(expectOnlyProgress(store, "STORE_VOLUME_LOW"));
    await leave(2 ** 30);
    expect(store.refusal?.code).toBe("STORE_VOLUME_LOW");
    expect(store.growthRefusal).toBeUndefined();
    const unasked = m.clock.complete(append(store, appendRequest("a", "x")));
    await expect(unasked).rejects.toMatchObject({ code: "STORE_VOLUME_LOW" });
  });

  test("ask the quota at every node of a cluster", async () => {
    const three = new ReplicaThree("quota");
    const { clock } = three.world;
    const groups = [{ ...groupSettingsDefault, quotaBytes: smallBytes }];
    const shard = (await clock.complete(three.open({ shards: 1, groups }))).state("owner");
    const stores = three.machines.map(({ process }) => process!.store!);
    for (let n = 0; n < 22; n++) {
      await clock.complete(write(shard, `rows/${n}`, Buffer.alloc(50_000), "admitted"));
    }
    await clock.advance(3_000);
    for (const store of stores) {
      await clock.complete(expectOnlyProgress(store, "STORE_QUOTA_EXCEEDED"));
    }
    three.close();
  });
});

describe("a start", () => {
  async function usedMachine(): Promise<StoreMachine> {
    const m = machine();
    const { store } = await m.boot();
    await m.clock.complete(append(store, appendRequest("a", "x")));
    m.kill();
    return m;
  }

  test("of a full group refuses from its first moment on", async () => {
    const m = machine();
    await fillUp(m, (await m.boot()).store);
    m.kill();
    const groups = [{ ...groupSettingsDefault, quotaBytes: quotaBytes / 2 }];
    const { store } = await m.clock.complete(m.open({ groups }));
    const refusal = store.start().then(() => store.refusal);
    expect((await m.clock.complete(refusal))?.code).toBe("STORE_QUOTA_EXCEEDED");
  });

  test("on a nearly full volume refuses from its first moment on", async () => {
    const m = await usedMachine();
    vi.spyOn(m.disk, "freeBytes", "get").mockReturnValue(2 ** 30);
    const { store } = await m.clock.complete(m.open());
    const refusal = store.start().then(() => store.refusal);
    expect((await m.clock.complete(refusal))?.code).toBe("STORE_VOLUME_LOW");
  });

  test("waits a second at most for what it has stored to be measured", async () => {
    const m = await usedMachine();
    const disk = m.disk.attach();
    vi.spyOn(m.disk, "attach").mockReturnValue(disk);
    const { store } = await m.clock.complete(m.open());
    const asked = vi.spyOn(disk, "space").mockReturnValue(new Promise(() => undefined));
    await m.clock.complete(store.start(), 2_000);
    expect(asked).toHaveBeenCalled();
    expect(store.refusal).toBeUndefined();
  });
});

describe("a group at its quota", () => {
  test("refuses what is new, takes progress, and says so", async () => {
    const m = machine();
    const { store } = await m.boot();
    expect(await fillUp(m, store)).toBeLessThan(4_200);
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    expect(usedOf(store)).toBeLessThanOrEqual(quotaBytes);
    await expect(m.clock.complete(append(store, appendRequest("a", "x")))).rejects.toMatchObject({
      code: "STORE_QUOTA_EXCEEDED",
      kind: "limit",
    });
    const evidence = { incarnation: 1, ownerEpoch: 1, packetId: 1 };
    await m.clock.complete(store.evidence.open("p", evidence));
    const progress = append(store, appendRequest("a", "x", { keep: false, evidence, qos: 2 }));
    expect(await m.clock.complete(progress)).toMatchObject({ kind: "stored" });
    const write = new Promise<unknown>((resolve) => {
      store
        .state("c")
        .write([{ key: "session/c/cursor", value: Buffer.from("1") }], [], resolve, "admitted");
    });
    expect(await m.clock.complete(write)).toBeUndefined();
    expect(store.operator.alarms()).toMatchObject([{ name: "quota_full", severity: "critical" }]);
  });

  test("filled by rows refuses transactions that put; reads and deletes pass, and free it", async () => {
    const m = machine({ quotaBytes: 4 * 2 ** 20 });
    const { store } = await m.boot();
    await m.clock.advance(100);
    const shard = store.state("owner");
    const put = (key: string, sizeBytes: number, to = shard) =>
      m.clock.complete(to.transact(async (tx) => tx.put(key, Buffer.alloc(sizeBytes))));
    for (let n = 0; n < 40; n++) {
      await m.clock.complete(write(shard, `rows/${n}`, Buffer.alloc(100_000), "admitted"));
    }
    await m.clock.advance(3_000);
    await expect(put("more", 1)).rejects.toMatchObject({ code: "STORE_QUOTA_EXCEEDED" });
    expect(store.growthRefusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    await put("of the operator", 1, store.meta);
    await m.clock.complete(shard.transact((tx) => tx.get("rows/1")));
    await m.clock.complete(shard.transact((tx) => tx.deletePrefix("rows/")));
    await m.clock.advance(3_000);
    expect(store.growthRefusal).toBeUndefined();
    await put("more", 1);
  });

  test("rows that are written bring the next measurement forward", async () => {
    const m = machine();
    const { store } = await m.boot();
    await m.clock.advance(100);
    const value = Buffer.alloc(2 ** 20);
    await m.clock.complete(store.state("owner").transact(async (tx) => tx.put("row", value)));
    await m.clock.advance(2_000);
    const { physicalBytes, logBytes } = store.operator.groups()[0]!;
    expect(physicalBytes - logBytes).toBeGreaterThan(value.length);
  });

  test("drops what is consumed, and takes more, without a restart", async () => {
    const m = machine();
    const { store } = await m.boot();
    await fillUp(m, store);
    let isWritable = false;
    store.onceWritable(() => {
      isWritable = true;
    });
    await m.clock.advance(5_000);
    expect(isWritable).toBe(false);
    store.useConsumed(async () => store.tail());
    await m.clock.runUntil(() => isWritable);
    await m.clock.advance(5_000);
    expect(store.refusal).toBeUndefined();
    expect(store.counters.generationsConsumed).toBeGreaterThan(0);
    expect(store.operator.alarms()).toEqual([]);
    expect(await fill(m, store, 50)).toBe(50);
  });

  test("keeps what somebody is owed, or holds", async () => {
    const m = machine();
    const { store } = await m.boot();
    await m.clock.complete(append(store, appendRequest("a/1", "first")));
    const [shard] = store.logShards;
    store.useConsumed(
      async () => new Map([...store.tail()].map(([each, us]) => [each, each === shard ? 0 : us])),
    );
    await m.clock.complete(
      store.operator.hold("audit", { afterUs: new Map([[shard!, Number.MAX_SAFE_INTEGER]]) }),
    );
    await fillUp(m, store);
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    expect(store.counters.generationsConsumed).toBe(0);
  });

  test("lets any amount through while it is consumed, without one refusal", async () => {
    const m = machine();
    const { store } = await m.boot();
    store.useConsumed(async () => store.tail());
    const reader = new Reader(store, ["#"], new Map());
    const rounds = amount(10, 20);
    let sent = 0;
    for (let round = 0; round < rounds; round++) {
      sent += await fill(m, store, 300);
      await m.clock.advance(400);
      expect(usedOf(store)).toBeLessThanOrEqual(quotaBytes);
    }
    await m.clock.advance(1_000);
    expect(sent).toBe(rounds * 300);
    expect(reader.received).toHaveLength(sent);
    expect(reader.missedReports).toEqual([]);
  });

  test("with drop_oldest frees the oldest, and tells those who were owed it", async () => {
    const m = machine({ onFull: "drop_oldest" });
    const { store } = await m.boot();
    let sent = 0;
    for (let round = 0; round < 20; round++) {
      sent += await fill(m, store, 300);
      await m.clock.advance(400);
    }
    expect(sent).toBeGreaterThan(4_500);
    expect(store.counters.generationsSacrificed).toBeGreaterThan(0);
    await m.clock.advance(3_000);
    const reader = new Reader(store, ["#"], new Map());
    await m.clock.advance(3_000);
    const missed = reader.missedReports.reduce((sum, { count }) => sum + count, 0);
    expect(reader.received.length + missed).toBe(sent);
    expect(reader.missedReports.every(({ estimated }) => !estimated)).toBe(true);
  });
});

describe("a group does not stay full", () => {
  const segmentBytes = quotaBytes / 32;
  const large = appendRequest("a", "x".repeat(250_000));
  const hang = (): Promise<never> => new Promise(() => undefined);

  test("behind the checkpoint of a shard whose volume takes nothing", async () => {
    const groups = [{ ...groupSettingsDefault, name: "own", databases: ["messages"], quotaBytes }];
    const m = new StoreMachine({ seed: 1, store: { groups }, segmentBytes });
    const { store } = await m.boot();
    store.useConsumed(async () => store.tail());
    m.kv.inject({ on: "write", path: /state/, fails: "ENOSPC", times: Number.POSITIVE_INFINITY });
    await m.clock.complete(write(store.state("owner"), "row", Buffer.of(1)));
    for (let n = 0; n < 200; n++) {
      // By then its entries are copied out of the log.
      if (store.refusal !== undefined) await m.clock.advance(400_000);
      await m.clock.complete(append(store, large));
      await m.clock.advance(100);
    }
    expect(store.counters.generationsConsumed).toBeGreaterThan(0);
  });

  test("by the spare segments that a burst has left", async () => {
    const groups = [
      { ...groupSettingsDefault, quotaBytes },
      { ...groupSettingsDefault, name: "roomy", databases: ["messages"] },
    ];
    const log = { spareSegmentsMax: 64 };
    const m = new StoreMachine({ seed: 1, store: { groups }, segmentBytes, log });
    const { store } = await m.boot();
    m.kv.inject({ on: "sync", delayMs: 3_000, times: 1 });
    await m.clock.complete(Promise.all(Array.from({ length: 200 }, () => append(store, large))));
    await m.clock.advance(600_000);
    expect(
      await m.clock.complete(write(store.state("owner"), "row", Buffer.of(1))),
    ).toBeUndefined();
  });

  test.each([
    ["drop", "hangs"],
    ["drop", "fails"],
    ["rotate", "hangs"],
    ["rotate", "fails"],
  ] as const)("behind another group whose %s %s", async (call, how) => {
    const groups = [
      { ...groupSettingsDefault, name: "first", databases: ["messages"], quotaBytes },
      { ...groupSettingsDefault, quotaBytes },
    ];
    const m = new StoreMachine({ seed: 1, store: { groups }, segmentBytes });
    const { store } = await m.boot();
    const broken = vi.spyOn(LogShard.prototype, call).mockImplementation((): Promise<void> => {
      return how === "hangs" ? new Promise(() => undefined) : Promise.reject(new Error("no"));
    });
    onTestFinished(() => broken.mockRestore());
    store.useConsumed(async () => store.tail());
    for (let n = 0; n < 105 && store.refusal === undefined; n++) {
      await m.clock.complete(append(store, large));
      await m.clock.advance(200);
    }
    await m.clock.advance(60_000);
    // Rows that replace each other fill a group until it is measured.
    for (let n = 0; n < 80; n++) {
      const written = write(store.state("owner"), "row", Buffer.alloc(250_000));
      expect(await m.clock.complete(written)).toBeUndefined();
      await m.clock.advance(2_000);
    }
  });

  test("behind one of its shards that does not get a consumed generation dropped", async () => {
    const m = machine();
    const { store } = await m.boot();
    await fillUp(m, store);
    const drop = vi.spyOn(LogShard.prototype, "drop").mockImplementationOnce(hang);
    onTestFinished(() => drop.mockRestore());
    store.useConsumed(async () => store.tail());
    await m.clock.advance(30_000);
    expect(store.refusal).toBeUndefined();
  });

  test("behind a look-up of floors that hangs, once an operator has made room", async () => {
    const m = machine();
    const { store } = await m.boot();
    await m.clock.complete(write(store.state("owner"), "large", Buffer.alloc(quotaBytes / 8)));
    await fillUp(m, store);
    const look = vi.fn(hang);
    store.useConsumed(look);
    await m.clock.advance(30_000);
    expect(store.refusal?.code).toBe("STORE_QUOTA_EXCEEDED");
    await m.clock.complete(write(store.state("owner"), "large", undefined));
    await m.clock.advance(30_000);
    expect(store.refusal).toBeUndefined();
    expect(look).toHaveBeenCalledOnce();
  });

  test("nor sacrifices, while floors take long to say that all is consumed", async () => {
    const m = machine({ onFull: "drop_oldest" });
    const { store } = await m.boot();
    store.useConsumed(() => sleep(m.clock, 120_000).then(() => store.tail()));
    await fillUp(m, store);
    await m.clock.advance(130_000);
    expect(store.refusal).toBeUndefined();
    expect(store.counters.generationsSacrificed).toBe(0);
  });

  test.each([
    ["hangs", hang],
    ["fails", () => Promise.reject(new Error("no"))],
  ])("of what is consumed, nor sacrifices, behind a trim of the log that %s", async (_, trim) => {
    const m = machine({ onFull: "drop_oldest" });
    const { store, log } = await m.boot();
    vi.spyOn(log, "sizeBytes", "get").mockReturnValue(quotaBytes / 2);
    vi.spyOn(log, "trim").mockImplementation(trim);
    await fillUp(m, store);
    await m.clock.advance(30_000);
    store.useConsumed(async () => store.tail());
    await m.clock.advance(30_000);
    expect(store.refusal).toBeUndefined();
    expect(store.counters.generationsSacrificed).toBe(0);
  });

  test.each([0, 5_000])("behind another group that is not measured from %i ms on", async (ms) => {
    const m = machine({ name: "rows", databases: ["state"], quotaBytes: quotaBytes / 16 });
    const sizeBytes = m.kv.sizeBytes.bind(m.kv);
    vi.spyOn(m.kv, "sizeBytes").mockImplementation((path) =>
      path.includes("messages") && m.clock.elapsedMs() >= ms ? hang() : sizeBytes(path),
    );
    const { store } = await m.boot();
    await m.clock.advance(60_000);
    for (let n = 0; n < 300; n++) {
      const written = write(store.state("owner"), "row", Buffer.alloc(8_000));
      expect(await m.clock.complete(written)).toBeUndefined();
      await m.clock.advance(100);
    }
  });
});
