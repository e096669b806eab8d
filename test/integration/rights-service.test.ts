// The source `http` of rules, against the launched broker: clients that log in by password, and a key.

import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { expect, onTestFinished, test } from "vitest";
import { createAdminClient } from "../../src/admin/client.ts";
import { systemRandom } from "../../src/base/index.ts";
import { hashPassword } from "../../src/broker/index.ts";
import { freePort } from "../support/free-port.ts";
import { publish5, subscribe5 } from "../support/mqtt-bytes.ts";
import { startOperated } from "../support/operated-broker.ts";
import { RawClient } from "../support/raw-client.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const bearer = "bearer-of-the-broker";
const password = Buffer.from("battery staple");
const allow = (rights: object) => JSON.stringify({ result: "allow", rights });

/** Answers by user; for one that has none it stays silent. */
async function serve(answers: Map<string, string>): Promise<string> {
  const server = createServer(async (request, response) => {
    const { user } = (await json(request)) as { user: string };
    if (request.headers.authorization !== `Bearer ${bearer}`) response.writeHead(401).end();
    else if (answers.has(user)) response.end(answers.get(user));
  });
  onTestFinished(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
}

async function memberKeys(): Promise<string[]> {
  const port = await freePort();
  return [
    "cluster.name=one",
    "cluster.node=n1",
    "cluster.expect=1",
    `cluster.port=${port}`,
    `cluster.seeds=[n1=127.0.0.1:${port}]`,
  ];
}

test.each([
  ["a node by itself", async () => []],
  ["a member of a cluster", memberKeys],
])("a service gives rights and takes them back at a reload: %s", (_name, moreKeys) =>
  withTemporaryFolder(async (folder) => {
    const both = allow({ publish: ["home/#"], subscribe: ["home/#"] });
    const answers = new Map([
      ["alice", both],
      ["bob", both],
      ["long", allow({}).padEnd(2 ** 20 + 1)],
    ]);
    const users = join(folder, "users.txt");
    const hash = await hashPassword(password, systemRandom);
    const lines = ["alice", "bob", "long", "silent"].map((user) => `${user}:${hash}\n`);
    await writeFile(users, lines.join(""), { mode: 0o600 });
    const args = [
      ...["authentication.chain=[password_file]", `authentication.passwordFile=${users}`],
      ...["authorization.sources=[http]", `authorization.http.url=${await serve(answers)}`],
      ...["authorization.http.timeout=2s", ...(await moreKeys())],
    ].flatMap((key) => ["--set", key]);
    const env = { FLAGSTONE__AUTHORIZATION__HTTP__BEARER: bearer };
    const { broker, url, run } = await startOperated({ folder, args, env });
    await using _broker = broker;
    const login = async (username: string, reasonCode: number): Promise<RawClient> => {
      const client = await RawClient.open(broker.port);
      const connack = await client.connect({ clientId: username, username, password });
      expect(connack.reasonCode).toBe(reasonCode);
      return client;
    };
    const refused = Promise.all([login("long", 0x88), login("silent", 0x88)]);
    const [alice, bob] = [await login("alice", 0), await login("bob", 0)];
    const lasting = await RawClient.open(broker.port);
    const properties = { sessionExpiryInterval: 60 };
    await lasting.connect({ clientId: "keeps", username: "alice", password, properties });
    lasting.send(
      subscribe5(1, [
        ["home/#", 1],
        ["work", 1],
      ]),
    );
    await lasting.expectBytes("90 05 0001 00 01 87");
    for (const topic of ["home/a", "home/b"]) {
      alice.send(publish5(topic, "x", { qos: 1, id: 1 }));
      await alice.expectBytes("40 02 0001");
    }
    const made = await run(["keys", "create", "k", "--role", "operator", "--user", "alice"]);
    const byKey = createAdminClient({ url, key: made.stdout.trim() });
    const history = async (): Promise<string[]> => {
      const { items } = await byKey.queryHistory({ query: { filter: "home/#" } });
      return items.map(({ topic }) => topic);
    };
    expect(await history()).toEqual(["home/a", "home/b"]);

    answers.set("alice", allow({ subscribe: ["home/#"], deny: ["home/b"] }));
    answers.set("bob", '{"result":"deny"}');
    await run(["reload"]);
    await bob.expectRefused(0x87);
    expect(await history()).toEqual(["home/a"]);
    const publishes = async (): Promise<number | undefined> => {
      alice.send(publish5("home/a", "x", { qos: 1, id: 1 }));
      return (await alice.expect("puback")).reasonCode;
    };
    await expect.poll(publishes, { timeout: 10_000 }).toBe(0x87);

    answers.set("alice", "hunter2");
    await run(["reload"]);
    await expect.poll(() => broker.output(), { timeout: 10_000 }).toContain("broker.rights_kept");
    await alice.expectNothing();
    await refused;
    await expect.poll(() => broker.output(), { timeout: 10_000 }).toContain("no answer in time");
    for (const secret of [bearer, `${password}`, "hunter2"]) {
      expect(broker.output()).not.toContain(secret);
    }
  }),
);
