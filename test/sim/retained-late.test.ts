// A retained message that a node could not store when its publisher went to another one.

import { afterEach, expect, test, vi } from "vitest";
import type { MapWrite } from "../../src/store/index.ts";
import { storeError } from "../support/fake-store.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster | undefined;
afterEach(() => cluster?.end());

/** What a client in memory gets that subscribes there. */
async function retainedAt(machine: MqttMachine, topic: string): Promise<string[]> {
  const clean = { cleanStart: true, properties: {} } as const;
  const client = await SimClient.connect(machine, `reader at ${machine.name}`, clean);
  await client.ask(subscribePacket(topic, 1), "suback");
  await machine.clock.advance(1_000);
  return client.payloads(topic);
}

/** The client sends again what was not acked, and then a later one. */
async function goesOnAt(machine: MqttMachine, writer: string, topic: string): Promise<void> {
  const client = await SimClient.connect(machine, writer);
  const again = { packetId: 1, retain: true, dup: true } as const;
  await client.ask(publishPacket(topic, "old", 1, again), "puback");
  await client.ask(publishPacket(topic, "new", 1, { packetId: 2, retain: true }), "puback");
}

test("does not take the place of a later one that was acked, when its node comes back", async () => {
  cluster = new MqttCluster("late retained");
  await cluster.start();
  const { machines, clock, network } = cluster;
  for (const [at, first] of machines.entries()) {
    const second = machines[(at + 1) % 3] as MqttMachine;
    const topic = `t/${at}`;
    const writer = `writer ${at}`;
    const one = await SimClient.connect(first, writer);
    const silenced = machines.flatMap(({ name }) =>
      name === first.name
        ? []
        : [network.silence(name, first.name), network.silence(first.name, name)],
    );
    await clock.advance(100);
    one.say(publishPacket(topic, "old", 1, { packetId: 1, retain: true }));
    await clock.advance(200);
    one.drop();
    await clock.advance(6_000);
    await goesOnAt(second, writer, topic);
    for (const cancel of silenced) cancel();
    await clock.advance(20_000);
    for (const machine of machines) expect(await retainedAt(machine, topic)).toEqual(["new"]);
  }
});

test("nor when its session was closed there first", async () => {
  cluster = new MqttCluster("late retained of a closed session");
  await cluster.start();
  const { machines, clock, network } = cluster;
  for (const [at, first] of machines.entries()) {
    // Links between two nodes alone: most that leads is reached, and the session is closed in time.
    const other = machines[(at + 1) % 3] as MqttMachine;
    const second = machines[(at + 2) % 3] as MqttMachine;
    const topics = Array.from({ length: 4 }, (_, n) => `c/${at}/${n}`);
    for (const topic of topics) {
      const writer = `writer of ${topic}`;
      const one = await SimClient.connect(first, writer);
      const silenced = [
        network.silence(other.name, first.name),
        network.silence(first.name, other.name),
      ];
      one.say(publishPacket(topic, "old", 1, { packetId: 1, retain: true }));
      await clock.advance(200);
      one.drop();
      await clock.advance(1_000);
      await goesOnAt(second, writer, topic);
      for (const cancel of silenced) cancel();
      await clock.advance(20_000);
      for (const machine of machines) expect(await retainedAt(machine, topic)).toEqual(["new"]);
    }
  }
});

/**
 * From its first retained put on, what it writes to the shard of this topic waits in line until the
 * result is called; after `fateMs` the fate of each is said to be unknown.
 */
function holdUpPuts({ parts, clock }: MqttMachine, topic: string, fateMs: number): () => void {
  const shard = parts!.store.state(topic);
  const write = shard.write.bind(shard);
  const line: Array<() => void> = [];
  const isPut = ({ key }: MapWrite): boolean => key.endsWith(`/${topic}`);
  const spy = vi.spyOn(shard, "write").mockImplementation((writes, guards, done, admission) => {
    if (line.length === 0 && !writes.some(isPut)) return write(writes, guards, done, admission);
    let told: typeof done | undefined = done;
    const tell: typeof done = (...outcome) => {
      const once = told;
      told = undefined;
      once?.(...outcome);
    };
    line.push(() => write(writes, guards, tell, admission));
    clock.schedule(fateMs, () => tell(storeError("STORE_FATE_UNKNOWN", "retry"), 0));
  });
  return () => {
    spy.mockRestore();
    expect(line).not.toEqual([]);
    for (const go of line) go();
  };
}

/** A client id whose session is in another shard than the retained message. */
function apartFrom({ parts }: MqttMachine, topic: string): string {
  const { store } = parts!;
  return [..."abcdefgh"].find((id) => store.state(id) !== store.state(topic))!;
}

test.each([
  [0, "closed"],
  [1, "closed"],
  [1, "taken over"],
] as const)("nor when it was given up as of unknown fate: QoS %i, %s", async (qos, how) => {
  cluster = new MqttCluster("late retained of unknown fate");
  await cluster.start();
  const [first, second] = cluster.machines as [MqttMachine, MqttMachine];
  const writer = apartFrom(first, "t");
  const one = await SimClient.connect(first, writer);
  const letGo = holdUpPuts(first, "t", 4_000);
  one.say(publishPacket("t", "old", qos, { packetId: qos, retain: true }));
  await cluster.clock.advance(5_000);
  if (how === "closed") one.drop();
  await cluster.clock.advance(1_000);
  await goesOnAt(second, writer, "t");
  letGo();
  await cluster.clock.advance(5_000);
  expect(await retainedAt(second, "t")).toEqual(["new"]);
});

test.each([0, 1] as const)(
  "nor does a will that another node has published: QoS %i",
  async (qos) => {
    cluster = new MqttCluster("late will");
    await cluster.start();
    const [first, second] = cluster.machines as [MqttMachine, MqttMachine];
    const writer = apartFrom(first, "t");
    const will = { topic: "t", payload: Buffer.from("gone"), qos, retain: true, properties: {} };
    const one = await SimClient.connect(first, writer, { will });
    const letGo = holdUpPuts(first, "t", 60_000);
    one.drop();
    await cluster.clock.advance(1_000);
    await goesOnAt(second, writer, "t");
    letGo();
    await cluster.clock.advance(5_000);
    expect(await retainedAt(second, "t")).toEqual(["new"]);
  },
);
