// What Flagstone asks of the Node.js that runs it, and what not.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { expect, test } from "vitest";
import { startOperated } from "../support/operated-broker.ts";
import { pretendNode } from "../support/pretend-node.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const run = promisify(execFile);

test.each(["", "/store", "/raft", "/mqtt", "/aedes"])(
  "flagstone%s cannot be imported by a Node.js that is too old",
  async (entry) => {
    const args = [pretendNode("24.9.0"), "--eval", `import("flagstone${entry}")`];
    await expect(run(process.execPath, args)).rejects.toThrow(/needs Node.js 26 or newer/);
  },
);

test("the HTTP interface needs no WebAssembly", () =>
  withTemporaryFolder(async (folder) => {
    const { broker, url, admin } = await startOperated({ folder, nodeArgs: ["--jitless"] });
    await using _ = broker;
    expect((await fetch(`${url}/metrics`)).status).toBe(200);
    await admin.startTask({ body: { kind: "export", filter: "t" } });
    expect((await broker.stop()).code).toBe(0);
  }));
