// R95 (docs/reported-faults.md): a whole node under 20 messages a second, on simulated time. The long
// form lasts the reported 24 hours. LevelDB is not in it: its memory and files are the soak's to show.

import { getHeapSpaceStatistics } from "node:v8";
import { expect, test } from "vitest";
import { createSettings } from "../../src/node/config/config.ts";
import type { LocalStore } from "../../src/store/index.ts";
import { isLong } from "../support/amount.ts";
import { BrokerMachine, brokerHost, brokerPort } from "../support/broker-machine.ts";
import { collectGarbage } from "../support/garbage.ts";
import { RawMqtt } from "../support/raw-mqtt.ts";

const minutes = isLong ? 24 * 60 : 12;
const perMinute = 20 * 60;
const sampleCount = 12;
/**
 * From the second third to the last: 2 bytes a message in the long form, 220 in the short one, in which
 * up to half of it is seen without a fault.
 */
const grownBytesMax = 1024 * 1024;

// What was read stays as long as retention says: that and the caches are full in the first third.
const settings = createSettings({
  data: { dir: "data", ballast: "0" },
  listeners: { tcp: { port: brokerPort } },
  log: { segmentBytes: "64KiB" },
  store: { blockCache: "1MiB" },
  databases: { messages: { retention: { age: isLong ? "1h" : "2m" } } },
});

/** Objects and buffers that are held, those of the simulated disk too; not compiled code. */
function heldBytes(): number {
  // Buffers that the first has found are freed by the time of the second.
  collectGarbage();
  collectGarbage();
  return getHeapSpaceStatistics()
    .filter((space) => !/^(code|trusted)/.test(space.space_name))
    .reduce((sum, space) => sum + space.space_used_size, process.memoryUsage().arrayBuffers);
}

/** Means of the second and of the last third. */
function thirds(samples: readonly number[]): [number, number] {
  const count = samples.length / 3;
  const mean = (from: number) => samples.slice(from, from + count).reduce((a, b) => a + b) / count;
  return [mean(count), mean(2 * count)];
}

test(`R95: at 20 messages a second neither memory nor disk climbs in ${minutes} minutes`, async () => {
  const machine = new BrokerMachine(95, { settings, losesPower: false });
  const { clock, network } = machine;
  await machine.start();
  let [sent, received] = [0, 0];
  const connect = async (clientId: string): Promise<RawMqtt> => {
    const client = await clock.complete(
      RawMqtt.open(network.host(clientId), brokerPort, brokerHost),
    );
    client.autoAck = true;
    client.onPacket = (packet) => {
      // What meets the visitor in the door comes again at its next visit.
      if (packet.type === "publish" && !(packet.dup && clientId === "visitor")) received++;
      client.lines.length = 0;
      client.packets.length = 0;
    };
    return client.connect(clientId, { properties: { sessionExpiryS: 3_600 } });
  };
  const visit = async (): Promise<void> => {
    const visitor = (await connect("visitor")).subscribe("t/1", { retainHandling: 2 });
    await clock.advance(500);
    visitor.disconnect();
  };
  (await connect("reader")).subscribe("t/#");
  const publisher = await connect("publisher");
  await visit();
  const memory: number[] = [];
  const disk: number[] = [];
  for (let minute = 1; minute <= minutes; minute++) {
    for (let id = 1; id <= perMinute; id++) {
      publisher.publish(`t/${id % 20}`, `${sent++}`.padEnd(200), { id, retain: id % 21 === 0 });
      await clock.advance(50);
    }
    await visit();
    if (minute % (minutes / sampleCount) !== 0) continue;
    memory.push(heldBytes());
    disk.push((machine.node!.store as LocalStore).operator.groups()[0]!.physicalBytes);
  }
  if (isLong) console.log({ memory, disk });
  expect(received).toBe(sent + sent / 20);
  expect(machine.events).toEqual([]);
  const [diskBefore, diskAfter] = thirds(disk);
  expect.soft(diskAfter / diskBefore, `${disk}`).toBeLessThan(1.1);
  const [before, after] = thirds(memory);
  expect(after - before, `${memory}`).toBeLessThan(grownBytesMax);
});
