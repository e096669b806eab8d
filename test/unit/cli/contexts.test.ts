// The file of contexts holds keys that are shown once: a power cut must not leave it empty.

import fs from "node:fs";
import { dirname, join } from "node:path";
import { expect, test, vi } from "vitest";
import { nodeDisk } from "../../../src/base/index.ts";
import { writeContexts } from "../../../src/cli/commands/access.ts";
import { runCli } from "../../../src/cli/program.ts";
import { createFakeIo } from "../../support/fake-io.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

test("contexts are synced before they get their name, and their folder behind that", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "flagstone/contexts.json");
    const synced: string[] = [];
    const note = (what: string): void =>
      void synced.push(`${what} ${fs.existsSync(path) ? "behind" : "before"}`);
    using _file = vi.spyOn(fs, "fsyncSync").mockImplementation(() => note("file"));
    using _folder = vi.spyOn(nodeDisk, "syncDir").mockImplementation(async (dir) => note(dir));
    const io = createFakeIo({ environment: { XDG_CONFIG_HOME: folder } });
    await writeContexts(io, { current: undefined, contexts: {} });
    expect(synced).toEqual(["file before", `${dirname(path)} behind`]);
  }));

test.each([
  ["a sync of the folder that fails is told", "EIO", 1, ""],
  ["a system that syncs no folders is no fault", "EINVAL", 0, "context a was saved\n"],
])("%s", (_name, code, exit, said) =>
  withTemporaryFolder(async (folder) => {
    await using handle = await fs.promises.open(folder);
    using _sync = vi
      .spyOn(Object.getPrototypeOf(handle), "sync")
      .mockRejectedValue(Object.assign(new Error(code), { code }));
    const io = createFakeIo({ environment: { XDG_CONFIG_HOME: folder } });
    const ended = await runCli(["context", "add", "a", "--url", "http://127.0.0.1:1"], io);
    expect([ended, io.stdout()]).toEqual([exit, said]);
  }),
);

test("contexts that cannot be written are not said to be unreadable", () =>
  withTemporaryFolder(async (folder) => {
    fs.mkdirSync(join(folder, "flagstone/contexts.json.new"), { recursive: true });
    const io = createFakeIo({ environment: { XDG_CONFIG_HOME: folder } });
    expect(await runCli(["context", "add", "a", "--url", "http://127.0.0.1:1"], io)).toBe(1);
    expect(io.stderr()).toContain("cannot write");
  }));
