// What a mending of LevelDB's own files takes for whole.

import fs from "node:fs";
import { expect, test } from "vitest";
import { nodeDisk as disk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { createClassicDriver } from "../../../src/kv/index.ts";
import { Backlogs } from "../../../src/store/backlogs.ts";
import { type CopyPlace, readCopy } from "../../../src/store/copy-file.ts";
import { openMended } from "../../../src/store/mending.ts";
import { firstCheckpoint } from "../../../src/store/shard-store.ts";
import { openShardStore } from "../../../src/store/shard-store-open.ts";
import { SlabFolders } from "../../../src/store/slab/slab-folders.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const driver = createClassicDriver({ disk });
const parts = { disk, driver, clock: systemClock, logger: silentLogger };
const key = Buffer.from("k");
const cut = (path: string) => fs.truncateSync(path, 10);
const remove = (path: string) => fs.rmSync(path);

test.each([
  ["its write log is cut", /\.log/, cut, {}, false],
  ["its write log is gone", /\.log/, remove, {}, false],
  ["manifest and write log are cut", /MANIFEST|\.log/, cut, {}, false],
  ["all is gone", /./, remove, {}, false],
  ["CURRENT is gone", /CURRENT/, remove, {}, true],
  ["CURRENT is gone, its log a table", /CURRENT/, remove, { flushAtCloseBytes: 0 }, true],
])("a mended store is whole only with all rows: %s", (_, names, harm, options, isWhole) =>
  withTemporaryFolder(async (dir) => {
    const path = `${dir}/kv`;
    const first = await driver.open(path, options);
    await first.batch().put(key, key).write();
    const proof = await first.sync();
    await first.close();
    for (const name of fs.readdirSync(path)) if (names.test(name)) harm(`${path}/${name}`);
    const { kv, damage } = await openMended(path, { proof }, { ...parts, quarantineDir: dir });
    const hasRow = (await kv.get(key)) !== undefined;
    await kv.close();
    expect([hasRow, damage?.isWhole]).toEqual([isWhole, isWhole]);
  }),
);

test("a replica whose shard store was mended whole starts again without a checkpoint", () =>
  withTemporaryFolder(async (dir) => {
    const open = () => openShardStore(dir, 1, { ...parts, quarantineDir: dir, hasOthers: true });
    for (const index of [1, 2, 3]) {
      const store = await open();
      await store.commit({ ...firstCheckpoint, index }, { addRows: () => undefined });
      await store.close();
    }
    remove(`${dir}/store/CURRENT`);
    await (await open()).close();
    const again = await open();
    await again.close();
    expect(again.checkpoint.index).toBe(3);
  }));

test("a slab is set aside also where the quarantine has one of its name", () =>
  withTemporaryFolder(async (root) => {
    const [dir, quarantineDir] = [`${root}/db/shard`, `${root}/quarantine`];
    const folders = new SlabFolders({ dir, kv: { ...parts, quarantineDir } });
    for (let time = 0; time < 2; time++) {
      fs.mkdirSync(`${dir}/g00000001/blocks`, { recursive: true });
      fs.writeFileSync(`${dir}/g00000001/blocks/CURRENT`, "");
      await folders.removeOrphans([], "set_aside", true);
    }
    const name = "db-shard-g00000001-blocks";
    expect(fs.readdirSync(quarantineDir).sort()).toEqual([name, `${name}-2`]);
  }));

/** Damages a file of a shard with each text in turn. What the quarantine has behind that. */
function quarantined(name: string, texts: string[], find: (place: CopyPlace) => Promise<unknown>) {
  return withTemporaryFolder(async (root) => {
    const [dir, quarantineDir] = [`${root}/db/shard`, `${root}/quarantine`];
    fs.mkdirSync(dir, { recursive: true });
    for (const text of texts) {
      fs.writeFileSync(`${dir}/${name}`, text);
      await find({ ...parts, dir, quarantineDir });
    }
    const read = (kept: string) => fs.readFileSync(`${quarantineDir}/${kept}`, "utf8");
    return fs.readdirSync(quarantineDir).map(read).sort();
  });
}

test("a damaged backlog file replaces no earlier one in the quarantine", async () => {
  const kept = await quarantined("backlog-00000001", ["one", "two"], async (place) => {
    const backlogs = new Backlogs(place);
    await backlogs.replay(1, () => undefined);
    backlogs.release(1);
    await backlogs.settled();
  });
  expect(kept).toEqual(["one", "two"]);
});

test("a damaged copy replaces no earlier one in the quarantine, and is kept once", async () => {
  const find = (place: CopyPlace) => readCopy(place, "store.copy", () => undefined);
  expect(await quarantined("store.copy", ["one", "two", "two"], find)).toEqual(["one", "two"]);
});
