import { expect, test, vi } from "vitest";
import { slowBytesPerSMax, writeBackBytesMin } from "../../../src/store/write-back.ts";
import { KvBench } from "../../support/store-parts.ts";

async function open() {
  const bench = new KvBench(1);
  const opening = vi.spyOn(bench.driver, "open");
  const kv = await bench.openKv();
  const syncs = vi.spyOn(await opening.mock.results[0]!.value, "writeBack");
  let count = 0;
  const write = (sizeBytes: number) =>
    bench.run(kv.write((batch) => batch.put(Buffer.from(`${count++}`), Buffer.alloc(sizeBytes))));
  /** In ten writes a second. */
  const writeFor = async (seconds: number, bytesPerS: number) => {
    for (let step = 0; step < 10 * seconds; step++) {
      await write(Math.floor(bytesPerS / 10));
      await bench.clock.advance(100);
    }
  };
  return { bench, kv, syncs, write, writeFor };
}

test("a store that is written to slowly is synced every few seconds", async () => {
  const { syncs, writeFor } = await open();
  await writeFor(30, slowBytesPerSMax / 2);
  expect(syncs.mock.calls.length).toBeGreaterThanOrEqual(9);
  expect(syncs.mock.calls.length).toBeLessThanOrEqual(15);
});

test("one that is written to fast is synced only when that has ended, once", async () => {
  const { bench, syncs, writeFor } = await open();
  await writeFor(8, 2 * slowBytesPerSMax);
  expect(syncs).not.toHaveBeenCalled();
  await bench.clock.advance(60_000);
  expect(syncs).toHaveBeenCalledTimes(1);
});

test("little, what its owner has synced, and a closed store are left alone", async () => {
  const { bench, kv, syncs, write } = await open();
  await write(writeBackBytesMin - 100);
  await bench.clock.advance(60_000);
  await write(writeBackBytesMin);
  await bench.run(kv.sync());
  await bench.clock.advance(60_000);
  await write(writeBackBytesMin);
  await bench.run(kv.close());
  await bench.clock.advance(60_000);
  expect(syncs).not.toHaveBeenCalled();
});

test("an early sync that fails is the failure of the next one, also behind a new opening", async () => {
  const { bench, kv, write } = await open();
  bench.driver.inject({ on: "sync", fails: "EIO" });
  await write(writeBackBytesMin);
  await bench.clock.advance(5000);
  await write(1);
  await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "STORE_SYNC_FAILED" });
  expect(kv.proof).toBeUndefined();
});

test("a sync waits for an early one that is under way, and hears of its failure", async () => {
  const { bench, kv, syncs, write } = await open();
  syncs.mockImplementationOnce(
    () => new Promise((_, reject) => bench.clock.schedule(9000, () => reject(new Error("EIO")))),
  );
  await write(writeBackBytesMin);
  await bench.clock.advance(5000);
  await expect(bench.run(kv.sync())).rejects.toMatchObject({ code: "STORE_SYNC_FAILED" });
});

test("an early sync that only lacked space leaves nothing behind", async () => {
  const { bench, kv, write } = await open();
  bench.driver.inject({ on: "sync", fails: "ENOSPC" });
  await write(writeBackBytesMin);
  await bench.clock.advance(5000);
  await write(1);
  expect(await bench.run(kv.sync())).toBe(kv.proof);
});

test("none begins beside a sync, which might then not hear of a failure", async () => {
  const { bench, kv, syncs, write } = await open();
  bench.driver.inject({ on: "sync", delayMs: 9000 });
  const syncing = kv.sync();
  await write(writeBackBytesMin);
  await bench.run(syncing);
  expect(syncs).not.toHaveBeenCalled();
});
