// What holds at a replica once it has switched to what it copied.

import { expect, onTestFinished, test, vi } from "vitest";
import { SimProcessDisk } from "../../../src/base/sim-process-disk.ts";
import { begin, copiedBy, goOn } from "../../support/copies-rig.ts";

test.each([
  ["went on", false],
  ["has ended", true],
])("a note that outlived its copy gives away no folder of a slab that %s", async (_how, ends) => {
  const rig = await begin("stale note");
  const third = rig.node(3);
  await rig.run(third.stop());
  await goOn(rig);
  const { remove } = SimProcessDisk.prototype;
  const removal = vi.spyOn(SimProcessDisk.prototype, "remove");
  removal.mockImplementation(function (this: SimProcessDisk, path) {
    return path.endsWith("/staged") ? Promise.reject(new Error("EIO")) : remove.call(this, path);
  });
  onTestFinished(() => removal.mockRestore());
  await rig.run(rig.open(third));
  await rig.expectEqual();
  await rig.leadElsewhere();
  await rig.publish(10);
  await rig.settle();
  await rig.run(third.stop());
  await rig.publish(10);
  if (ends) await rig.rotate();
  await rig.cut();
  const own = await rig.foldersOf(third);
  let staged: string[] = [];
  third.onPhase = (name) => {
    if (name === "copy.slab")
      staged = third.kv.paths.filter((path) => /s0003.g.*blocks$/.test(path));
  };
  await rig.run(rig.open(third));
  await rig.settle();
  expect(copiedBy(third)).toHaveLength(2);
  expect(staged.map((path) => path.split("/").at(-2))).toEqual(expect.arrayContaining(own));
  expect(await rig.foldersOf(third)).not.toContain(own.toSorted().at(-1));
  await rig.expectEqual();
});

test.each(["messages", "state"])(
  "what was copied of %s counts for the quota at once",
  async (of) => {
    const rig = await begin("measured copy");
    const third = rig.node(3);
    await rig.run(third.stop());
    rig.valueBytes = 50_000;
    for (let n = 0; n < 40; n++) {
      if (of === "messages") await rig.publish(1);
      else await rig.put([{ key: `r/${n}`, value: Buffer.alloc(50_000, n) }]);
    }
    rig.valueBytes = 0;
    await rig.cut();
    const { operator } = await rig.run(rig.open(third));
    await rig.settle();
    await rig.world.clock.advance(2_000);
    const { physicalBytes, logBytes } = operator.groups()[0]!;
    expect(physicalBytes - logBytes).toBeGreaterThan(2_000_000);
  },
);
