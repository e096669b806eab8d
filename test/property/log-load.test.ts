// The log at sizes where flushes gather, begin early and are halved: the tiny one of
// log-crash.test.ts does none of that. Writers with windows, bursts, long turns, then a power cut.

import { expect, test } from "vitest";
import { defaultLogSettings } from "../../src/log/index.ts";
import { amount } from "../support/amount.ts";
import { LogHarness, makeRecord } from "../support/log-harness.ts";

// One seed: FLAGSTONE_SEED=17 npx vitest run --project property log-load
const only = process.env.FLAGSTONE_SEED;
const seedCount = Number(process.env.FLAGSTONE_SEEDS ?? amount(8, 20, 200));
const kib = 1024;
const loadMs = 3000;

/** Resolves with how many flushes have gathered. */
async function play(seed: number): Promise<number> {
  const sized = { segmentBytes: 4096 * kib, flushBytesMax: 300 * kib };
  const harness = new LogHarness({ seed, settings: { ...defaultLogSettings, ...sized } });
  const { clock, disk, random } = harness;
  const log = await harness.open({ gather: true });
  clock.lengthenTurns(random.split("turns"));
  disk.inject({ on: "fdatasync", delayMs: random.between(1, 4), times: Infinity });
  const sizes: number[] = [];
  const acked: Array<number | Error> = [];
  const append = (sizeBytes: number, done?: () => void): void => {
    const index = sizes.push(sizeBytes);
    log.append(makeRecord(1, index, Buffer.alloc(sizeBytes)), (error) => {
      acked.push(error ?? index);
      done?.();
    });
  };
  const endMs = clock.elapsedMs() + loadMs;
  const later = (delayMs: number, task: () => void): void => {
    if (clock.elapsedMs() < endMs) clock.schedule(delayMs, task);
  };
  const write = (): void => append(400, () => later(random.below(10) / 20, write));
  const disturb = (): void => {
    const draw = random.below(100);
    if (draw < 90) append(random.between(200, 330) * kib);
    else if (draw < 99) void log.prove();
    else disk.inject({ on: "write", fails: "ENOSPC" });
    later(random.between(1, random.pick([8, 100])), disturb);
  };
  for (let writer = random.between(8, 16); writer > 0; writer--) write();
  later(500, disturb);

  await clock.advance(loadMs);
  disk.heal();
  await clock.advance(3000);
  expect(acked, "all are acked, in order").toEqual(sizes.map((_, at) => at + 1));
  disk.crash();
  const reopened = await harness.open();
  expect(reopened.damage).toEqual([]);
  const found = await harness.read(reopened, 1);
  expect(found.map(({ payload }) => payload.length)).toEqual(sizes);
  return log.counters.gathers;
}

test("a busy log acks all in order, and has it behind a power cut", async () => {
  const all = Array.from({ length: seedCount }, (_, at) => at + 1);
  let gathers = 0;
  for (const seed of only === undefined ? all : [Number(only)]) {
    gathers += await play(seed).catch((cause: unknown) => {
      throw new Error(`repeat with FLAGSTONE_SEED=${seed}`, { cause });
    });
  }
  expect(gathers).toBeGreaterThan(0);
});
