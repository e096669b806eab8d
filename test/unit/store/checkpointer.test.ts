import { expect, test } from "vitest";
import { append, appendRequest } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

test("what a start replayed is checkpointed soon after it, and not replayed again", async () => {
  const m = new StoreMachine({ seed: 11 });
  let process = await m.boot();
  process.store.interest.add("#", new Map());
  await m.clock.complete(append(process.store, appendRequest("a/b", "v")));
  m.kill();
  process = await m.boot();
  expect(m.phases.get("checkpoint.released") ?? 0).toBe(0);
  await m.clock.advance(3_000);
  expect(m.phases.get("checkpoint.released")).toBeGreaterThan(0);
});

test("a process that keeps being killed does not keep ever more log", async () => {
  const m = new StoreMachine({ seed: 12 });
  const logFiles: number[] = [];
  for (let life = 0; life < 12; life++) {
    const process = await m.boot();
    process.store.interest.add("#", new Map());
    for (let n = 0; n < 20; n++) {
      await m.clock.complete(append(process.store, appendRequest("a/b", `v${n}`)));
    }
    await m.clock.advance(3_000);
    logFiles.push((await m.clock.complete(m.disk.attach().list("data/log"))).length);
    m.kill();
  }
  expect(Math.max(...logFiles)).toBeLessThan(8);
});

test("a quiet shard does not keep the log of a busy one from being used again", async () => {
  const checkpoint = { bytesMax: 64 * 1024, ageMsMax: 60_000 };
  const m = new StoreMachine({ seed: 13, store: { checkpoint } });
  const { store, log } = await m.boot();
  store.interest.add("#", new Map());
  const write = (publisher: string, value: string) =>
    m.clock.complete(append(store, { ...appendRequest("a/b", value), publisher }));
  const busy = store.shardOf("a/b", "busy");
  await write(["p", "q", "r", "s"].find((name) => store.shardOf("a/b", name) !== busy) ?? "", "v");
  for (let second = 0; second < 40; second++) {
    await write("busy", "v".repeat(40_000));
    await m.clock.advance(1000);
  }
  expect(log.counters.segmentsCreated).toBeLessThan(12);
});

test("beside a fast log a checkpoint does not wait for the next second", async () => {
  const checkpoint = { bytesMax: 2_000_000, ageMsMax: 60_000 };
  const m = new StoreMachine({ seed: 14, store: { checkpoint } });
  const { store } = await m.boot();
  const request = appendRequest("a/b", "v".repeat(2_000_000));
  const untilMs = m.clock.elapsedMs() + 2900;
  while (m.clock.elapsedMs() < untilMs) {
    store.append(request, () => undefined);
    await m.clock.advance(100);
  }
  expect(m.phases.get("checkpoint.released")).toBeGreaterThan(4);
});
