// Flushes that wait for the writers which the last one has answered: only where that pays.

import { expect, test, vi } from "vitest";
import { defaultLogSettings, type LogSettings } from "../../../src/log/index.ts";
import { appendOne, LogHarness, makeRecord } from "../../support/log-harness.ts";

type Writers = {
  readonly count: number;
  /** From an answer to the next record; one thread serves them all. */
  readonly workMs: number;
  readonly sizeBytes?: number;
};

/** A log on a disk whose syncs take 3 to 5 ms. */
async function openBusyLog(settings: Partial<LogSettings> = {}) {
  const segmentBytes = 16 * 1024 * 1024;
  const harness = new LogHarness({
    settings: { ...defaultLogSettings, gather: true, segmentBytes, ...settings },
  });
  const { clock, disk } = harness;
  const log = await harness.open();
  disk.inject({ on: "fdatasync", delayMs: 3, times: Number.POSITIVE_INFINITY });
  let index = 0;
  const append = (sizeBytes = 400): Promise<void> =>
    appendOne(log, makeRecord(1, ++index, Buffer.alloc(sizeBytes)));

  /** What the log has counted in so long. `write` is told whether its time is over. */
  async function during(durationMs: number, write: (goesOn: () => boolean) => void) {
    const before = { ...log.counters };
    const endMs = clock.elapsedMs() + durationMs;
    write(() => clock.elapsedMs() < endMs);
    await clock.advance(durationMs + 100);
    const [records, flushes, gathers] = (["records", "flushes", "gathers"] as const).map(
      (name) => log.counters[name] - before[name],
    ) as [number, number, number];
    return { records, flushes, gatheredShare: gathers / flushes };
  }

  /** Each has one record under way. */
  function withWindows(durationMs: number, { count, workMs, sizeBytes }: Writers) {
    let freeAtMs = 0;
    return during(durationMs, (goesOn) => {
      const next = (): void => {
        freeAtMs = Math.max(freeAtMs, clock.elapsedMs()) + workMs;
        if (!goesOn()) return;
        clock.schedule(freeAtMs - clock.elapsedMs(), () => void append(sizeBytes).then(next));
      };
      for (let writer = 0; writer < count; writer++) next();
    });
  }

  function atOwnPace(durationMs: number) {
    return during(durationMs, (goesOn) => {
      const next = (): void => {
        void append();
        if (goesOn()) clock.schedule(0.5, next);
      };
      next();
    });
  }

  return { harness, log, append, withWindows, atOwnPace };
}

const quick = { count: 10, workMs: 0.05 };

test("writers that wait for a slow disk come to share one flush, not two", async () => {
  const apart = await (await openBusyLog({ gather: false })).withWindows(5000, quick);
  const joined = await (await openBusyLog()).withWindows(5000, quick);
  expect(apart.gatheredShare).toBe(0);
  expect(apart.records / apart.flushes).toBeLessThan(5.1);
  expect(joined.records / apart.records).toBeGreaterThan(1.5);
});

test("writers whose work takes as long as a flush go on taking turns with the disk", async () => {
  const writers = { count: 20, workMs: 0.4 };
  const apart = await (await openBusyLog({ gather: false })).withWindows(10_000, writers);
  const tried = await (await openBusyLog()).withWindows(10_000, writers);
  expect(tried.gatheredShare).toBeLessThan(0.08);
  expect(tried.records / apart.records).toBeGreaterThan(0.97);
});

test("writers that send at their own pace wait in fewer than one flush of a hundred", async () => {
  const { gatheredShare } = await (await openBusyLog()).atOwnPace(15_000);
  expect(gatheredShare).toBeGreaterThan(0);
  expect(gatheredShare).toBeLessThan(0.01);
});

test("writers that send in bursts never wait", async () => {
  const { harness, log, atOwnPace } = await openBusyLog();
  for (let burst = 0; burst < 300; burst++) await atOwnPace(harness.random.between(5, 15));
  expect(log.counters.flushes).toBeGreaterThan(900);
  expect(log.counters.gathers).toBe(0);
});

