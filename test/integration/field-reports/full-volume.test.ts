// Faults that users of MQTT brokers have met, against the launched broker (docs/reported-faults.md):
// volumes that run full.

import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { connectAsync, type MqttClient } from "mqtt";
import { expect, test } from "vitest";
import { LaunchedBroker } from "../../support/launched-broker.ts";
import { compilePreload } from "../../support/preload.ts";
import { defaultFiles } from "../../support/small-files.ts";

const mib = 2 ** 20;
const volumeBytes = 512 * mib;
const roomy = 300 * mib;
const shim = fileURLToPath(new URL("../shim/small-volume.c", import.meta.url));

type Publisher = {
  readonly acked: string[];
  /** What it was refused with; undefined when it is on the medium. */
  publish(): Promise<number | undefined>;
};

function createPublisher(client: MqttClient): Publisher {
  const acked: string[] = [];
  let count = 0;
  return {
    acked,
    publish: async () => {
      const name = `m${count++}`;
      const payload = name.padEnd(256 * 1024, ".");
      try {
        await client.publishAsync("kept", payload, { qos: 1 });
        acked.push(name);
        return undefined;
      } catch (error) {
        return (error as { code?: number }).code ?? -1;
      }
    },
  };
}

async function untilRefused({ publish }: Publisher): Promise<number | undefined> {
  for (let n = 0; n < 2_000; n++) {
    const code = await publish();
    if (code !== undefined) return code;
  }
  return undefined;
}

/** A thin volume lets nobody know before a write fails. */
const volumes = [
  ["that tells what is free", "store.volume_low", {}],
  ["that has less than it tells", "log.disk_full", { FLAGSTONE_VOLUME_TELLS: String(roomy) }],
] as const;

test.each(volumes)(
  "R90, R91: a full volume, one %s, refuses what is new and nothing else, goes on by itself, and has what was acked",
  async (_, event, env) => {
    const folder = await mkdtemp(join(tmpdir(), "flagstone-volume-"));
    const file = join(folder, "free");
    const setFree = (freeBytes: number): Promise<void> => writeFile(file, String(freeBytes));
    await setFree(roomy);
    const volume = {
      LD_PRELOAD: compilePreload(shim),
      FLAGSTONE_VOLUME_FREE: file,
      FLAGSTONE_VOLUME_SIZE: String(volumeBytes),
      ...{ UV_USE_IO_URING: "0", ...env },
    };
    const args = ["--set", "mqtt.publishWait=1s"];
    await using broker = await LaunchedBroker.open(args, volume, defaultFiles);
    const connect = (clientId: string, isDurable = false): Promise<MqttClient> =>
      connectAsync(`mqtt://127.0.0.1:${broker.port}`, {
        ...{ clientId, protocolVersion: 5, reconnectPeriod: 0, clean: !isDurable },
        ...(isDurable ? { properties: { sessionExpiryInterval: 3600 } } : {}),
      });
    const away = await connect("away", true);
    await away.subscribeAsync("kept", { qos: 1 });
    await away.endAsync();
    let publishing = await connect("publisher");
    await publishing.publishAsync("state", "on", { qos: 1, retain: true });
    const publisher = createPublisher(publishing);
    expect(await publisher.publish()).toBeUndefined();

    // Others fill it.
    await setFree(mib / 2);
    expect(await untilRefused(publisher)).toBe(0x97);
    // The volume is asked once a second: a segment that is being filled may find it full before.
    await expect.poll(() => broker.process.output(), { timeout: 10_000 }).toContain(event);
    const other = await connect("other");
    const heard: string[] = [];
    other.on("message", (topic, payload) => heard.push(`${topic} ${payload}`));
    await other.subscribeAsync("live", { qos: 0 });
    await publishing.publishAsync("live", "x", { qos: 0 });
    await expect.poll(() => heard, { timeout: 10_000 }).toEqual(["live x"]);
    await other.subscribeAsync("state", { qos: 0 });
    await expect.poll(() => heard, { timeout: 10_000 }).toEqual(["live x", "state on"]);

    // They go away: nobody starts anything again.
    await setFree(roomy);
    await expect
      .poll(() => publisher.publish(), { timeout: 60_000, interval: 200 })
      .toBeUndefined();

    // Full again, stopped like that, and started on a larger one.
    await setFree(mib / 2);
    expect(await untilRefused(publisher)).toBe(0x97);
    await other.endAsync();
    await publishing.endAsync(true);
    await broker.end("stop");
    await setFree(roomy);
    await broker.start();
    publishing = await connect("publisher");
    await publishing.publishAsync("kept", "last", { qos: 1 });
    const back = await connect("away", true);
    const got: string[] = [];
    back.on("message", (_topic, payload) => got.push(payload.toString().replace(/\.+$/, "")));
    await expect.poll(() => got.at(-1), { timeout: 60_000 }).toBe("last");
    // What was refused may have been stored all the same; nothing that was acked is missing or moved.
    const isAcked = new Set([...publisher.acked, "last"]);
    expect(got.filter((name) => isAcked.has(name))).toEqual([...publisher.acked, "last"]);
    for (const client of [back, publishing]) await client.endAsync(true);
    await rm(folder, { recursive: true });
  },
  180_000,
);
