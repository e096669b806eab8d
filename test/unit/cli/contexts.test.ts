// The file of contexts holds keys that are shown once: a power cut must not leave it empty.

import fs from "node:fs";
import { join } from "node:path";
import { expect, test, vi } from "vitest";
import { writeContexts } from "../../../src/cli/admin/target.ts";
import { createFakeIo } from "../../support/fake-io.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

test("contexts are synced before they get their name, and their folder behind that", () =>
  withTemporaryFolder(async (folder) => {
    const path = join(folder, "flagstone/contexts.json");
    const synced: string[] = [];
    using _sync = vi.spyOn(fs, "fsyncSync").mockImplementation((fd) => {
      const what = fs.fstatSync(fd).isFile() ? "file" : "folder";
      synced.push(`${what} ${fs.existsSync(path) ? "behind" : "before"}`);
    });
    const io = createFakeIo({ environment: { XDG_CONFIG_HOME: folder } });
    writeContexts(io, { current: undefined, contexts: {} });
    expect(synced).toEqual(["file before", "folder behind"]);
  }));
