// How long clients go without an ack when a node is lost, in virtual time: what is left of a fail-over
// on a machine that has nothing else to do.

import { expect, test } from "vitest";
import { sleep } from "../../src/base/index.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import type { RaftHost } from "../../src/raft/index.ts";
import { amount } from "../support/amount.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const patienceMs = 3_000;
const isAccepted = (packet: Packet | undefined): boolean =>
  packet !== undefined && "reasonCode" in packet && packet.reasonCode < 0x80;

/** A durable publisher that gives a silent node up, and goes on at the next. It sees no reset. */
class Publisher {
  isAcked = false;
  readonly #cluster: MqttCluster;
  readonly #name: string;
  #place: number;
  #client: SimClient | undefined;
  #askedMs = 0;
  #heard = 0;

  constructor(cluster: MqttCluster, place: number) {
    this.#cluster = cluster;
    this.#name = `publisher ${place}`;
    this.#place = place - 1;
  }

  /** A retained message needs the leaders of a shard of state and of one of messages. */
  publish(): void {
    this.isAcked = false;
    this.#askedMs = this.#cluster.clock.elapsedMs();
    this.#client?.say(publishPacket("t", this.#name, 1, { retain: true }));
  }

  async turn(): Promise<void> {
    const { clock, machines } = this.#cluster;
    const answer = this.#client?.received[this.#heard];
    if (isAccepted(answer)) {
      this.#heard++;
      if (answer?.type === "connack") this.publish();
      else this.isAcked = true;
      return;
    }
    const isWaiting = answer === undefined && clock.elapsedMs() - this.#askedMs < patienceMs;
    if (this.#client !== undefined && (this.isAcked || isWaiting)) return;
    this.#client?.drop();
    this.#askedMs = clock.elapsedMs();
    this.#heard = 0;
    const machine = machines[++this.#place % machines.length] as MqttMachine;
    this.#client = machine.isAlive ? await SimClient.begin(machine, this.#name) : undefined;
  }
}

test("clients at all nodes are acked again within 8 s of the loss of one, on disks of 30 ms", async () => {
  const cluster = new MqttCluster("fail-over");
  const { clock, machines, random } = cluster;
  await cluster.start();
  const reader = await SimClient.connect(machines[0]!, "reader");
  await reader.ask(subscribePacket("t", 1), "suback");
  reader.drop();
  for (const { disk } of machines) disk.inject({ on: "fdatasync", delayMs: 30, times: Infinity });
  const publishers = machines.map((_, place) => new Publisher(cluster, place));
  const untilAcked = async (): Promise<number> => {
    const sinceMs = clock.elapsedMs();
    for (const each of publishers) each.publish();
    while (!publishers.every(({ isAcked }) => isAcked) && clock.elapsedMs() - sinceMs < 60_000) {
      for (const each of publishers) await each.turn();
      await clock.complete(sleep(clock, 50));
    }
    return clock.elapsedMs() - sinceMs;
  };
  await untilAcked();
  const waitsMs: number[] = [];
  for (let fault = 0; fault < amount(2, 6, 200); fault++) {
    const victim = random.pick(machines);
    let mend = (): void => victim.begin();
    if (fault % 2 === 0) victim.die("kill");
    else mend = cluster.cut(victim);
    waitsMs.push(await untilAcked());
    mend();
    await cluster.settled();
    await clock.advance(random.between(2_000, 3_000));
  }
  cluster.end();
  waitsMs.sort((one, other) => one - other);
  expect(waitsMs[Math.ceil(waitsMs.length * 0.99) - 1]).toBeLessThanOrEqual(8_000);
});

test.each(["killed", "cut off"])(
  "no leadership is handed to a node that has just been %s",
  async (how) => {
    const cluster = new MqttCluster("heir");
    const [victim, ...others] = cluster.machines as [MqttMachine, ...MqttMachine[]];
    await cluster.start();
    await cluster.clock.advance(3_000);
    if (how === "killed") victim.die("kill");
    else cluster.cut(victim);
    // It leads least as soon as others are elected; while it is waited for, a shard takes no write.
    for (let look = 0; look < 80; look++) {
      await cluster.clock.advance(100);
      const hosts = others.map(({ parts }) => parts?.member?.host as RaftHost);
      const heirs = hosts.flatMap((host) => host.status()).map(({ transferTo }) => transferTo);
      expect(heirs).not.toContain(1);
    }
    cluster.end();
  },
);
