// The doctor of a node whose volume does not answer.

import fs from "node:fs/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { replaceFile, SeededRandom, SimClock, SimDisk } from "../../../src/base/index.ts";
import { NodeView, type NodeViewParts } from "../../../src/node/admin/host.ts";
import { createSettings } from "../../../src/node/config/config.ts";
import { formatStamp } from "../../../src/node/data-dir.ts";

/** As long as the command line waits for a node. */
const patienceMs = 30_000;
const silent = expect.stringContaining("the volume of data.dir");

async function patient(listeners: object = { tcp: { port: 0 } }) {
  const clock = new SimClock();
  const disk = new SimDisk({ clock, random: new SeededRandom(1) });
  await clock.complete(disk.makeDir("data"));
  const dataDir = { path: "data", siteId: "0", space: await clock.complete(disk.space("data")) };
  const parts = { settings: createSettings({ listeners }), dataDir, clock, disk };
  const view = new NodeView(parts as unknown as NodeViewParts);
  onTestFinished(() => view.close());
  const look = async (limitMs = patienceMs) => {
    const { checks, facts } = await clock.complete(view.doctor(), limitMs);
    return { facts, checks: Object.fromEntries(checks.map((check) => [check.name, check])) };
  };
  return { clock, disk, look };
}

test.each([
  { on: "read", path: /^data$/, check: "sync" },
  { on: "names", path: "doctor.tmp", check: "sync" },
  { on: "open", path: "doctor.tmp", check: "sync" },
  { on: "fdatasync", path: "doctor.tmp", check: "sync" },
  { on: "open", path: "FLAGSTONE", check: "stored" },
  { on: "read", path: "data/db", check: "stored" },
  { on: "read", path: /ballast/i, check: "ballast" },
] as const)(
  "doctor names a volume that hangs, goes on, and asks it no more until it answers: $on of $path",
  async ({ check, ...call }) => {
    const { clock, disk, look } = await patient();
    const stamp = Buffer.from(formatStamp({ format: 2, siteId: "0".repeat(32) }));
    await clock.complete(replaceFile(disk, "data/FLAGSTONE", stamp));
    disk.inject({ ...call, hangs: true });
    const { checks, facts } = await look();
    expect(checks[check]).toMatchObject({ state: "failed", message: silent });
    expect(checks).toMatchObject({ ports: { state: "ok" }, certificates: { state: "ok" } });
    expect(facts.hangs).toBe(true);
    // Each call that hangs takes one of the few threads of the node.
    const calls = (["space", "open", "remove", "exists"] as const).map((on) => vi.spyOn(disk, on));
    expect((await look(1)).checks.sync).toMatchObject({ state: "failed", message: silent });
    for (const each of calls) expect(each).not.toHaveBeenCalled();
    disk.heal();
    await clock.advance(1_000);
    expect(await look()).toMatchObject({
      checks: { sync: { state: "ok" } },
      facts: { hangs: false },
    });
  },
);

test("a volume that is only slow is not said to hang, however long all of it takes", async () => {
  const { clock, disk, look } = await patient();
  for (let shard = 0; shard < 20; shard++) {
    await clock.complete(disk.makeDir(`data/db/m/s${shard}`));
    await clock.complete(replaceFile(disk, `data/db/m/s${shard}/store.copy`, Buffer.alloc(1)));
  }
  disk.inject({ on: "fdatasync", delayMs: 1_000, times: Infinity });
  disk.inject({ on: "open", path: "store.copy", delayMs: 1_000, times: Infinity });
  expect(await look(100_000)).toMatchObject({
    checks: { sync: { state: "warning" }, stored: { state: "warning" } },
    facts: { hangs: false },
  });
});

test("certificates on a volume that hangs are a failure of their own", async () => {
  const { look } = await patient({ tls: { type: "tls", port: 0, tls: { cert: "c", key: "k" } } });
  using read = vi.spyOn(fs, "stat").mockReturnValue(new Promise(() => undefined));
  for (const limitMs of [patienceMs, 1_000]) {
    expect(await look(limitMs)).toMatchObject({
      checks: { sync: { state: "ok" }, certificates: { state: "failed" } },
      facts: { hangs: true },
    });
  }
  expect(read).toHaveBeenCalledOnce();
});
