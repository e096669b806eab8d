// In-flight records share rows only where all nodes read them (docs/decisions/150-bundles.md).

import { expect, onTestFinished, test } from "vitest";
import { releaseVersions, versionOf } from "../../src/cluster/index.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

test.each([
  [versionOf.bundles - 1, [1, 1, 1]],
  [versionOf.bundles, [2]],
])(
  "a cluster at version %i has rows of versions %j; another node resumes them",
  async (max, rows) => {
    const before = { ...releaseVersions };
    Object.assign(releaseVersions, { max });
    const cluster = new MqttCluster("bundles");
    onTestFinished(() => {
      cluster.end();
      Object.assign(releaseVersions, before);
    });
    await cluster.start();
    const { clock } = cluster;
    const [a, b] = [cluster.machine("a"), cluster.machine("b")];
    const reader = await SimClient.connect(a, "reader");
    await reader.ask(subscribePacket("t", 1), "suback");
    reader.isMute = true;
    const writer = await SimClient.connect(b, "writer");
    await clock.advance(1_000);
    writer.say(...[1, 2, 3].map((packetId) => publishPacket("t", `${packetId}`, 1, { packetId })));
    await clock.advance(3_000);
    const listing = b
      .parts!.store.state("reader")
      .list(sessionKeys("reader").outPrefix, { countMax: 9 });
    expect((await clock.complete(listing)).map(({ value }) => value[0])).toEqual(rows);
    a.die("power");
    await clock.advance(10_000);
    const back = await SimClient.connect(b, "reader");
    await clock.advance(1_000);
    expect(back.received.slice(1)).toMatchObject(
      [1, 2, 3].map((packetId) => ({ packetId, dup: true })),
    );
  },
);
