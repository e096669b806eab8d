import { expect, onTestFinished, test } from "vitest";
import { ReplicaThree } from "../support/replica-three.ts";
import { append, appendRequest } from "../support/store-calls.ts";

test.each([0, 1, 2, 3])("a hold loses nothing to a drop that is asked %i ms later", async (ms) => {
  const three = new ReplicaThree("holds");
  onTestFinished(() => three.close());
  const { clock } = three.world;
  const store = await clock.complete(three.open({ shards: 1 }), 60_000);
  await clock.complete(append(store, appendRequest("t", "v")));
  await clock.complete(store.rotate());
  const { operator } = store;
  const drop = () => operator.dropUntil(Number.MAX_SAFE_INTEGER);
  const held = operator.hold("h");
  await clock.advance(ms);
  // It may come to the leader first.
  const [, early] = await clock.complete(Promise.all([held, drop()]));
  expect(operator.holds()).toMatchObject([{ lostTtvs: 0 }]);
  await clock.complete(operator.releaseHold("h"));
  expect(early + (await clock.complete(drop()))).toBe(1);
});