test("a log by itself does not wait: its timer would let the process end with appends unanswered", () => {
  expect(defaultLogSettings.gather).toBe(false);
});

test("waiting ends when writers at their own pace follow those with windows, and begins again", async () => {
  const { withWindows, atOwnPace } = await openBusyLog();
  expect((await withWindows(5000, quick)).gatheredShare).toBeGreaterThan(0.7);
  await atOwnPace(3000);
  expect((await atOwnPace(1000)).gatheredShare).toBeLessThan(0.05);
  await withWindows(4000, quick);
  expect((await withWindows(2000, quick)).gatheredShare).toBeGreaterThan(0.7);
});

test("a light load never waits, and what was learned before it does not outlast it", async () => {
  const { withWindows } = await openBusyLog();
  // More than once: a trial that meets the light load ends the waiting too.
  for (const busyMs of [3000, 3200, 3400]) {
    await withWindows(busyMs, quick);
    const light = await withWindows(1000, { count: 3, workMs: 0.05, sizeBytes: 100 });
    expect(light.gatheredShare).toBe(0);
    expect((await withWindows(20, quick)).gatheredShare).toBe(0);
  }
});

test("a lone writer never waits, and soon no more behind others that did", async () => {
  const { withWindows } = await openBusyLog();
  const lone = { count: 1, workMs: 0.05, sizeBytes: 4000 };
  expect((await withWindows(2000, lone)).gatheredShare).toBe(0);
  await withWindows(3000, quick);
  await withWindows(1500, lone);
  expect((await withWindows(1000, lone)).gatheredShare).toBe(0);
});

/** Its last sync has taken half a second, and it waits for a writer that does not come. */
async function openWaitingLog() {
  const busy = await openBusyLog();
  const { harness, log } = busy;
  await busy.withWindows(3000, quick);
  harness.disk.heal();
  // It may be within a trial.
  for (const { gathers } = log.counters; log.counters.gathers === gathers;) {
    harness.disk.inject({ on: "fdatasync", path: "00000001", delayMs: 500 });
    await harness.clock.complete(busy.append(8000));
    expect(harness.clock.elapsedMs()).toBeLessThan(20_000);
  }
  return busy;
}

test("a record waits 10 ms at most, also behind a stalled sync", async () => {
  const { harness, append } = await openWaitingLog();
  const { clock } = harness;
  const sinceMs = clock.elapsedMs();
  await clock.complete(append());
  expect(clock.elapsedMs() - sinceMs).toBeGreaterThan(10);
  expect(clock.elapsedMs() - sinceMs).toBeLessThan(13);
});

test("a log that is closed while it waits writes what is queued", async () => {
  const { harness, log, append } = await openWaitingLog();
  const last = append(7);
  await harness.close(log);
  await last;
  expect((await harness.read(await harness.open(), 1)).at(-1)?.payload).toHaveLength(7);
});

test("the end of a turn that comes behind a whole flush does not begin two at one place", async () => {
  const { harness, log, append } = await openWaitingLog();
  const { clock } = harness;
  const { gathers, records } = log.counters;
  // Clients connect, so the turn polls on; this flush is large enough not to wait for its end.
  const soon = vi.spyOn(clock, "soon").mockImplementationOnce(() => undefined);
  await clock.complete(append(260 * 1024));
  expect(log.counters.gathers).toBe(gathers + 1);
  const small = append(7);
  soon.mock.calls[0]?.[0]();
  await clock.complete(Promise.all([small, append(1024 * 1024), append(8)]));
  await harness.close(log);
  const reopened = await harness.open();
  expect(reopened.damage).toEqual([]);
  const found = await harness.read(reopened, 1, records + 1);
  expect(found.map(({ payload }) => payload.length)).toEqual([260 * 1024, 7, 1024 * 1024, 8]);
});
