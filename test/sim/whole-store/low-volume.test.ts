// A volume that is low takes what is consumed, and nothing else (docs/decisions/145-low-volume.md).

import { expect, test, vi } from "vitest";
import { sleep } from "../../../src/base/index.ts";
import { groupSettingsDefault, type StoreSettings } from "../../../src/store/index.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const kib = 1024;
/** Low below 1 MiB, and roomy again with 64 KiB more. */
const lowBytes = 1024 * kib;
const watermarks = {
  low: { usedShare: 0, freeBytes: lowBytes },
  critical: { usedShare: 1, freeBytes: 0 },
};

async function setUp(settings: Partial<StoreSettings> = {}) {
  const m = new StoreMachine({ seed: 5, store: { shards: 1, watermarks, ...settings } });
  const { clock, disk } = m;
  const { store } = await m.boot();
  const floors = vi.fn(async () => store.tail());
  store.useConsumed(floors);
  const write = async (sizeKib: number, topic = "a"): Promise<void> => {
    for (let n = 0; n < sizeKib; n += 10) {
      await clock.complete(append(store, appendRequest(topic, "x".repeat(10 * kib))));
    }
  };
  const seal = async (count: number): Promise<void> => {
    for (let n = 0; n < count; n++) {
      await write(100);
      await clock.complete(store.rotate());
    }
  };
  /** Somebody else leaves so much. Simulated slabs take nothing of the disk: their drops give no room. */
  let totalBytes = 2 ** 40;
  const leave = async (freeBytes: number, forMs: number): Promise<void> => {
    await clock.advance(0);
    totalBytes += freeBytes - disk.freeBytes;
    disk.setCapacity(totalBytes);
    await clock.advance(forMs);
  };
  const yielded = () =>
    m.events.flatMap(({ event, fields }) =>
      event === "store.generation_yielded" ? [fields!] : [],
    );
  return { m, store, floors, write, seal, leave, yielded };
}

test("the oldest consumed generations go, as many as the volume lacks", async () => {
  const { m, store, floors, seal, leave, yielded } = await setUp();
  await seal(5);
  expect(floors).not.toHaveBeenCalled();
  await leave(lowBytes - 90 * kib, 0);
  // Their room shows late.
  await m.clock.runUntil(() => yielded().length > 0, 5_000);
  await m.clock.advance(2_500);
  expect(store.refusal?.code).toBe("STORE_VOLUME_LOW");
  await leave(lowBytes + 110 * kib, 20_000);
  expect(store.refusal).toBeUndefined();
  const each = { group: "default", ttvs: 10 };
  expect(yielded()).toMatchObject([1, 2].map((number) => ({ ...each, number })));
  expect(store.counters).toMatchObject({ generationsYielded: 2, generationsConsumed: 0 });
});

test("what is owed or held stays, also with drop_oldest", async () => {
  const groups = [{ ...groupSettingsDefault, onFull: "drop_oldest" as const }];
  const { m, store, floors, seal, write, leave, yielded } = await setUp({ groups });
  await seal(1);
  floors.mockResolvedValue(store.tail());
  await seal(1);
  await m.clock.complete(store.operator.hold("audit", { afterUs: store.tail() }));
  await seal(1);
  await write(1_100);
  const kept = () => store.operator.generations(store.logShards[0]!).length;
  await leave(300 * kib, 30_000);
  expect([yielded().length, kept()]).toEqual([1, 3]);
  floors.mockImplementation(async () => store.tail());
  await m.clock.advance(30_000);
  expect([yielded().length, kept()]).toEqual([2, 2]);
  expect(store.counters.generationsSacrificed).toBe(0);
});

test("a current generation goes once it is consumed; then a volume that stays low costs nothing", async () => {
  const { m, store, floors, write, leave, yielded } = await setUp();
  await write(100);
  floors.mockResolvedValue(store.tail());
  await write(1_000);
  await leave(300 * kib, 10_000);
  expect(m.phases.get("generation.rotated")).toBeUndefined();
  floors.mockImplementation(async () => store.tail());
  await m.clock.advance(10_000);
  expect(yielded()).toMatchObject([{ ttvs: 110 }]);
  floors.mockClear();
  await m.clock.advance(60_000);
  expect([m.phases.get("generation.rotated"), floors.mock.calls.length]).toEqual([1, 0]);
});

test("a current generation that holds little is not ended", async () => {
  const { m, write, leave } = await setUp();
  await write(100);
  await leave(300 * kib, 10_000);
  expect(m.phases.get("generation.rotated")).toBeUndefined();
});

test("look-ups that find nothing to drop take a twentieth of the time", async () => {
  const { m, floors, seal, leave } = await setUp();
  await seal(1);
  floors.mockImplementation(() => sleep(m.clock, 1_000).then(() => new Map()));
  await leave(300 * kib, 100_000);
  expect(floors).toHaveBeenCalledTimes(5);
});

test("the oldest goes first, of whichever group", async () => {
  const groups = [{ ...groupSettingsDefault, name: "other", databases: ["audit"] }];
  const { m, store, write, leave, yielded } = await setUp({ groups });
  const audit = { name: "audit", layout: "log" as const, shards: 1, topics: ["audit"] };
  await m.clock.complete(store.operator.createDatabase(audit));
  for (const topic of ["audit", "messages", "audit"]) {
    await write(100, topic);
    await m.clock.complete(store.operator.rotate(topic));
  }
  await leave(300 * kib, 2_500);
  expect(yielded().map(({ group }) => group)).toEqual(["other", "default", "other"]);
});
