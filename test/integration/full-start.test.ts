// "Always starts" on a volume that has run full under load, by others or by the node itself
// (docs/decisions/186-room-for-a-start.md).

import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { connectAsync, type MqttClient } from "mqtt";
import { expect, test } from "vitest";
import { diskUsage } from "../support/disk-usage.ts";
import { LaunchedBroker } from "../support/launched-broker.ts";
import { compilePreload } from "../support/preload.ts";
import { defaultFiles } from "../support/small-files.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const mib = 2 ** 20;
const shim = fileURLToPath(new URL("shim/small-volume.c", import.meta.url));
const publishers = ["a", "b", "c", "d", "e", "f", "g", "h"];
const windowMax = 16;

/** A node with its ballast, and a session that is away. */
async function launch(folder: string, volumeBytes: number) {
  const file = join(folder, "free");
  const setFree = (freeBytes: number): Promise<void> => writeFile(file, String(freeBytes));
  await setFree(volumeBytes - volumeBytes / 16);
  const volume = {
    LD_PRELOAD: compilePreload(shim),
    FLAGSTONE_VOLUME_FREE: file,
    FLAGSTONE_VOLUME_SIZE: String(volumeBytes),
    UV_USE_IO_URING: "0",
  };
  const args = ["--set", "mqtt.publishWait=1s"];
  const broker = await LaunchedBroker.open(args, volume, defaultFiles);
  await writeFile(join(broker.dataDir, "ballast"), Buffer.alloc(volumeBytes / 16));
  const away = await connect(broker, "away");
  await away.subscribeAsync("kept/#", { qos: 1 });
  await away.endAsync();
  return { broker, setFree };
}

function connect(broker: LaunchedBroker, clientId: string, onMessage?: (topic: string) => void) {
  const isDurable = clientId === "away";
  const client = connectAsync(`mqtt://127.0.0.1:${broker.port}`, {
    ...{ clientId, protocolVersion: 5, reconnectPeriod: 0, clean: !isDurable },
    ...(isDurable ? { properties: { sessionExpiryInterval: 3600 } } : {}),
    customHandleAcks: (topic, _payload, _packet, done) => {
      onMessage?.(topic);
      done(0);
    },
  });
  return client;
}

/** What does not compress, from several publishers, until each is refused. Notes what is acked. */
async function publishAll(broker: LaunchedBroker, acked: string[]): Promise<void> {
  let count = 0;
  const publish = async (client: MqttClient): Promise<void> => {
    while (count < 100_000) {
      const topic = `kept/${count++}`;
      await client.publishAsync(topic, randomBytes(16 * 1024), { qos: 1 });
      acked.push(topic);
    }
  };
  const clients = await Promise.all(publishers.map((name) => connect(broker, name)));
  const lanes = clients.flatMap((client) =>
    Array.from({ length: windowMax }, () => publish(client)),
  );
  // What the log has taken, and has no room for, is answered by nobody.
  await Promise.any(lanes.map((lane) => lane.catch(() => undefined)));
  for (const client of clients) await client.endAsync(true);
}

async function expectDelivered(broker: LaunchedBroker, acked: readonly string[]): Promise<void> {
  const missing = new Set(acked);
  const back = await connect(broker, "away", (topic) => missing.delete(topic));
  await expect.poll(() => missing.size, { timeout: 60_000 }).toBe(0);
  await back.endAsync(true);
}

test.each(["kill", "stop"] as const)(
  "others take all room there is, and all that comes free: after each %s it starts, and delivers",
  (how) =>
    withTemporaryFolder(async (folder) => {
      const { setFree, ...launched } = await launch(folder, 256 * mib);
      await using broker = launched.broker;
      const acked: string[] = [];
      const publishing = publishAll(broker, acked);
      await expect
        .poll(() => acked.length, { timeout: 60_000, interval: 5 })
        .toBeGreaterThan(2_500);
      // The shim takes over a number that differs from the last.
      let turn = 0;
      const taking = setInterval(() => void setFree(turn++ % 2), 10);
      await publishing.finally(() => clearInterval(taking));
      await broker.end("kill");

      const roomBytes = await diskUsage(broker.dataDir);
      for (let starts = 1; starts <= 3; starts++) {
        await setFree(Math.max(0, roomBytes - (await diskUsage(broker.dataDir))));
        await broker.start();
        if (starts === 1) await broker.process.logged("node.ballast_spent");
        // Time for whatever would use the room up.
        await new Promise((resolve) => setTimeout(resolve, 1_500));
        if (starts < 3) await broker.end(starts === 1 ? how : "kill");
      }
      await expectDelivered(broker, acked);
    }),
  180_000,
);

test(
  "a node does not fill a small volume, and makes room again of what was read",
  () =>
    withTemporaryFolder(async (folder) => {
      const volumeBytes = 64 * mib;
      const { setFree, ...launched } = await launch(folder, volumeBytes);
      await using broker = launched.broker;
      const acked: string[] = [];
      await publishAll(broker, acked);
      expect(broker.process.output()).not.toMatch(/log\.disk_full|store\.slab_write_failed/);
      await broker.end("kill");
      await setFree(volumeBytes - (await diskUsage(broker.dataDir)));
      await broker.start();
      await expectDelivered(broker, acked);

      const back = await connect(broker, "away");
      const publisher = await connect(broker, "a");
      const publish = () => publisher.publishAsync("kept/more", randomBytes(mib / 2), { qos: 1 });
      // More than the volume holds.
      for (let count = 0; count < 150; count++) {
        await expect
          .poll(() => publish().then(Boolean, () => false), { timeout: 60_000 })
          .toBe(true);
      }
      for (const client of [back, publisher]) await client.endAsync(true);
    }),
  180_000,
);
