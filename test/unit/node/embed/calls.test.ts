// Calls of the program that it does not await.

import { expect, test } from "vitest";
import { InsideFace } from "../../../../src/node/embed/inside.ts";
import type { LocalStore } from "../../../../src/store/index.ts";
import { BrokerWorld } from "../../../support/broker-world.ts";

async function start(callsMax: number) {
  const world = await BrokerWorld.start({ shards: 1 });
  const { clock, broker } = world;
  const store = world.store.inner as LocalStore;
  const inside = new InsideFace({ store, clock, broker, callsMax });
  const put = (key: string) => inside.transact("app", async (tx) => tx.put(key, Buffer.from("v")));
  return { clock, inside, put };
}

test("calls beyond the limit are refused and do nothing, until others have ended", async () => {
  const { clock, inside, put } = await start(3);
  const taken = [put("a"), inside.retained("t"), inside.subscribe("t")];
  const refused = [put("b"), inside.retained("t"), inside.subscribe("t")];
  const ends = await clock.complete(Promise.allSettled([...taken, ...refused]));
  expect(ends.map((end) => (end.status === "rejected" ? end.reason.code : "fine"))).toEqual([
    ...Array(3).fill("fine"),
    ...Array(3).fill("NODE_CALLS_TOO_MANY"),
  ]);
  const rows = await clock.complete(inside.transact("app", (tx) => tx.list("", 10)));
  expect(rows.map(({ key }) => key)).toEqual(["a"]);
});

test("a call that has ended, well or not, has made room for the next one", async () => {
  const { clock, inside, put } = await start(1);
  const oneByOne = async (): Promise<void> => {
    await put("a");
    await inside.retained("t");
    await inside.subscribe("t");
    await inside.transact("app", () => Promise.reject(new Error("oops"))).catch(() => undefined);
    await put("b");
  };
  await expect(clock.complete(oneByOne())).resolves.toBeUndefined();
});
