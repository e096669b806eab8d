import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { expect, test } from "vitest";

const program = fileURLToPath(new URL("programs/away-bytes.mjs", import.meta.url));

test("a session that is away with one filter takes less than 300 bytes, and no object", async () => {
  const { stdout } = await promisify(execFile)(process.execPath, ["--expose-gc", program]);
  const [heapBytes, allBytes] = JSON.parse(stdout) as number[];
  expect(heapBytes).toBeLessThan(24);
  expect(allBytes).toBeLessThan(300);
});
