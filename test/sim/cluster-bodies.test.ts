// Bodies of messages in flight, read again at a node of a cluster
// (docs/decisions/177-retained-in-flight.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import { fetchBodies } from "../../src/session/bodies.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import type { RetainedStore } from "../../src/session/retained.ts";
import { inFlightOf } from "../../src/session/stored-session.ts";
import { Group } from "../../src/store/group.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const payload = "x".repeat(70_000);

async function start(max = releaseVersions.max) {
  const before = { ...releaseVersions };
  Object.assign(releaseVersions, { max });
  const cluster = new MqttCluster("bodies");
  onTestFinished(() => {
    cluster.end();
    Object.assign(releaseVersions, before);
  });
  await cluster.start();
  const [a, b] = [cluster.machine("a"), cluster.machine("b")];
  const reader = await SimClient.connect(a, "reader");
  reader.isMute = true;
  const writer = await SimClient.connect(a, "writer");
  const sources = async () => {
    const shard = a.parts!.store.state("reader");
    const listing = shard.list(sessionKeys("reader").outPrefix, { countMax: 9 });
    const rows = await cluster.clock.complete(listing);
    return rows.flatMap(inFlightOf).map(({ record }) => record.source);
  };
  return { cluster, clock: cluster.clock, a, b, reader, writer, sources };
}

test.each([
  [versionOf.retainedRefs - 1, "copy"],
  [versionOf.retainedRefs, "retained"],
])("at version %i a large retained one is a %s; another node resumes it", async (max, kind) => {
  const { clock, a, b, reader, writer, sources } = await start(max);
  await writer.ask(publishPacket("t", payload, 1, { retain: true }), "puback");
  await reader.ask(subscribePacket("t", 1), "suback");
  await clock.advance(3_000);
  expect(await sources()).toMatchObject([{ kind }]);
  a.die("power");
  await clock.advance(10_000);
  const back = await SimClient.connect(b, "reader");
  await clock.advance(1_000);
  expect(back.received.slice(1)).toMatchObject([{ packetId: 1, dup: true, retain: true }]);
  expect(back.payloads("t")).toEqual([payload]);
});

test.each([
  [versionOf.retainedRefs - 1, "copy"],
  [versionOf.retainedRefs, "retained"],
])("at version %i a small one near the quota is a %s", async (max, kind) => {
  const { clock, reader, writer, sources } = await start(max);
  using _near = vi.spyOn(Group.prototype, "isTight", "get").mockReturnValue(true);
  await writer.ask(publishPacket("t", "x".repeat(1000), 1, { retain: true }), "puback");
  await reader.ask(subscribePacket("t", 1), "suback");
  await clock.advance(3_000);
  expect(await sources()).toMatchObject([{ kind }]);
});

test("copies wait for the rate, and another node sends what was left", async () => {
  const { clock, a, b, writer } = await start();
  const topics = Array.from({ length: 16 }, (_, n) => `t/${n}`);
  for (const topic of topics) {
    await writer.ask(publishPacket(topic, "x".repeat(60_000), 1, { retain: true }), "puback");
  }
  const fleet: SimClient[] = [];
  for (let n = 0; n < 30; n++) fleet.push(await SimClient.connect(a, `c${n}`));
  for (const client of fleet) client.isMute = true;
  for (const client of fleet) client.say(subscribePacket("t/#", 1));
  await clock.advance(500);
  const got = fleet.flatMap(({ received }) => received).filter(({ type }) => type === "publish");
  // What is saved up, and half a second of the rate.
  expect(got.length * 60_000).toBeGreaterThan(16 * 2 ** 20);
  expect(got.length * 60_000).toBeLessThan(21 * 2 ** 20);
  a.die("power");
  await clock.advance(10_000);
  for (const n of [0, 29]) {
    const back = await SimClient.connect(b, `c${n}`);
    await clock.advance(1_000);
    expect(topics.filter((topic) => back.payloads(topic).length === 0)).toEqual([]);
  }
});

test("a replica that is behind takes no body for gone", async () => {
  const { cluster, clock, b, reader, writer, sources } = await start();
  await reader.ask(subscribePacket("t", 1), "suback");
  const mend = cluster.cut(b);
  await clock.advance(10_000);
  await writer.ask(publishPacket("t", payload, 1), "puback");
  await clock.advance(3_000);
  const inFlight = await sources();
  mend();
  const parts = { store: b.parts!.store, retained: {} as RetainedStore };
  const fetch = (): ReturnType<typeof fetchBodies> => fetchBodies(parts, inFlight).catch(fetch);
  expect(await clock.complete(fetch())).toMatchObject([{ topic: "t" }]);
});
