import { existsSync } from "node:fs";
import { expect, onTestFinished, test, vi } from "vitest";
import { exportCommand } from "../../../src/cli/commands/export.ts";
import { run } from "../../support/run-command.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

test("a signal in the middle of a download leaves no part of an export", () =>
  withTemporaryFolder(async (folder) => {
    let isFetched = false;
    vi.stubGlobal("fetch", async (url: string) => {
      isFetched = url.endsWith("/export");
      if (isFetched) return new Response(new ReadableStream());
      return Response.json({ id: "e", kind: "export", state: "done" });
    });
    onTestFinished(() => void vi.unstubAllGlobals());
    const path = `${folder}/part`;
    const { io } = run(exportCommand, ["--task", "e", "--out", path]);
    await expect.poll(() => isFetched && existsSync(path)).toBe(true);
    io.signals.emit("SIGINT");
    expect([existsSync(path), io.exits]).toEqual([false, [130]]);
  }));
