// V8 compiles on assumptions about the whole process, its protectors. One that is broken once stays
// so, and takes all code with it that relied on it (docs/decisions/167-no-detached-buffers.md).

import { execFile } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import * as jose from "jose";
import mqtt from "mqtt";
import { expect, onTestFinished, test } from "vitest";
import { downloadExport } from "../../src/admin/client.ts";
import { authority, server } from "../support/certificates.ts";
import { freePort } from "../support/free-port.ts";
import { type Operated, startOperated } from "../support/operated-broker.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const trace = "--trace-protector-invalidation";
const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });

const brokenIn = (output: string): string[] =>
  output.match(/(?<=Invalidating protector cell )\w+/g) ?? [];

async function brokenBy(program: string): Promise<string[]> {
  const { stdout } = await promisify(execFile)(process.execPath, [trace, "--eval", program]);
  return brokenIn(stdout);
}

/** Has the keys of tokens, and lets everybody in with all rights. */
async function serve(): Promise<string> {
  const keys = [{ ...(await jose.exportJWK(publicKey)), alg: "ES256" }];
  const verdict = { result: "allow", rights: { publish: ["#"], subscribe: ["#"] } };
  const service = createServer((request, response) => {
    response.end(JSON.stringify(request.method === "GET" ? { keys } : verdict));
  });
  onTestFinished(() => service.close().closeAllConnections());
  await once(service.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(service.address() as AddressInfo).port}/`;
}

async function writeSettings(folder: string, wssPort: number): Promise<string> {
  const file = (name: string): string => join(folder, name);
  await writeFile(file("server.crt"), server.cert);
  await writeFile(file("server.key"), server.key, { mode: 0o600 });
  const [url, tls] = [await serve(), { cert: file("server.crt"), key: file("server.key") }];
  const wss = { type: "wss", port: wssPort, tls, authentication: ["jwt"] };
  const settings = {
    listeners: { tcp: { port: 0 }, wss },
    authentication: { chain: ["http"], http: { url }, jwt: { jwksUrl: url } },
    authorization: { sources: ["http"], http: { url } },
  };
  await writeFile(file("flagstone.yaml"), JSON.stringify(settings));
  return file("flagstone.yaml");
}

async function exchange(url: string, clientId: string): Promise<void> {
  const password = await new jose.SignJWT({ sub: "alice" })
    .setProtectedHeader({ alg: "ES256" })
    .setExpirationTime("1m")
    .sign(privateKey);
  const login = { clientId, clean: false, username: "alice", password, ca: authority };
  const client = await mqtt.connectAsync(url, { ...login, reconnectPeriod: 0 });
  await client.subscribeAsync("t", { qos: 2 });
  for (const qos of [1, 2] as const) await client.publishAsync("t", "x", { qos, retain: true });
  await client.endAsync();
}

async function operate({ url, key, admin }: Operated): Promise<void> {
  const open = ["livez", "readyz", "readyz?verbose", "startupz", "metrics", "api/v1/openapi.json"];
  for (const path of open) expect((await fetch(`${url}/${path}`)).status, path).toBe(200);
  expect((await fetch(`${url}/nothing`)).status).toBe(404);
  const headers = { authorization: `Bearer ${key}` };
  const events = (await fetch(`${url}/api/v1/events`, { headers })).body!.getReader();
  await events.read();
  await events.cancel();
  const { id } = await admin.startTask({ body: { kind: "export", filter: "t" } });
  const download = async () => text(await downloadExport({ url, key }, id));
  await expect.poll(download, { timeout: 30_000 }).toContain('"topic":"t"');
}

test("an answer that is made of a string breaks one, and V8 says so", async () => {
  expect(await brokenBy('new Response("x").text()')).toContain("ArrayBufferDetaching");
});

test("no probe, scrape, operator, login or question to a service breaks one", () =>
  withTemporaryFolder(async (folder) => {
    const wssPort = await freePort();
    const args = ["--config", await writeSettings(folder, wssPort)];
    const at = await startOperated({ folder, args, nodeArgs: [trace] });
    await using broker = at.broker;
    await exchange(`mqtt://127.0.0.1:${broker.port}`, "plain");
    await exchange(`wss://127.0.0.1:${wssPort}/mqtt`, "secure");
    await operate(at);
    // V8's lines leave at the end of the process.
    await broker.stop();
    // Some releases of Node break one themselves, with the first Buffer that native code makes.
    const ofNode = await brokenBy('require("node:child_process").execSync("true")');
    expect(brokenIn(broker.output())).toEqual(ofNode);
  }));
