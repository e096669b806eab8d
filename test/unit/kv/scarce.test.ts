import { randomBytes } from "node:crypto";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { ClassicLevel } from "classic-level";
import { afterEach, expect, test, vi } from "vitest";
import { type Disk, nodeDisk, silentLogger, systemClock } from "../../../src/base/index.ts";
import { createClassicDriver, type Gate, kvErrors } from "../../../src/kv/index.ts";
import { DurableKv } from "../../../src/store/durable-kv.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const mib = 2 ** 20;
const [key, other] = [Buffer.from("k"), Buffer.from("l")];

/** The real disk, but for what it says of its room. */
function diskWith(space: { freeBytes: number; totalBytes: number }): Disk {
  const disk = Object.create(nodeDisk) as Disk;
  return Object.assign(disk, { space: async () => ({ ...space, type: "ext4" }) });
}

afterEach(() => vi.restoreAllMocks());

test.each([
  [100 * mib, 1],
  [10_000 * mib, 3],
])("with %i bytes free, %i of three stores are opened at once", (freeBytes, count) =>
  withTemporaryFolder(async (folder) => {
    const driver = createClassicDriver({ disk: diskWith({ freeBytes, totalBytes: 2 ** 40 }) });
    const level = ClassicLevel.prototype as unknown as { _open(options: object): Promise<void> };
    const { _open: open } = level;
    let [underWay, most] = [0, 0];
    vi.spyOn(level, "_open").mockImplementation(async function (this: unknown, options) {
      most = Math.max(most, ++underWay);
      await vi.waitUntil(() => most === 3, count === 1 ? 200 : 10_000).catch(() => undefined);
      await open.call(this, options).finally(() => underWay--);
    });
    const stores = await Promise.all(
      ["a", "b", "c"].map((name) => driver.open(join(folder, name))),
    );
    await Promise.all(stores.map((store) => store.close()));
    expect(most).toBe(count);
  }),
);

test("a write buffer takes a sixty-fourth of a small volume", () =>
  withTemporaryFolder(async (folder) => {
    const disk = diskWith({ freeBytes: 16 * mib, totalBytes: 16 * mib });
    const kv = await createClassicDriver({ disk }).open(folder, { writeBufferBytes: 16 * mib });
    for (let n = 0; n < 12; n++) await kv.batch().put(randomBytes(8), randomBytes(65_536)).write();
    await kv.close();
    expect((await readdir(folder)).filter((name) => name.endsWith(".ldb"))).not.toEqual([]);
  }));

test.each(["room", "close"])("a store whose write found no room is read until %s comes", (end) =>
  withTemporaryFolder(async (path) => {
    const space = { freeBytes: 2 ** 40, totalBytes: 2 ** 40 };
    const gate: Gate = {
      waitingCount: 0,
      run: (task) => (space.freeBytes < 2 * mib ? Promise.reject(kvErrors.full({ path })) : task()),
    };
    const disk = diskWith(space);
    const driver = createClassicDriver({ disk, gate });
    const kv = await DurableKv.open(path, {}, { driver, clock: systemClock, logger: silentLogger });
    const value = randomBytes(mib);
    await kv.write((batch) => batch.put(key, value));
    const [opens, looks] = [vi.spyOn(driver, "open"), vi.spyOn(disk, "space")];
    // Not enough for a table of its write log.
    space.freeBytes = mib;
    const written = kv.write((batch) => batch.put(other, other)).catch((error: unknown) => error);
    await vi.waitUntil(() => looks.mock.calls.length >= 2, 10_000);
    const keys: string[] = [];
    await kv.scan({}, (each) => keys.push(String(each)));
    expect(keys).toEqual(["k"]);
    expect((await kv.get(key))?.equals(value)).toBe(true);
    expect(opens).not.toHaveBeenCalled();

    if (end === "room") {
      space.freeBytes = 2 * mib;
      expect(await written).toBeUndefined();
      expect(await kv.get(other)).toEqual(other);
    }
    await kv.close();
    if (end === "close") expect(await written).toMatchObject({ code: "STORE_CLOSED" });
  }),
);
