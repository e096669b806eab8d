// Users, keys and rules are read again together: all of it holds then, or nothing of it.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { promises } from "node:fs";
import { rename, stat, writeFile } from "node:fs/promises";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import * as jose from "jose";
import { expect, onTestFinished, test, vi } from "vitest";
import { SeededRandom, SimClock, silentLogger } from "../../../src/base/index.ts";
import {
  parsePasswordFile,
  passwordFileSlices,
  ruleFileSlices,
  type Verdict,
} from "../../../src/broker/index.ts";
import { createSettings } from "../../../src/node/config/config.ts";
import { inSlices } from "../../../src/node/security/files.ts";
import { openSecurity } from "../../../src/node/security/security.ts";
import type { MapShard } from "../../../src/store/index.ts";
import { renewed, server } from "../../support/certificates.ts";
import { collectGarbage } from "../../support/garbage.ts";
import { loginRequest } from "../../support/login-request.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

/** The next time it is asked for the file is not read. */
async function unreadable(file: string, code: string): Promise<void> {
  const { readFile } = promises;
  const reading = vi.spyOn(promises, "readFile").mockImplementation((path, options) => {
    if (path !== file) return readFile(path, options);
    reading.mockRestore();
    return Promise.reject(Object.assign(new Error(code), { code }));
  });
}

/** Nobody is stored. */
const meta = { scan: async () => undefined, watch: () => undefined } as unknown as MapShard;

const pair = () => generateKeyPairSync("ec", { namedCurve: "P-256" });
const [first, second] = [pair(), pair()];
const keySetOf = async ({ publicKey }: typeof first): Promise<string> =>
  JSON.stringify({ keys: [{ ...(await jose.exportJWK(publicKey)), alg: "ES256" }] });

test("a broken file or certificate keeps the keys, users and rules that held, also those read before it", async () => {
  await withTemporaryFolder(async (folder) => {
    const path = (name: string): string => join(folder, name);
    const write = (name: string, text: string): Promise<void> =>
      writeFile(path(name), text, { mode: 0o600 });
    const users = `alice:$6$${"A".repeat(16)}$${"A".repeat(86)}==\n`;
    const rules = "everyone\ntopic read a\n";
    await write("users", users);
    await write("rules", rules);
    await write("keys", await keySetOf(first));
    const clock = new SimClock();
    const jwt = { jwksFile: path("keys"), algorithms: ["ES256"] };
    const settings = createSettings({
      authentication: { chain: ["jwt", "password_file"], passwordFile: path("users"), jwt },
      authorization: { sources: ["rule_file"], ruleFile: path("rules") },
    });
    const random = new SeededRandom(1);
    const security = await openSecurity(settings, { clock, random, logger: silentLogger, meta });
    await write("cert", server.cert);
    await write("key", server.key);
    const tls = { ...settings.listeners.tcp!.tls, cert: path("cert"), key: path("key") };
    const used: string[] = [];
    await security.certificates.watch("tls", tls, { ...server, ca: undefined }, ({ cert }) => {
      used.push(cert);
    });
    let rechecks = 0;
    security.onChange(() => rechecks++);
    const { auth } = security.termsOf("tcp");
    const enters = async ({ privateKey }: Pick<typeof first, "privateKey">): Promise<string> => {
      const password = await new jose.SignJWT({ sub: "alice" })
        .setProtectedHeader({ alg: "ES256" })
        .setExpirationTime(Math.floor(clock.wallUs() / 1e6) + 60)
        .sign(privateKey);
      const verdict: Verdict = await auth.authenticate(loginRequest({ password }));
      return verdict.kind;
    };
    const mayRead = (topic: string): boolean =>
      security.access.authorize("receive", { clientId: "c", user: "alice" }, topic);
    const state = async () => [
      await enters(first),
      await enters(second),
      mayRead("a"),
      mayRead("b"),
    ];
    const before = await state();
    expect(before).toEqual(["allow", "deny", true, false]);
    await write("keys", await keySetOf(second));
    await write("rules", "everyone\ntopic read b\n");
    for (const spoil of [
      () => write("users", "alice:word\n"),
      () => write("users", users.slice(0, -1)),
      () => write("users", users).then(() => write("rules", "everyone\ntopic reed #\n")),
      // No descriptor is left, or no right to read it.
      () =>
        write("rules", "everyone\ntopic read b\n").then(() => unreadable(path("rules"), "EMFILE")),
      () => unreadable(path("users"), "EACCES"),
    ]) {
      await spoil();
      await expect(security.reload()).rejects.toThrow();
      expect(await state()).toEqual(before);
    }
    await write("rules", "everyone\ntopic read b\n");
    await write("key", renewed.key);
    await expect(security.reload()).rejects.toMatchObject({ code: "NODE_CERTIFICATE_REFUSED" });
    expect(await state()).toEqual(before);
    expect(rechecks).toBe(0);
    await write("cert", renewed.cert);
    await security.reload();
    expect(used).toEqual([renewed.cert]);
    expect(await state()).toEqual(["deny", "allow", false, true]);
    expect(rechecks).toBe(1);
    security.close();
  });
});

