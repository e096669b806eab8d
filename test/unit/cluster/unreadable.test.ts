// A committed entry that this release cannot read: a replica stops before it, and guesses nothing.

import { expect, test, vi } from "vitest";
import { entryVersionMax } from "../../../src/store/entry-names.ts";
import { ReplicaThree } from "../../support/replica-three.ts";
import { append, appendRequest } from "../../support/store-calls.ts";

type Command = { readonly version: number; readonly data: Uint8Array };

const limitMs = 60_000;

function firstCauseOf(error: Error | undefined): Error | undefined {
  return error?.cause instanceof Error ? firstCauseOf(error.cause) : error;
}

test.each([
  [
    "an entry of a later version",
    "STORE_FORMAT_NEWER",
    ({ data }: Command) => ({ version: entryVersionMax + 1, data }),
  ],
  [
    "a command of an unknown kind",
    "CLUSTER_COMMAND_CORRUPT",
    ({ version, data }: Command) => ({ version, data: Buffer.from(data).fill(99, 0, 1) }),
  ],
])("a follower that is given %s stops for %s, and applies none of it", async (_, code, alter) => {
  const three = new ReplicaThree("unreadable");
  const { follower, world } = three;
  const store = await world.clock.complete(three.open({ shards: 1 }), limitMs);
  await world.clock.complete(append(store, appendRequest("t", "before")), limitMs);
  await world.clock.advance(1_000);
  const [shard = 0] = store.logShards;
  const applied = () => {
    const { appliedIndex, appliedUs } = store.operator.shard(shard)!;
    return { appliedIndex, appliedUs };
  };
  const before = applied();

  const leader = three.machines.find(
    ({ process }) => process?.host.group(shard)?.status().role === "leader",
  )!.process!;
  const group = leader.host.group(shard)!;
  const enter = group.enter.bind(group);
  vi.spyOn(group, "enter").mockImplementationOnce((commands) => enter(commands.map(alter)));
  for (const value of ["unreadable", "behind it"]) {
    leader.store?.append(appendRequest("t", value), () => undefined);
    await world.clock.advance(1);
  }
  await world.clock.advance(10_000);
  expect(follower.failure).toMatchObject({ code: "STORE_FAILED" });
  expect(firstCauseOf(follower.failure)).toMatchObject({ code });
  expect(applied()).toEqual(before);
  three.close();
});
