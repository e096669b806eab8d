// Sessions that get a message now and then, at a node by itself (docs/decisions/124).

import { expect, test } from "vitest";
import { World } from "../../support/session-world.ts";

const hourMs = 3_600_000;

async function quietFor(ms: number) {
  const world = await World.start();
  const s = await world.client("s").connect();
  await s.subscribe("t");
  await world.advance(ms);
  s.take();
  return { world, s };
}

test.each([
  [1, 0],
  [25, 1],
])("a message behind %i quiet hours waits for %i writes of its session", async (hours, count) => {
  const { world, s } = await quietFor(hours * hourMs);
  const { counters } = world.sessions;
  const [before, writes] = [counters.checkpointWrites, [] as number[]];
  s.onPublish = () => writes.push(counters.checkpointWrites - before);
  await world.publish("p", "t", "m");
  await world.advance(100);
  expect(writes).toEqual([count]);
});

test.each([0, -hourMs])(
  "what came before a crash has DUP, what came behind it has not: the clock steps by %i ms",
  async (stepMs) => {
    const { world, s } = await quietFor(hourMs);
    await world.publish("p", "t", "sent");
    expect(s.take()).toEqual(["publish 1 q1 t sent"]);
    world.clock.stepWall(stepMs * 1000);
    await world.crash();
    await world.advance(10);
    await world.publish("p", "t", "away");
    await s.connect();
    await world.publish("p", "t", "back");
    await world.advance(10);
    const lines = s.take().map((line) => line.replace(/.*q1 /, ""));
    expect(lines).toEqual(["dup t sent", "t away", "t back"]);
  },
);
