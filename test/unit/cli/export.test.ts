import fs, { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { expect, onTestFinished, test, vi } from "vitest";
import { nodeDisk } from "../../../src/base/index.ts";
import { exportCommand } from "../../../src/cli/commands/export.ts";
import { run } from "../../support/run-command.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

/** A node with the export `e`, which is done. Gives what has happened to it, in order. */
function stubNode(file: string | ReadableStream): string[] {
  const steps: string[] = [];
  vi.stubGlobal("fetch", async (url: string, { method }: RequestInit) => {
    if (method === "DELETE") steps.push("forgotten");
    if (!url.endsWith("/export")) return Response.json({ id: "e", kind: "export", state: "done" });
    steps.push("fetched");
    return new Response(file);
  });
  onTestFinished(() => void vi.unstubAllGlobals());
  return steps;
}

function stubFs(name: "fsyncSync" | "writeFileSync", call: () => void): void {
  const spy = vi.spyOn(fs, name).mockImplementation(call);
  syncBuiltinESMExports();
  onTestFinished(() => {
    spy.mockRestore();
    syncBuiltinESMExports();
  });
}

test.each([
  ["SIGHUP", 129],
  ["SIGINT", 130],
  ["SIGQUIT", 131],
  ["SIGTERM", 143],
])("%s in the middle of a download leaves no part of an export", (signal, code) =>
  withTemporaryFolder(async (folder) => {
    const steps = stubNode(new ReadableStream());
    const path = `${folder}/part`;
    const { io } = run(exportCommand, ["--task", "e", "--out", path]);
    await expect.poll(() => steps).toContain("fetched");
    // What SIGKILL would leave.
    expect(readdirSync(folder)).toEqual([expect.stringMatching(/^part\.\w+\.partial$/)]);
    io.signals.emit(signal);
    expect([readdirSync(folder), io.exits]).toEqual([[], [code]]);
  }),
);

test("the node forgets an export only when the file and its name are durable", () =>
  withTemporaryFolder(async (folder) => {
    const steps = stubNode("{}\n");
    stubFs("fsyncSync", () => void steps.push("file"));
    using _sync = vi.spyOn(nodeDisk, "syncDir").mockImplementation(async (dir) => {
      steps.push(dir);
    });
    expect(await run(exportCommand, ["--task", "e", "--out", `${folder}/all`]).exit).toBe(0);
    expect(steps).toEqual(["fetched", "file", folder, "forgotten"]);
  }));

test("an export that is whole is told as such, also where the node does not forget it", () =>
  withTemporaryFolder(async (folder) => {
    stubNode("{}\n");
    const answer = fetch;
    vi.stubGlobal("fetch", (url: string, init: RequestInit) =>
      init.method === "DELETE" ? Promise.reject(new Error("reset")) : answer(url, init),
    );
    const { io, exit } = run(exportCommand, ["--task", "e", "--out", `${folder}/all`]);
    expect(await exit).toBe(0);
    expect(io.stdout()).toContain(`in ${folder}/all`);
    expect(io.stderr()).toContain("tasks forget e");
  }));

test.each(["writeFileSync", "fsyncSync"] as const)(
  "a full volume at %s is told as such, with the way to the export that the node keeps",
  (call) =>
    withTemporaryFolder(async (folder) => {
      const steps = stubNode("{}\n");
      stubFs(call, () => {
        throw new Error("ENOSPC: no space left on device");
      });
      const path = `${folder}/part`;
      const { io, exit } = run(exportCommand, ["--task", "e", "--out", path]);
      expect(await exit).toBe(1);
      expect(io.stderr()).toContain(`cannot write "${path}": ENOSPC`);
      expect(io.stderr()).toContain("export --task e --out FILE");
      expect([readdirSync(folder), steps]).toEqual([[], ["fetched"]]);
    }),
);

test("a file that has taken the name during the download is not replaced", () =>
  withTemporaryFolder(async (folder) => {
    const steps = stubNode("{}\n");
    const path = `${folder}/all`;
    stubFs("fsyncSync", () => writeFileSync(path, "another"));
    expect(await run(exportCommand, ["--task", "e", "--out", path]).exit).toBe(1);
    expect([readdirSync(folder), steps]).toEqual([["all"], ["fetched"]]);
    expect(readFileSync(path, "utf8")).toBe("another");
  }));

test("what a kill has left is not in the way of a try with the same pid, as in a container", () =>
  withTemporaryFolder(async (folder) => {
    const steps = stubNode(new ReadableStream());
    const argv = ["--task", "e", "--out", `${folder}/all`];
    run(exportCommand, argv);
    await expect.poll(() => steps).toContain("fetched");
    stubNode("{}\n");
    expect(await run(exportCommand, argv).exit).toBe(0);
  }));
