import { expect, test, vi } from "vitest";
import { WriterTable, writerIdleUsMax, writersMax } from "../../../src/store/writers.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test("writers that are idle for a day make room, also where nothing was written since", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const open = (n: number) => store.openWriter(`will ${n}`, "p");
  await m.clock.complete(Promise.all(Array.from({ length: writersMax }, (_, n) => open(n))));
  const refusal = { code: "STORE_LIMIT_REACHED" };
  await expect(m.clock.complete(open(writersMax))).rejects.toMatchObject(refusal);
  await m.clock.advance(writerIdleUsMax / 1_000 + 1_000);
  await m.clock.complete(open(writersMax));
  // The others have gone.
  await m.clock.complete(open(writersMax + 1));
});

test("an over-full table of writers comes back from a checkpoint, and from a salvage", async () => {
  const m = new StoreMachine({ seed: 2, store: { shards: 1 } });
  const { store } = await m.boot();
  const count = writersMax + 2_000;
  using opens = vi.spyOn(WriterTable.prototype, "applyOpen");
  const epoch = await m.clock.complete(store.openWriter("will", "p"));
  const table = opens.mock.contexts[0] as WriterTable;
  opens.mockRestore();
  for (let n = 1; n < count; n++) table.applyOpen(`node 1.${n}`, epoch);
  await m.clock.complete(store.checkpoint());
  const hashAt = ({ operator }: typeof store) =>
    m.clock.complete(operator.logicalHash(store.logShards[0]!));
  const before = await hashAt(store);
  m.crash();
  expect(await hashAt((await m.boot()).store)).toBe(before);
  m.crash();
  const rows = m.kv.paths.find((path) => m.kv.peek(path).length > count)!;
  m.kv.damage(rows, () => true);
  const mended = (await m.boot()).store;
  expect(m.events.map(({ event }) => event)).toContain("store.kv_mended");
  expect(await hashAt(mended)).toBe(before);
});
