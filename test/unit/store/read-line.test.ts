// The order in which a slab reads blocks for a fleet (docs/decisions/173).

import { expect, test, vi } from "vitest";
import { SeededRandom } from "../../../src/base/index.ts";
import { lineReadsMax, ReadLine } from "../../../src/store/pools/read-line.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

/** All its places are taken, by reads that never end but for one. */
function fullLine() {
  const [counters, onStart] = [{ fleetReadWaits: 0 }, vi.fn()];
  const line = new ReadLine(counters, onStart);
  for (let n = 1; n < lineReadsMax; n++) void line.run(0, () => new Promise(() => undefined));
  void line.run(0, async () => undefined);
  return { line, counters, onStart };
}

test("the oldest block goes first, and every fourth is the one that has waited longest", async () => {
  const { line, counters, onStart } = fullLine();
  const begun: number[] = [];
  const times = [90, 80, 7, 6, 5, 5, 3, 2, 1];
  await Promise.all(times.map((timeUs) => line.run(timeUs, async () => begun.push(timeUs))));
  expect(begun).toEqual([1, 2, 3, 90, 5, 5, 6, 80, 7]);
  expect([counters.fleetReadWaits, onStart.mock.calls.length]).toEqual([9, 9]);
});

test("a read that fails tells its own reader, and leaves its place", async () => {
  const { line } = fullLine();
  const reads = [
    line.run(1, () => Promise.reject(new Error("no"))),
    line.run(2, async () => "yes"),
  ];
  expect(await Promise.allSettled(reads)).toMatchObject([{ status: "rejected" }, { value: "yes" }]);
});

test("a line that has been full has all its places again", async () => {
  const counters = { fleetReadWaits: 0 };
  const line = new ReadLine(counters, () => undefined);
  for (const count of [lineReadsMax + 1, lineReadsMax]) {
    await Promise.all(Array.from({ length: count }, (_, n) => line.run(n, async () => n)));
    expect(counters.fleetReadWaits).toBe(1);
  }
});

test("a read that is hurried begins at once, and makes no place for another", async () => {
  const line = new ReadLine({ fleetReadWaits: 0 }, () => undefined);
  for (let n = 0; n < lineReadsMax; n++) void line.run(n, () => new Promise(() => undefined));
  const begun: number[] = [];
  const [, hurried] = [10, 20, 30].map((timeUs) =>
    line.run(timeUs, async () => begun.push(timeUs)),
  );
  for (const timeUs of [15, 20, 20, 99]) line.hurry(timeUs);
  await hurried;
  expect(begun).toEqual([20]);
});

test("a fleet that is spread over a backlog beyond the cache comes together; who wants all is in no line", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1, blockCacheBytesMax: 4 << 20 } });
  const { store } = await m.boot();
  const random = new SeededRandom(1);
  const devices = 200;
  const sent: Array<{ device: number; timeUs: number }> = [];
  // Some 300 blocks, of which the cache holds 55.
  for (let burst = 0; burst < 600; burst++) {
    const some = Array.from({ length: 32 }, () => random.below(devices));
    const appends = some.map((n) => append(store, appendRequest(`d/${n}`, "x".repeat(1000))));
    const done = await m.clock.complete(Promise.all(appends));
    for (const [at, outcome] of done.entries()) {
      if (outcome.kind === "stored") sent.push({ device: some[at]!, timeUs: outcome.timeUs });
    }
  }
  await m.clock.complete(store.checkpoint());
  const fleet = Array.from({ length: devices }, (_, device) => {
    const afterUs = sent[random.below(sent.length / 2)]!.timeUs;
    const positions = new Map([...store.tail().keys()].map((shard) => [shard, afterUs]));
    const owed = sent.filter((each) => each.device === device && each.timeUs > afterUs);
    const reader = new Reader(store, [`d/${device}`], positions, {
      sharesTurns: true,
      headBytes: 1,
    });
    return { reader, owed };
  });
  await m.clock.advance(60_000);
  for (const { reader, owed } of fleet) {
    expect(reader.received.map(({ timeUs }) => timeUs)).toEqual(owed.map(({ timeUs }) => timeUs));
  }
  // Read as they are asked for, it is 1,779.
  expect(store.blockCache.counters.blocksRead).toBeLessThan(400);

  using run = vi.spyOn(ReadLine.prototype, "run");
  using hurry = vi.spyOn(ReadLine.prototype, "hurry");
  const whole = new Reader(store, ["d/#", "d/7"], new Map(), { headBytes: 1 });
  await m.clock.advance(60_000);
  expect(whole.received).toHaveLength(sent.length);
  expect([run.mock.calls.length, hurry.mock.calls.length > 0]).toEqual([0, true]);
});
