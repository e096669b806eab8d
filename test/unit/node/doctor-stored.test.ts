import { expect, onTestFinished, test, vi } from "vitest";
import { readFile, replaceFile } from "../../../src/base/index.ts";
import { kvErrors } from "../../../src/kv/index.ts";
import { storedCheck } from "../../../src/node/admin/doctor-stored.ts";
import { formatStamp } from "../../../src/node/data-dir.ts";
import { LogSlab } from "../../../src/store/slab/log-slab.ts";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

/** One log shard with three blocks in a sealed slab, and none in the current one. */
async function stored() {
  const m = new StoreMachine({ seed: 4, store: { shards: 1 } });
  const { store } = await m.boot();
  const { clock, disk } = m;
  for (const topic of ["a", "b", "c"])
    await clock.complete(append(store, appendRequest(topic, "x")));
  await clock.complete(store.rotate());
  await clock.complete(store.operator.compact());
  const blocks = m.kv.paths.find((path) => path.includes("g00000001/blocks"))!;
  const dir = blocks.slice(0, blocks.indexOf("/db/"));
  const stamp = Buffer.from(formatStamp({ format: 2, siteId: "0".repeat(32) }));
  for (const name of ["FLAGSTONE", "FLAGSTONE.copy"]) {
    await clock.complete(replaceFile(disk, `${dir}/${name}`, stamp));
  }
  const { operator } = store;
  return {
    ...{ m, blocks, dir, shard: store.logShards[0] },
    running: () => clock.complete(storedCheck({ dir, disk, operator })),
    atRest: () => clock.complete(storedCheck({ dir, disk })),
    rot: async (path: string) => {
      const bytes = await clock.complete(readFile(disk, path));
      bytes[3]! ^= 1;
      await clock.complete(replaceFile(disk, path, bytes));
    },
  };
}

test("doctor reads the newest block of each shard, and fails where that is damaged or unreadable", async () => {
  const { m, blocks, shard, running } = await stored();
  const [oldest, , newest] = m.kv.peek(blocks);
  // Left to `verify`.
  m.kv.flipBit(blocks, oldest![0], oldest![1].length * 4);
  expect(await running()).toMatchObject({
    state: "ok",
    message: expect.stringMatching(/newest blocks of 1 shards are whole; `flagstone verify`/),
  });
  m.kv.inject({ on: "read", path: blocks, fails: "EIO" });
  expect(await running()).toMatchObject({
    state: "failed",
    message: expect.stringContaining("could not be read"),
  });
  m.kv.heal();
  m.kv.flipBit(blocks, newest![0], newest![1].length * 4);
  const message = `the newest block is damaged in shards ${shard}`;
  expect(await running()).toMatchObject({ state: "failed", message });
});

test("without a node doctor reads stamps and copies of checkpoints, and sets nothing aside", async () => {
  const { m, blocks, dir, shard, atRest, rot } = await stored();
  expect(await atRest()).toMatchObject({
    state: "ok",
    message: expect.stringMatching(/^stamps, [1-9]\d* copies .* whole; `flagstone verify`/),
  });
  await rot(blocks.replace("g00000001/blocks", "store.copy"));
  await rot(`${dir}/FLAGSTONE`);
  const message = `damaged: one of the two stamps, a copy of the checkpoint of shard ${shard}`;
  expect(await atRest()).toMatchObject({ state: "warning", message });
  expect(await m.clock.complete(m.disk.exists(`${dir}/quarantine`))).toBe(false);
  await rot(`${dir}/FLAGSTONE.copy`);
  expect(await atRest()).toMatchObject({ state: "failed" });
});

test.each(["list", "open"] as const)(
  "a database that is dropped just before doctor comes to %s its files is no finding",
  async (call) => {
    const { m, blocks, atRest } = await stored();
    const database = blocks.replace(/\/s\d+\/.*/, "");
    const { disk } = m;
    const inner = disk[call].bind(disk) as (...call: unknown[]) => Promise<never>;
    disk[call] = async (path: string, ...rest: unknown[]) => {
      if (path.startsWith(database)) await disk.removeDir(database);
      return inner(path, ...rest);
    };
    expect(await atRest()).toMatchObject({ state: "ok" });
  },
);

test("a slab that is dropped while doctor reads it is no finding", async () => {
  const { running } = await stored();
  const read = vi.spyOn(LogSlab.prototype, "readNewest");
  onTestFinished(() => read.mockRestore());
  read.mockRejectedValue(kvErrors.closed({ path: "slab" }));
  expect(await running()).toMatchObject({ state: "ok" });
});
