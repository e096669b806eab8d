import { expect, onTestFinished, test, vi } from "vitest";
import { Spread } from "../../src/cluster/spread.ts";
import { encodeQuestion } from "../../src/store/far/questions.ts";
import { nodeOf } from "../support/cluster-three.ts";
import { ReplicaThree } from "../support/replica-three.ts";
import { SpreadFive } from "../support/spread-five.ts";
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

test("a node without a replica does not forget a hold for an answer that comes late", async () => {
  const five = await (await new SpreadFive("late").start()).spread();
  const { operator } = nodeOf(five.strangers()[0]!).store;
  const { ask } = Spread.prototype;
  const late = Promise.withResolvers<void>();
  const facts = encodeQuestion({ kind: "facts", atUs: 0 })[0];
  // As from a replica behind a slow link, while the next question goes to another one.
  const asking = vi.spyOn(Spread.prototype, "ask");
  onTestFinished(() => asking.mockRestore());
  asking.mockImplementation(async function (this: Spread, shard, question) {
    const answer = await ask.call(this, shard, question);
    if (question[0] === facts) await late.promise;
    return answer;
  });
  await five.clock.advance(6_000);
  asking.mockRestore();
  await five.complete(operator.hold("h"));
  late.resolve();
  await five.clock.advance(1);
  expect(operator.holds()).toMatchObject([{ name: "h" }]);
});
