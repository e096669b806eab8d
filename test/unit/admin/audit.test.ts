import { expect, test } from "vitest";
import { AuditLog, type AuditPosition, type AuditTrail } from "../../../src/admin/audit.ts";
import type { AuditEntry } from "../../../src/admin/contract.ts";
import { SeededRandom, SimClock, SimDisk, silentLogger } from "../../../src/base/index.ts";

test.each([
  ["a kill before the name of its file was synced", "syncDir", "kill"],
  ["a line that a power cut tore", "fdatasync", "crash"],
] as const)("an entry is kept that follows %s", async (_, on, end) => {
  for (let seed = 0; seed < 40; seed++) {
    const clock = new SimClock();
    const disk = new SimDisk({ clock, random: new SeededRandom(seed) });
    const start = () => new AuditLog(".", 65_536, { disk: disk.attach(), logger: silentLogger });
    const add = (timeMs: number) => start().add({ timeMs } as AuditEntry, "admin");
    disk.inject({ on, hangs: true });
    void add(1);
    await clock.advance(100);
    disk[end]();
    await clock.complete(add(2));
    disk.crash();
    expect((await clock.complete(start().list(undefined, 1))).entries).toEqual([{ timeMs: 2 }]);
  }
});

/** A file of its trails takes eight entries. */
function smallLog() {
  const clock = new SimClock();
  const disk = new SimDisk({ clock, random: new SeededRandom(1) });
  const start = () => new AuditLog(".", 8 * 8 * 15, { disk, logger: silentLogger });
  let log = start();
  let timeMs = 100;
  return {
    disk,
    clock,
    log: () => log,
    add: async (count: number) => {
      for (let left = count; left > 0; left--) {
        await clock.complete(log.add({ timeMs: timeMs++ } as AuditEntry, "admin"));
      }
    },
    page: async (after: AuditPosition | undefined, countMax: number) => {
      const { entries, next } = await clock.complete(log.list(after, countMax));
      return { times: entries.map((entry) => entry.timeMs), next };
    },
    restart: async () => {
      await clock.complete(log.close());
      log = start();
    },
  };
}

test.each([
  ["new entries", 2, [109, 108, 107, 106, 105, 104, 103, 102, 101, 100]],
  ["the older file has gone", 5, [109, 108]],
  ["both files have gone", 13, []],
])("a page goes on where the last one ended, after a restart and %s", async (_, added, rest) => {
  const { add, page, restart } = smallLog();
  await add(12);
  const first = await page(undefined, 2);
  expect(first.times).toEqual([111, 110]);
  await restart();
  await add(added);
  expect(await page(first.next, 100)).toEqual({ times: rest, next: undefined });
});

test("pages do not turn to a trail that was empty at the first", async () => {
  const { add, page, log, clock } = smallLog();
  await add(3);
  const { next } = await page(undefined, 1);
  for (const timeMs of [200, 201]) {
    await clock.complete(log().add({ timeMs } as AuditEntry, "refused"));
  }
  expect((await page(next, 100)).times).toEqual([101, 100]);
});

test("a page that is read while the files change places has no gap", async () => {
  const { add, log, clock, disk } = smallLog();
  await add(16);
  disk.inject({ on: "read", path: "audit.1.ndjson", delayMs: 1000 });
  const reading = log().list(undefined, 100);
  await add(1);
  const times = (await clock.complete(reading)).entries.map(({ timeMs }) => timeMs);
  expect(times).toEqual(Array.from({ length: 16 }, (_, back) => 115 - back));
});

test("a trail that fails is an alarm until that one is written, whatever others take", async () => {
  const clock = new SimClock();
  const disk = new SimDisk({ clock, random: new SeededRandom(1) });
  const log = new AuditLog(".", 65_536, { disk, logger: silentLogger });
  const alarmsBehind = async (timeMs: number, trail: AuditTrail) => {
    await clock.complete(log.add({ timeMs } as AuditEntry, trail));
    return log.alarms();
  };
  disk.inject({ on: "write", path: "audit.ndjson", fails: "ENOSPC", times: 2 });
  disk.inject({ on: "write", path: "audit-refused", fails: "ENOSPC" });
  await alarmsBehind(1, "admin");
  expect(await alarmsBehind(2, "operator")).toMatchObject([{ name: "audit_fails", sinceMs: 1 }]);
  await alarmsBehind(3, "refused");
  expect(await alarmsBehind(4, "admin")).toMatchObject([{ sinceMs: 1 }]);
  const message = expect.stringContaining("audit-refused.ndjson");
  expect(await alarmsBehind(5, "admin")).toMatchObject([{ sinceMs: 3, message }]);
  expect(await alarmsBehind(6, "refused")).toEqual([]);
});
