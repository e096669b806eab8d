// Last matches go ahead of their checkpoint (docs/decisions/122-checkpoints-of-many-sessions.md).

import { expect, test, vi } from "vitest";
import { DurableKv } from "../../../src/store/durable-kv.ts";
import { amount } from "../../support/amount.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

const topics = Array.from({ length: 900 }, (_, n) => `t/${n}`);

test("wherever power fails in a checkpoint, no filter has matched later than is known", async () => {
  for (let seed = 1; seed <= amount(6, 20, 200); seed++) {
    const m = new StoreMachine({ seed, store: { shards: 1, stateShards: 1 } });
    const storedUs = new Map<string, number>();
    for (let round = 0; round < 5; round++) {
      const { store } = await m.clock.complete(m.open());
      for (const topic of topics) store.interest.add(topic, new Map());
      await m.clock.complete(store.start());
      const [shard] = store.tail().keys();
      const hidden = [...storedUs].filter(
        ([topic, timeUs]) => store.interest.lastMatchUs(topic, shard!)! < timeUs,
      );
      expect(hidden.length, `seed ${seed}, round ${round}`).toBe(0);
      const publish = async (topic: string): Promise<void> => {
        const outcome = await append(store, appendRequest(topic, "x"));
        if (outcome.kind === "stored") storedUs.set(topic, outcome.timeUs);
      };
      await m.clock.complete(Promise.all(topics.map(publish)));
      // Behind so many batches of its rows; the fifth has its number.
      let left = seed % 2 === 0 ? 5 : 1 + m.random.below(5);
      const { write } = DurableKv.prototype;
      const cut = new Promise<void>((resolve) => {
        vi.spyOn(DurableKv.prototype, "write").mockImplementation(async function (
          this: DurableKv,
          ...args
        ) {
          await write.apply(this, args);
          if (!/messages.*store$/.test(this.path) || --left > 0) return;
          m.crash();
          resolve();
        });
      });
      store.checkpoint().catch(() => undefined);
      await m.clock.complete(cut);
      vi.restoreAllMocks();
    }
    expect(m.events.map(({ event }) => event)).not.toContain("store.shard_store_mended");
  }
});
