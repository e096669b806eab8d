// A login by SCRAM has the place of its user's table in the chain.

import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { expect, onTestFinished, test } from "vitest";
import { SeededRandom, SimClock, silentLogger } from "../../../src/base/index.ts";
import { hashForScram } from "../../../src/broker/index.ts";
import { createSettings } from "../../../src/node/config/config.ts";
import { openSecurity } from "../../../src/node/security/security.ts";
import type { MapShard } from "../../../src/store/index.ts";
import { loginRequest } from "../../support/login-request.ts";
import { scramFinal, scramFirst } from "../../support/scram-client.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const meta = {
  scan: async () => undefined,
  watch: () => undefined,
  get: async () => ({ value: Buffer.alloc(32) }),
} as unknown as MapShard;

type Shown = { readonly result?: string; readonly commonName?: string; readonly password?: string };

/** How alice's login ends, and what the service was asked. It answers `result`. */
async function logIn(chain: string[], { result, commonName, password = "right" }: Shown) {
  const asked: unknown[] = [];
  const service = createServer(async (request, response) => {
    asked.push(await json(request));
    response.setHeader("connection", "close").end(JSON.stringify({ result }));
  });
  onTestFinished(() => void service.close());
  await once(service.listen(0, "127.0.0.1"), "listening");
  const http = { url: `http://127.0.0.1:${(service.address() as AddressInfo).port}/` };
  const [clock, random] = [new SimClock(), new SeededRandom(1)];
  const security = await withTemporaryFolder(async (folder) => {
    const passwordFile = join(folder, "users");
    await writeFile(passwordFile, `alice:${await hashForScram(Buffer.from("right"), random)}\n`);
    const settings = createSettings({ authentication: { chain: ["password_file"], passwordFile } });
    const authentication = {
      ...settings.authentication,
      chain,
      http: { ...settings.authentication.http, ...http },
    } as typeof settings.authentication;
    const components = { clock, random, logger: silentLogger, meta };
    return openSecurity({ ...settings, authentication }, components);
  });
  onTestFinished(() => security.close());
  const certificate = { commonName, alternativeNames: [], fingerprint: "" };
  const request = loginRequest(commonName === undefined ? {} : { certificate });
  const exchange = security.termsOf("tcp").auth.begin("SCRAM-SHA-256", request)!;
  const first = scramFirst("alice", "abc");
  const challenge = await exchange.step(Buffer.from(first));
  const text = challenge.kind === "continue" ? challenge.data.toString() : "";
  const step = await exchange.step(Buffer.from(scramFinal(first, text, password).message));
  return { end: step.kind === "done" ? step.identity.method : step.kind, asked };
}

test.each([
  [["http", "password_file"], { result: "deny" }, "failed"],
  [["http", "password_file"], { result: "nonsense" }, "unavailable"],
  [["http", "password_file"], { result: "ignore" }, "SCRAM-SHA-256"],
  [["http", "password_file"], { result: "allow" }, "http"],
  [["http", "password_file"], { result: "allow", password: "wrong" }, "failed"],
  [["users", "http", "password_file"], { result: "deny" }, "failed"],
  [["password_file", "http", "users"], { result: "deny" }, "SCRAM-SHA-256"],
  [["certificate", "password_file"], { commonName: "bob" }, "failed"],
  [["certificate", "password_file"], { commonName: "alice" }, "certificate"],
  [["certificate", "password_file"], {}, "SCRAM-SHA-256"],
  [["password_file", "certificate"], { commonName: "bob" }, "SCRAM-SHA-256"],
])("the first of the chain that knows a user decides: %j, %j: %s", async (chain, shown, end) => {
  expect((await logIn(chain, shown)).end).toBe(end);
});

test.each(["right", "wrong"])("a service is asked the same of a %s proof", async (password) => {
  const { asked } = await logIn(["http", "password_file"], { result: "ignore", password });
  const remote = "127.0.0.1:50000";
  expect(asked).toEqual([{ clientId: "c", userName: "alice", remote, listener: "tcp" }]);
});
