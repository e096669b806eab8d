import { expect, test } from "vitest";
import { writerIdleUsMax, writersMax } from "../../../src/store/writers.ts";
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
