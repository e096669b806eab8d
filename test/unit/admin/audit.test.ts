import { expect, test } from "vitest";
import { AuditLog } from "../../../src/admin/audit.ts";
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
