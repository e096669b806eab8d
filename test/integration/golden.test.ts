// Data directories that frozen builds left (test/fixtures): today's build opens them, goes on in them,
// and gives its clients what they are owed. What is in them says scripts/make-data-dir.mjs.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { startBroker } from "../support/broker-process.ts";
import { runFlagstone } from "../support/command-line.ts";
import { freePort } from "../support/free-port.ts";
import { collect, expectGoldenContents, metricsOf, unpack } from "../support/golden.ts";
import { RawClient } from "../support/raw-client.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

/** Makes the directory the first replica of a cluster; what its node is started with. */
async function initCluster(dataDir: string, set: readonly string[]): Promise<string[]> {
  const keys = ["name=golden", "node=n1", `port=${await freePort()}`];
  const args = keys.flatMap((each) => ["--set", `cluster.${each}`]);
  const made = await runFlagstone([
    "cluster",
    "init",
    "--set",
    `data.dir=${dataDir}`,
    ...set,
    ...args,
  ]);
  expect(made.code, made.stderr).toBe(0);
  return args;
}

/** What was in flight comes again. */
async function expectHeld(port: number, clientId: string, held: number[]): Promise<void> {
  const { client, got } = await collect(port, clientId, { owed: held.length });
  expect(got.map(Number).sort((one, other) => one - other)).toEqual(held);
  await client.endAsync();
}

/** Its twenty ids are taken: repeats store nothing, and behind a release an id is new again. */
async function expectEvidence(port: number): Promise<void> {
  const long = await RawClient.open(port);
  const properties = { sessionExpiryInterval: 3600 };
  await long.connect({ clientId: "long".repeat(50), clean: false, properties });
  const publish = async (messageId: number, payload: string): Promise<void> => {
    const flags = { qos: 2, dup: false, retain: false } as const;
    long.sendPacket({ cmd: "publish", topic: "counted", payload, messageId, ...flags });
    await long.expect("pubrec", 30_000);
  };
  const ids = Array.from({ length: 20 }, (_, n) => n + 1);
  for (const messageId of ids) {
    await publish(messageId, "0");
    long.sendPacket({ cmd: "pubrel", messageId });
    expect(await long.expect("pubcomp", 30_000)).toMatchObject({ reasonCode: 0 });
  }
  await publish(1, "21");
  await expectHeld(port, "tally", [...ids, 21]);
}

test.each([
  ["data-log-v1.json.gz", "by itself"],
  ["data-log-v2.json.gz", "by itself"],
  ["data-log-v2.json.gz", "as a first replica"],
  ["data-bundles.json.gz", "by itself"],
  ["data-bundles.json.gz", "as a first replica"],
  ["data-references.json.gz", "by itself"],
  ["data-references.json.gz", "as a first replica"],
  ["data-names-plain.json.gz", "by itself"],
  ["data-names-folded.json.gz", "by itself"],
  ["data-names-folded.json.gz", "as a first replica"],
] as const)("%s %s", { timeout: 120_000 }, (fixture, how) =>
  withTemporaryFolder(async (folder) => {
    const dataDir = join(folder, "data");
    unpack(fixture, dataDir);
    // Fixtures grow old: neither retention nor the expiry of their sessions is to race the readers.
    const ageless = ["databases.messages.retention.age=0", "mqtt.restartGrace=1d"];
    const args = ["--admin-port", "0", ...ageless.flatMap((each) => ["--set", each])];
    if (how === "as a first replica") args.push(...(await initCluster(dataDir, args.slice(2))));
    const key = /"first"/.test(readFileSync(join(dataDir, "admin/keys.json"), "utf8"));
    expect(key).toBe(true);
    {
      await using broker = await startBroker({ dataDir, args });
      await expectGoldenContents(broker.port);
      if (!fixture.includes("log")) await expectHeld(broker.port, "mute", [...Array(40).keys()]);
      if (fixture.includes("references")) await expectHeld(broker.port, "device", [7]);
      if (fixture.includes("names")) await expectEvidence(broker.port);
      await broker.kill();
    }
    await using broker = await startBroker({ dataDir, args });
    const none = await collect(broker.port, "none");
    expect(metricsOf(none.got)).toEqual([]);
    await none.client.endAsync();
  }),
);
