// Retained puts that meet a fence (docs/decisions/107-slow-nodes.md).

import { expect, test } from "vitest";
import { SimClock, settle } from "../../../src/base/sim-clock.ts";
import { OwnedPuts } from "../../../src/session/owned-puts.ts";
import type { MapShard } from "../../../src/store/index.ts";
import { storeError } from "../../support/fake-store.ts";

/** A shard with a fence of time 7, which decides a write when it is told to. */
function rig(owns: boolean, afterWills?: () => Promise<void> | undefined) {
  const clock = new SimClock();
  const sent: Array<(code?: string) => void> = [];
  const written: string[] = [];
  const told: string[] = [];
  const write: MapShard["write"] = ([row], [guard], done) => {
    sent.push((code = guard?.timeUs === 7 ? undefined : "STORE_GUARD_FAILED") => {
      if (code === undefined) written.push(row!.key);
      done(code === undefined ? undefined : storeError(code, "retry"), 0);
    });
  };
  const get = async () => ({ timeUs: 7 });
  const shard = { number: 1, barrier: () => undefined, get, write } as unknown as MapShard;
  const puts = new OwnedPuts({
    clock,
    settings: { putWaitMs: 15_000 },
    counters: { retainedPutsHeld: 0 },
    owns: async () => owns,
    ...(afterWills && { afterWills }),
  });
  const put = (key: string): void => {
    const write = { key, value: undefined };
    puts.put(shard, "c", { write, done: (error) => told.push(`${key} ${error?.code ?? "put"}`) });
  };
  const decide = async (code?: string): Promise<void> => {
    sent.shift()!(code);
    await settle();
  };
  return { clock, puts, put, decide, sent, written, told };
}

test("a put that comes between the refusals of two others does not overtake the second", async () => {
  const { put, decide, sent, written } = rig(true);
  put("1");
  put("2");
  await decide();
  put("3");
  await decide();
  expect(sent).toHaveLength(3);
  while (sent.length > 0) await decide();
  expect(written).toEqual(["1", "2", "3"]);
});

test("of a session that has gone on elsewhere all that wait are refused", async () => {
  const { put, decide, told } = rig(false);
  put("1");
  put("2");
  await decide();
  await decide();
  expect(told).toEqual(["1 SESSION_PUT_FENCED", "2 SESSION_PUT_FENCED"]);
});

test("a put of unknown fate is in doubt until its shard has taken a later one", async () => {
  const { puts, put, decide, sent } = rig(true);
  put("1");
  await decide("STORE_FATE_UNKNOWN");
  expect([puts.isInDoubt("c"), puts.isInDoubt("other")]).toEqual([true, false]);
  put("2");
  while (sent.length > 0) await decide();
  expect(puts.isInDoubt("c")).toBe(false);
});

test("puts that wait for a majority keep their order, and are refused together in the end", async () => {
  let hasMajority = false;
  const { clock, puts, put, sent, told } = rig(true, () =>
    hasMajority ? undefined : Promise.reject(storeError("STORE_NOT_LEADER", "retry")),
  );
  put("1");
  put("2");
  await clock.advance(9_000);
  expect([told, puts.isInDoubt("c")]).toEqual([[], true]);
  await clock.advance(2_000);
  expect(told).toEqual(["1 SESSION_PUT_UNHEARD", "2 SESSION_PUT_UNHEARD"]);
  put("3");
  put("4");
  hasMajority = true;
  await clock.advance(200);
  expect(sent).toHaveLength(2);
});
