import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test, vi } from "vitest";
import { nodeDisk } from "../../../src/base/node-disk.ts";

function temporaryDir(): string {
  const dir = fs.mkdtempSync(join(tmpdir(), "flagstone-folders-"));
  onTestFinished(() => {
    vi.restoreAllMocks();
    fs.rmSync(dir, { recursive: true });
  });
  return dir;
}

function beforeSync(call: (path: string) => void): void {
  const { open } = fs.promises;
  vi.spyOn(fs.promises, "open").mockImplementation(async (path, ...rest) => {
    const handle = await open(path, ...rest);
    const sync = handle.sync.bind(handle);
    handle.sync = async () => {
      call(String(path));
      await sync();
    };
    return handle;
  });
}

test.each([0, 1, 2])("folders are all durable behind a call killed at sync %i", async (killAt) => {
  const dir = temporaryDir();
  const paths = ["db", "db/name", "db/name/s0001"].map((path) => join(dir, path));
  const durable = new Set<string>();
  let count = 0;
  beforeSync((path) => {
    const made = paths.filter((each) => join(each, "..") === path && fs.existsSync(each));
    if (made.length > 0 && count++ === killAt) throw new Error("killed");
    for (const each of made) durable.add(each);
  });
  await expect(nodeDisk.makeDir(paths[2]!)).rejects.toThrow();
  await nodeDisk.makeDir(paths[2]!);
  expect([...durable]).toEqual(paths);
});

test.each(["EINVAL", "EROFS"])(
  "a folder is made below a mount whose host says %s",
  async (code) => {
    const dir = temporaryDir();
    beforeSync((path) => {
      if (path !== dir) throw Object.assign(new Error(code), { code });
    });
    await nodeDisk.makeDir(join(dir, "data"));
    expect(fs.readdirSync(dir)).toEqual(["data"]);
  },
);
