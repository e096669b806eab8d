// Clients choose the sizes of rows: pages of them end at a MiB.

import { expect, test, vi } from "vitest";
import { eachEntry, pagesOf } from "../../../src/session/listing.ts";
import type { MapShard } from "../../../src/store/index.ts";
import { World } from "../../support/session-world.ts";

const walks: Record<string, (world: World, shard: MapShard) => Promise<unknown>> = {
  "a SUBSCRIBE": async (world) => {
    await (await world.client("s").connect()).subscribe("#", { qos: 0 });
    await world.advance(1000);
  },
  "the sweep": (world) => world.advance(610_000),
  "a visit": ({ clock }, shard) => clock.complete(eachEntry(shard, "retained/", () => undefined)),
  "a survey": async ({ clock }, shard) => {
    const pages = pagesOf(shard, "retained/");
    while (!(await clock.complete(pages.next())).done);
  },
};

test.each(Object.keys(walks))("%s reads all large rows, a MiB at a time", async (name) => {
  const world = await World.start();
  const shard = world.store.state("t");
  const topics = Array.from({ length: 100 }, (_, n) => `r/${n}`);
  for (const topic of topics.filter((one) => world.store.state(one) === shard).slice(0, 7)) {
    await world.publish("p", topic, "m".repeat(600_000), { retain: true });
  }
  const { mock } = vi.spyOn(shard, name === "a SUBSCRIBE" ? "match" : "list");
  await walks[name]!(world, shard);
  const pages = mock.settledResults.filter((_, at) => mock.calls[at]![0] === "retained/");
  const counts = pages.map(({ value }) => (Array.isArray(value) ? value : value.entries).length);
  // The pages of the sweep end at a quarter of that.
  const most = name === "the sweep" ? 1 : 2;
  expect([Math.max(...counts), counts.reduce((sum, count) => sum + count)]).toEqual([most, 7]);
});
