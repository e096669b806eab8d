// A write of a durable shared group that a crash has cut in parts, at a node by itself.

import { expect, test, vi } from "vitest";
import { storeError } from "../../support/fake-store.ts";
import { ModelClient } from "../../support/session-model.ts";
import { World } from "../../support/session-world.ts";

const shared = "$share/g/t";

test.each(["at once", "behind one that failed"])(
  "cut %s, with a stop amid what it has left: each message at QoS 2 comes once",
  async (when) => {
    const world = await World.start();
    const model = new ModelClient(world, "s", true);
    await model.connect({});
    await model.client.subscribe(shared, { qos: 2 });
    await world.advance(100);
    // Its times are reserved by then.
    await world.publish("first", "t", "first-0");
    await world.advance(200);
    model.answerAll();
    await world.advance(200);
    const shard = world.store.state(shared);
    const write = shard.write.bind(shard);
    const spy = vi.spyOn(shard, "write");
    spy.mockImplementation((all) => write(all.slice(0, 4), [], () => undefined));
    if (when !== "at once") {
      spy.mockImplementationOnce((_all, _guards, done) => {
        world.clock.schedule(150, () => done(storeError("STORE_FAILED", "retry"), 0));
      });
    }
    const texts = Array.from({ length: 10 }, (_, n) => `p-${n}`);
    for (const some of [texts.slice(0, 5), texts.slice(5)]) {
      const sent = some.map((text) => world.publishLater("p", "t", text, { qos: 2 }));
      await world.clock.complete(Promise.all(sent));
      await world.advance(100);
    }
    await world.advance(500);
    await world.crash();
    for (const rounds of [4, 30]) {
      await model.connect({ receiveMaximum: 1 });
      for (let round = 0; round < rounds; round++) {
        await world.advance(100);
        model.answer(0);
      }
      await world.restart();
    }
    for (const text of texts) model.check(text, true);
    expect(model.faults).toEqual([]);
  },
);