test("until a large file is read whole the old rules hold, and an older reading replaces no newer one", async () => {
  await withTemporaryFolder(async (folder) => {
    const ruleFile = join(folder, "rules");
    const many = `topic read b/0\n${`# ${"x".repeat(98)}\n`.repeat(100_000)}`;
    await writeFile(ruleFile, "everyone\ntopic read a\n");
    const settings = createSettings({ authorization: { sources: ["rule_file"], ruleFile } });
    const components = { clock: new SimClock(), random: new SeededRandom(1), logger: silentLogger };
    const security = await openSecurity(settings, { ...components, meta });
    const rights = (): boolean[] =>
      ["a", "b/0", "c"].map((topic) =>
        security.access.authorize("receive", { clientId: "c", user: undefined }, topic),
      );
    // The fault stands in the last line: all before it has been read then.
    await writeFile(ruleFile, `everyone\n${many}topic reed #\n`);
    let isOver = false;
    const failing = security.reload().finally(() => {
      isOver = true;
    });
    failing.catch(() => undefined);
    while (!isOver) {
      expect(rights()).toEqual([true, false, false]);
      await new Promise((resolve) => setImmediate(resolve));
    }
    await expect(failing).rejects.toThrow("line 100003");
    expect(rights()).toEqual([true, false, false]);
    await writeFile(ruleFile, `everyone\n${many}`);
    const first = security.reload();
    // By now it has opened the large file; what comes next is small.
    for (let n = 0; n < 20; n++) await stat(ruleFile);
    await writeFile(join(folder, "newer"), "everyone\ntopic read c\n");
    await rename(join(folder, "newer"), ruleFile);
    await Promise.all([first, security.reload()]);
    expect(rights()).toEqual([false, false, true]);
    security.close();
  });
});

test("between the slices of a file everybody has a turn, and a slice is small", async () => {
  const hash = `$6$${"A".repeat(16)}$${"A".repeat(86)}==`;
  const users = Array.from({ length: 10_000 }, (_, n) => `user ${n}:${hash}\n`).join("");
  const rules = Array.from({ length: 60_000 }, (_, n) => `topic read b/${n}\n`).join("");
  for (const [text, slices] of [
    [users, passwordFileSlices(users)],
    [rules, ruleFileSlices(`everyone\n${rules}`)],
  ] as const) {
    let count = 0;
    let turns = 0;
    const work = (function* () {
      for (const _ of slices) {
        count++;
        yield;
        // The turn that was asked for before this slice was.
        expect(turns).toBe(count);
      }
    })();
    const counted = (function* () {
      for (const _ of work) {
        setImmediate(() => turns++);
        yield;
      }
    })();
    await inSlices(counted);
    expect(count).toBe(Math.floor(text.length / (128 * 1024)));
  }
});

