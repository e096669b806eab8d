// The command line as its own process, behind a reader that goes away.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { expect, test } from "vitest";
import { launcherPath, startBroker } from "../support/broker-process.ts";
import { runFlagstone } from "../support/command-line.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

test("a reader that goes away ends a command well, but turns no failure into a success", () =>
  withTemporaryFolder(async (folder) => {
    await using broker = await startBroker({ dataDir: join(folder, "data") });
    const at = ["-p", String(broker.port), "-t", "t"];
    // More than any pipe takes: the rest waits in the process.
    await runFlagstone(["pub", ...at, "-r", "-q", "1", "-s"], { input: "x".repeat(900_000) });
    const sub = (...flags: string[]) =>
      spawn(process.execPath, [launcherPath(), "sub", ...at, ...flags]);

    const endless = sub();
    await once(endless.stdout, "readable");
    endless.stdout.destroy();
    expect(await once(endless, "exit")).toEqual([0, null]);

    const late = sub("-C", "2", "-W", "1");
    expect(String(await once(late.stderr, "data"))).toContain("timed out");
    late.stdout.destroy();
    expect(await once(late, "exit")).toEqual([1, null]);
  }));
