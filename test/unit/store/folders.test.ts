import { expect, test } from "vitest";
import { parentDir } from "../../../src/base/index.ts";
import { LogHarness, logDir, recordsOf } from "../../support/log-harness.ts";
import { StoreMachine } from "../../support/store-machine.ts";

/** As a kill behind `mkdir` leaves it. The simulated `makeDir` is one step; a rename is not synced. */
async function leaveUnsynced({ clock, disk }: StoreMachine | LogHarness, path: string) {
  const other = `${parentDir(path)}/other`;
  await clock.complete(disk.makeDir(other).then(() => disk.rename(other, path)));
}

test("the folder of a shard that a killed start made outlasts a power cut behind the next", async () => {
  const dir = "data/db/state/s0002";
  for (let seed = 0; seed < 8; seed++) {
    const m = new StoreMachine({ seed, store: { shards: 1 } });
    await leaveUnsynced(m, dir);
    await m.boot();
    m.crash();
    expect(await m.clock.complete(m.disk.exists(dir)), `seed ${seed}`).toBe(true);
  }
});

test("a log in a folder that a killed start made keeps what it has acked", async () => {
  for (let seed = 0; seed < 8; seed++) {
    const harness = new LogHarness({ seed });
    await leaveUnsynced(harness, logDir);
    await harness.appendAll(await harness.open(), recordsOf(1, 1, 3));
    harness.disk.crash();
    expect(await harness.read(await harness.open(), 1), `seed ${seed}`).toHaveLength(3);
  }
});
