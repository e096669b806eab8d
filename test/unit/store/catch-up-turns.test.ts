import { expect, test, vi } from "vitest";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test.each([
  ["nothing", 0, 1024],
  ["a light write", 200, 128],
  ["a heavy write", 100_000, 1024],
])("beside %s of %i bytes a reader catches up by %i TTVs a turn", async (_, bytes, count) => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store, log } = await m.clock.complete(m.open());
  await m.clock.complete(store.start());
  const appends = Array.from({ length: 2000 }, () => append(store, appendRequest("t", "x")));
  await m.clock.complete(Promise.all(appends));
  await m.clock.advance(1000);
  // Into the cache: no turn is cut short by the disk.
  new Reader(store, ["t"], new Map());
  await m.clock.advance(1000);
  vi.spyOn(log, "pendingBytes", "get").mockReturnValue(bytes);
  const reader = new Reader(store, ["t"], new Map(), { room: 0 });
  await m.clock.advance(1000);
  reader.room = 2000;
  reader.subscriber.wake();
  expect(reader.received.length).toBe(count);
  await m.clock.advance(1000);
  expect(reader.received.length).toBe(2000);
});