test("keys and certificates, which are parsed in one go, may have 1 MiB", async () => {
  await withTemporaryFolder(async (folder) => {
    const jwksFile = join(folder, "keys");
    const settings = createSettings({
      authentication: { chain: ["jwt"], jwt: { jwksFile, algorithms: ["ES256"] } },
    });
    const components = { clock: new SimClock(), random: new SeededRandom(1), logger: silentLogger };
    const keys = await keySetOf(first);
    await writeFile(jwksFile, keys.padEnd(1024 * 1024, " "), { mode: 0o600 });
    (await openSecurity(settings, { ...components, meta })).close();
    await writeFile(jwksFile, keys.padEnd(1024 * 1024 + 1, " "), { mode: 0o600 });
    const opening = openSecurity(settings, { ...components, meta });
    await expect(opening).rejects.toThrow("larger than 1 MiB");
  });
});

/** The URL of a key set, which is down while `textOf` has none. */
async function serveKeys(textOf: () => string | undefined): Promise<string> {
  const issuer = createServer((_, response) => {
    const text = textOf();
    response.writeHead(text === undefined ? 503 : 200).end(text);
  });
  onTestFinished(() => issuer.close().closeAllConnections());
  await once(issuer.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/`;
}

test("a start that fails at a file leaves no timer that fetches keys", async () => {
  const jwksUrl = await serveKeys(() => '{"keys":[]}');
  const settings = createSettings({
    authentication: { chain: ["jwt", "password_file"], passwordFile: "none", jwt: { jwksUrl } },
  });
  const clock = new SimClock();
  const cancel = vi.fn();
  const schedule = vi.spyOn(clock, "schedule").mockReturnValue(cancel);
  const components = { clock, random: new SeededRandom(1), logger: silentLogger, meta };
  await expect(openSecurity(settings, components)).rejects.toThrow("none");
  expect([schedule.mock.calls.length, cancel.mock.calls.length]).toEqual([1, 1]);
});

test("a token of an unknown key is denied only while the keys can be fetched", async () => {
  let text: string | undefined = await keySetOf(first);
  const jwksUrl = await serveKeys(() => text);
  const settings = createSettings({ authentication: { chain: ["jwt"], jwt: { jwksUrl } } });
  const clock = new SimClock();
  const random = new SeededRandom(1);
  const security = await openSecurity(settings, { clock, random, logger: silentLogger, meta });
  const password = await new jose.SignJWT({ sub: "alice", exp: 2 ** 32 })
    .setProtectedHeader({ alg: "ES256", kid: "next" })
    .sign(second.privateKey);
  const { auth } = security.termsOf("tcp");
  const login = async () => (await auth.authenticate(loginRequest({ password }))).kind;
  expect(await login()).toBe("deny");
  text = undefined;
  await clock.advance(10_000);
  expect([await login(), await login()]).toEqual(["unavailable", "unavailable"]);
  text = await keySetOf(first);
  await clock.advance(10_000);
  expect(await login()).toBe("deny");
});

test.each(["jwksFile", "jwksUrl"])(
  "a login ends with the key of its token, and with no other: %s",
  (source) =>
    withTemporaryFolder(async (folder) => {
      const rsa = generateKeyPairSync("rsa", { modulusLength: 2048 });
      const [ours, theirs] = [first, rsa].map(({ publicKey }) =>
        publicKey.export({ format: "jwk" }),
      );
      const jwksFile = join(folder, "keys");
      let text: string | undefined;
      const publish = (...keys: unknown[]): Promise<void> => {
        text = JSON.stringify({ keys });
        return writeFile(jwksFile, text, { mode: 0o600 });
      };
      await publish({ ...ours, kid: "a" }, { ...theirs, kid: "b" });
      const from = source === "jwksFile" ? { jwksFile } : { jwksUrl: await serveKeys(() => text) };
      const jwt = { ...from, algorithms: ["ES256", "RS256"] };
      const settings = createSettings({ authentication: { chain: ["jwt"], jwt } });
      const clock = new SimClock();
      const random = new SeededRandom(1);
      const security = await openSecurity(settings, { clock, random, logger: silentLogger, meta });
      const { auth } = security.termsOf("tcp");
      const logIn = async (
        alg: string,
        kid: string,
        { privateKey }: Pick<typeof first, "privateKey">,
      ) => {
        const password = await new jose.SignJWT({ sub: "alice", exp: 2 ** 32 })
          .setProtectedHeader({ alg, kid })
          .sign(privateKey);
        const verdict = await auth.authenticate(loginRequest({ password }));
        if (verdict.kind !== "allow") throw new Error(verdict.kind);
        return verdict.identity;
      };
      const logins = [await logIn("ES256", "a", first), await logIn("RS256", "b", rsa)];
      const whoStays = () => logins.map((identity) => auth.isCurrent(identity));
      text = undefined;
      await security.reload();
      expect(whoStays()).toEqual([true, true]);
      // Another key under the old name, one that cannot be used, and the other with more said of it.
      const next = second.publicKey.export({ format: "jwk" });
      await publish({ kid: "b", use: "sig", ...theirs }, { kty: "odd" }, { ...next, kid: "a" });
      const rechecked = new Promise((resolve) => security.onChange(() => resolve(whoStays())));
      await (source === "jwksFile" ? security.reload() : clock.advance(5 * 60_000));
      expect(await rechecked).toEqual([false, true]);
      security.close();
    }),
  10_000,
);

const quiet = () => ({
  clock: new SimClock(),
  random: new SeededRandom(1),
  logger: silentLogger,
  meta,
});

test("who keeps the hash of a user does not keep the file that it stood in", () => {
  const fileBytes = 2 * 1024 * 1024;
  const line = `alice:$6$${"A".repeat(16)}$${"A".repeat(86)}==\n`;
  const heapBytes = (): number => {
    collectGarbage();
    return process.memoryUsage().heapUsed;
  };
  const before = heapBytes();
  const hashes = Array.from({ length: 20 }, (_, n) =>
    parsePasswordFile(`${line}#${n}${"x".repeat(fileBytes)}\n`).get("alice"),
  );
  expect(heapBytes() - before).toBeLessThan(5 * fileBytes);
  expect(new Set(hashes).size).toBe(1);
});

