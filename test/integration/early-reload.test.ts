// SIGHUP for a launcher that is not ready yet.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { expect, onTestFinished, test, vi } from "vitest";
import { launcherPath, startBroker } from "../support/broker-process.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

test("a SIGHUP while the launcher loads does not end it", () =>
  withTemporaryFolder(async (folder) => {
    const preload = join(folder, "hang-up.cjs");
    await writeFile(preload, 'process.nextTick(() => process.kill(process.pid, "SIGHUP"));\n');
    const nodeArgs = ["--require", preload];
    await using broker = await startBroker({ dataDir: join(folder, "data"), nodeArgs });
    expect(await broker.stop()).toEqual({ code: 0, signal: null });
  }));

test("a SIGHUP during the start has users, keys and rules read again before it is ready", () =>
  withTemporaryFolder(async (folder) => {
    // The start waits for the issuer, who is asked whenever they are read.
    const asked: ServerResponse[] = [];
    const issuer = createServer((_, response) => asked.push(response));
    onTestFinished(() => issuer.close().closeAllConnections());
    await once(issuer.listen(0, "127.0.0.1"), "listening");
    const jwksUrl = `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/`;
    const file = join(folder, "f.yaml");
    await writeFile(file, JSON.stringify({ authentication: { chain: ["jwt"], jwt: { jwksUrl } } }));
    const args = ["start", "--config", file, "--data", join(folder, "data"), "--port", "0"];
    const child = spawn(process.execPath, [launcherPath(), ...args]);
    const exited = once(child, "close");
    let said = "";
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (said += text));
    try {
      const first = await vi.waitUntil(() => asked[0], 20_000);
      child.kill("SIGHUP");
      await vi.waitUntil(() => said.includes("node.reloaded"), 20_000);
      first.writeHead(503).end();
      await vi.waitUntil(() => said.includes("ready mqtt="), 20_000);
      expect(asked).toHaveLength(2);
    } finally {
      child.kill("SIGKILL");
      await exited;
    }
  }));
