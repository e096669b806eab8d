import { expect, test, vi } from "vitest";
import { MemoryKv } from "../../../src/kv/memory-store.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

/** Appends as many messages as each fill a block by themselves. */
async function sealBlocks(count: number): Promise<StoreMachine> {
  const m = new StoreMachine({ seed: 1, segmentBytes: 4 * 1024 * 1024 });
  const { store } = await m.boot();
  store.interest.add("#", new Map());
  for (let n = 0; n < count; n++) {
    await m.clock.complete(append(store, appendRequest("a/b", "v".repeat(64 * 1024))));
  }
  return m;
}

test("blocks that are sealed in quick succession go to the slab together, and soon", async () => {
  const m = await sealBlocks(5);
  expect(m.phases.get("slab.written")).toBe(1);
  await m.clock.advance(200);
  expect([m.phases.get("slab.sealed"), m.phases.get("slab.written")]).toEqual([5, 2]);
});

test("half a megabyte of sealed blocks does not wait for more", async () => {
  const m = await sealBlocks(12);
  expect(m.phases.get("slab.written")).toBe(2);
});

test("the driver is told how much gathered blocks hold, so that it can use memory again", async () => {
  const batch = vi.spyOn(MemoryKv.prototype, "batch");
  const m = await sealBlocks(5);
  await m.clock.advance(200);
  const told = (batch.mock.calls as number[][]).flatMap(([bytes]) => bytes ?? []);
  batch.mockRestore();
  expect(told.map((bytes) => Math.floor(bytes / (64 * 1024)))).toEqual([1, 4]);
});