test("a rule file that was emptied to be written anew changes nothing; one with a comment does", () =>
  withTemporaryFolder(async (folder) => {
    const ruleFile = join(folder, "rules");
    await writeFile(ruleFile, "");
    const settings = createSettings({ authorization: { sources: ["rule_file"], ruleFile } });
    const security = await openSecurity(settings, quiet());
    const reload = (text: string) => writeFile(ruleFile, text).then(() => security.reload());
    const mayRead = () => security.access.authorize("receive", { clientId: "c", user: "u" }, "a");
    await reload("");
    await reload("everyone\ntopic read a\n");
    await expect(reload("")).rejects.toThrow("it is empty");
    expect(mayRead()).toBe(true);
    await reload("# nobody\n");
    expect(mayRead()).toBe(false);
    security.close();
  }));

test("a key file that changes under a reload does not make a refusal of what was taken", () =>
  withTemporaryFolder(async (folder) => {
    const jwksFile = join(folder, "keys");
    await writeFile(jwksFile, await keySetOf(first));
    const jwt = { jwksFile, algorithms: ["ES256"] };
    const settings = createSettings({ authentication: { chain: ["jwt"], jwt } });
    const security = await openSecurity(settings, quiet());
    security.onChange(() => void unreadable(jwksFile, "ENOENT"));
    await expect(security.reload()).resolves.toBeUndefined();
    security.close();
  }));

