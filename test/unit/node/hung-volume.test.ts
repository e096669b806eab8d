import { expect, onTestFinished, test, vi } from "vitest";
import { type DiskSpace, SimClock } from "../../../src/base/index.ts";
import { NodeView, type NodeViewParts } from "../../../src/node/admin/host.ts";
import { createSettings } from "../../../src/node/config/config.ts";

const spaceOf = (freeBytes: number): DiskSpace => ({ freeBytes, totalBytes: 100, type: "ext4" });

test("while the volume does not answer, the status has its last figures and asks it once", async () => {
  const clock = new SimClock();
  const space = vi.fn(async () => spaceOf(80));
  const dataDir = { path: "data", siteId: "0", space: spaceOf(90) };
  const parts = { settings: createSettings({}), dataDir, clock, disk: { space } };
  const view = new NodeView(parts as unknown as NodeViewParts);
  onTestFinished(() => view.close());
  const freeBytes = async () => (await clock.complete(view.facts(), 10_000)).freeBytes;
  expect(await freeBytes()).toBe(80);
  const hung = Promise.withResolvers<DiskSpace>();
  space.mockClear().mockReturnValueOnce(hung.promise).mockResolvedValue(spaceOf(60));
  expect([await freeBytes(), await freeBytes()]).toEqual([80, 80]);
  expect(space).toHaveBeenCalledOnce();
  hung.resolve(spaceOf(70));
  await clock.advance(1);
  expect(await freeBytes()).toBe(60);
});
