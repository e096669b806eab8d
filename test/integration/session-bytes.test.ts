import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { expect, test } from "vitest";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

async function measured<T>(name: string, flags: string[], args: string[]): Promise<T> {
  const program = fileURLToPath(new URL(`programs/${name}.mjs`, import.meta.url));
  const all = ["--expose-gc", ...flags, program, ...args];
  return JSON.parse((await promisify(execFile)(process.execPath, all)).stdout) as T;
}

test("a session that is away with one filter takes less than 300 bytes, and no object", async () => {
  const [heapBytes, allBytes] = await measured<number[]>("away-bytes", [], []);
  expect(heapBytes).toBeLessThan(24);
  expect(allBytes).toBeLessThan(300);
});

// Inside a program a connection has a socket of Node's and the gates of hooks: 3 KB more than launched.
test("an idle connection with one filter keeps to its budget of heap", async () => {
  // Compiled code would come and go by chance.
  const flags = ["--no-opt", "--no-maglev", "--no-sparkplug", "--no-flush-bytecode"];
  const { clean, durable } = await withTemporaryFolder((folder) =>
    measured<{ clean: number; durable: number }>("connected-bytes", flags, [folder]),
  );
  expect(clean).toBeLessThan(10_500);
  expect(durable).toBeLessThan(12_700);
});