test("a reload asks a slow issuer anew, and its files do not wait for the answer", () =>
  withTemporaryFolder(async (folder) => {
    const [before, after] = [await keySetOf(first), await keySetOf(second)];
    const asked: ServerResponse[] = [];
    const issuer = createServer((_, response) => asked.push(response));
    onTestFinished(() => issuer.close().closeAllConnections());
    await once(issuer.listen(0, "127.0.0.1"), "listening");
    const request = (count: number) => vi.waitUntil(() => asked[count - 1], 5000);
    const ruleFile = join(folder, "rules");
    await writeFile(ruleFile, "everyone\ntopic read a\n");
    const jwksUrl = `http://127.0.0.1:${(issuer.address() as AddressInfo).port}/`;
    const settings = createSettings({
      authentication: { chain: ["jwt"], jwt: { jwksUrl } },
      authorization: { sources: ["rule_file"], ruleFile },
    });
    const components = quiet();
    const opening = openSecurity(settings, components);
    (await request(1)).end(before);
    const security = await opening;
    await components.clock.advance(5 * 60_000);
    const slow = await request(2);
    await writeFile(ruleFile, "everyone\ntopic read b\n");
    const waits = vi.spyOn(components.clock, "schedule");
    const reloaded = security.reload();
    await vi.waitUntil(() => waits.mock.calls.length > 0, 5000);
    expect(security.access.authorize("receive", { clientId: "c", user: "u" }, "a")).toBe(false);
    await components.clock.advance(2000);
    await reloaded;
    const changed = new Promise<void>((resolve) => security.onChange(resolve));
    slow.end(before);
    (await request(3)).end(after);
    await changed;
    security.close();
  }));

test.each([
  [[], ["node.rules_unused"]],
  [["login"], ["node.rules_unused"]],
  [["rules"], []],
])("stored rules that a node does not ask are warned of: sources %j", async (sources, told) => {
  const warned: string[] = [];
  const logger = { ...silentLogger, warn: (event: string) => void warned.push(event) };
  const parts = { clock: new SimClock(), random: new SeededRandom(1), logger, meta };
  const security = await openSecurity(createSettings({ authorization: { sources } }), parts);
  onTestFinished(() => security.close());
  vi.spyOn(security.rules, "replace").mockResolvedValue();
  await security.replaceRules("everyone\ntopic read a\n");
  expect(warned).toEqual(told);
});

test("stored rules that would be refused today keep no node from starting, and are warned of", async () => {
  const text = "everyone\ntopic living room/#\ntopic dining room/#\n";
  const scan: MapShard["scan"] = async (prefix, visit) => {
    if (prefix === "rules") visit("rules", Buffer.from(text));
  };
  const warn = vi.fn();
  const security = await openSecurity(createSettings({ authorization: { sources: ["rules"] } }), {
    clock: new SimClock(),
    random: new SeededRandom(1),
    logger: { ...silentLogger, warn },
    meta: { ...meta, scan },
  });
  onTestFinished(() => security.close());
  expect(security.rules.rules.everyone).toHaveLength(2);
  const reason = expect.stringContaining("line 2");
  expect(warn.mock.calls).toEqual([["node.stored_rule_doubtful", { reason }]]);
  await expect(security.replaceRules(text)).rejects.toMatchObject({ code: "BROKER_RULES_INVALID" });
});

test("keys that cannot be fetched are an alarm: at once without any, else after a minute", async () => {
  let text: string | undefined;
  const jwksUrl = await serveKeys(() => text);
  const settings = createSettings({ authentication: { chain: ["jwt"], jwt: { jwksUrl } } });
  const clock = new SimClock();
  const random = new SeededRandom(1);
  const security = await openSecurity(settings, { clock, random, logger: silentLogger, meta });
  onTestFinished(() => security.close());
  const name = "token_keys_unavailable";
  expect(security.alarms()).toMatchObject([{ name, severity: "critical" }]);
  text = await keySetOf(first);
  await security.reload();
  expect(security.alarms()).toEqual([]);
  text = undefined;
  await security.reload();
  expect(security.alarms()).toEqual([]);
  await clock.advance(60_000);
  await security.reload();
  expect(security.alarms()).toMatchObject([{ name, severity: "warning" }]);
  // Long before the next `refresh`.
  text = await keySetOf(first);
  await clock.advance(10_000);
  await vi.waitFor(() => expect(security.alarms()).toEqual([]), 10_000);
});
