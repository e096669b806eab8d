import { execFileSync } from "node:child_process";
import { closeSync, constants, openSync, readSync } from "node:fs";
import { join } from "node:path";
import { expect, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { LineWriter } from "../../../src/node/logger.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

test("a slow reader gets whole lines in order, and how many it has lost", () =>
  withTemporaryFolder(async (folder) => {
    const pipe = join(folder, "pipe");
    execFileSync("mkfifo", [pipe]);
    const fd = openSync(pipe, constants.O_RDWR | constants.O_NONBLOCK);
    const writer = new LineWriter(fd, systemClock, (count) => writer.write(`lost ${count}\n`));
    const lines = Array.from({ length: 1100 }, (_, n) => `${String(n).padStart(1023)}\n`);
    for (const line of lines) writer.write(line);
    const wanted = `${lines.slice(0, 1024).join("")}lost 76\n`;
    const buffer = Buffer.alloc(2 ** 21);
    let at = 0;
    const readOn = (): void => {
      at += readSync(fd, buffer, at, buffer.length - at, null);
      expect(at).toBe(wanted.length);
    };
    await vi.waitFor(readOn, { timeout: 20_000, interval: 5 });
    await writer.flushed();
    closeSync(fd);
    expect(buffer.toString("utf8", 0, at) === wanted).toBe(true);
  }));
