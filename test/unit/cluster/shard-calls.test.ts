import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { defaultForwardSettings } from "../../../src/cluster/core/forward-queue.ts";
import { ShardCalls } from "../../../src/cluster/shard-calls.ts";
import type { LogReplica, ShardCall } from "../../../src/store/index.ts";

test("what returns to an earlier start ends no call of this one", async () => {
  const clock = new SimClock();
  const ids: number[] = [];
  const start = (name: string) =>
    new ShardCalls({
      ...{ clock, name, settings: defaultForwardSettings, leader: () => 2 },
      replica: { whenApplied: (_, then) => then() } as LogReplica,
      send: (_, message) => message.kind === "call" && ids.push(message.id),
      refused: () => undefined,
    });
  void start("earlier").ask({} as ShardCall);
  await clock.advance(1_000);
  const later = start("later");
  const asked = later.ask({} as ShardCall);
  for (const [value, id] of ids.entries())
    later.returned({ kind: "returned", id, value, timeUs: 1 });
  expect(await asked).toBe(1);
});
