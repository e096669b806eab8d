// Retained messages that are replaced while a durable session has them in flight, through lost
// packets, reconnects and crashes (docs/decisions/177-retained-in-flight.md): all that is published
// behind the SUBSCRIBE comes, nothing twice at QoS 2, and each topic ends with its newest value.

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import type { Delivery } from "../../src/session/index.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import { isLong } from "../support/amount.ts";
import { type TestClient, World } from "../support/session-world.ts";

const seeds = Array.from({ length: isLong ? 2000 : 40 }, (_, n) => n + 1);
const topics = ["t/a", "t/b", "t/c", "t/d", "t/e"];

/** Keeps what a client has to over its connections. */
class Device {
  readonly client: TestClient;
  readonly got = new Set<number>();
  readonly last = new Map<string, number>();
  readonly unreleased = new Map<number, number>();
  /** Nothing reaches it until it connects again. */
  isDeaf = false;
  #answers: Array<() => number | undefined> = [];
  readonly faults: string[] = [];

  constructor(client: TestClient) {
    this.client = client;
    client.onPublish = ({ topic, frame }, delivery) => {
      if (!this.isDeaf) this.#hear(topic, Number(frame.toString()), delivery);
    };
    client.onPubrel = (packetId) => {
      if (this.isDeaf) return;
      this.unreleased.delete(packetId);
      this.#answers.push(() => client.pubcomp(packetId));
    };
  }

  async connect(receiveMaximum: number): Promise<void> {
    this.#answers = [];
    this.isDeaf = false;
    await this.client.connect({ receiveMaximum });
  }

  answer(countMax: number): void {
    for (const answer of this.#answers.splice(0, countMax)) expect(answer()).toBeUndefined();
  }

  #hear(topic: string, value: number, { qos, packetId, dup }: Delivery): void {
    this.#answers.push(() => this.client[qos === 1 ? "puback" : "pubrec"](packetId));
    const held = this.unreleased.get(packetId);
    if (held !== undefined && held !== value) this.faults.push(`${value} has the id of ${held}`);
    if (held !== undefined) return;
    if (qos === 2 && this.got.has(value)) this.faults.push(`${value} came twice`);
    if (qos === 2) this.unreleased.set(packetId, value);
    if (!dup || !this.got.has(value)) this.last.set(topic, value);
    this.got.add(value);
  }
}

test.each(seeds)("seed %i: each topic ends with its newest value", async (seed) => {
  const random = new SeededRandom(seed);
  const world = await World.start({
    settings: {
      retainedCopyBytesMax: 100,
      // Those of 300 bytes are copied, and all but the first wait for that.
      ...(seed % 3 === 0 && { retainedCopyBytesMax: 1000, retainedCopyBytesPerS: 150 }),
      recentBodyBytesMax: random.pick([1, 200_000]),
      retainedPageMax: 1 + random.below(4),
    },
    ...(seed % 10 === 0 && { machineSeed: seed }),
  });
  const newest = new Map<string, number>();
  let count = 0;
  const retain = (topic: string) => {
    newest.set(topic, ++count);
    const text = `${count}`.padEnd(random.pick([5, 300, 70_000]));
    return world.publish("p", topic, text, { retain: true, qos: random.pick([1, 2] as const) });
  };
  for (const topic of topics) await retain(topic);
  const device = new Device(world.client("s"));
  const { client } = device;
  await device.connect(random.pick([1, 3, 100]));
  client.room = random.below(6);
  await client.subscribe("t/+", { qos: random.pick([1, 2] as const) });
  await world.advance(200);
  const steps: Array<() => unknown> = [
    ...Array(3).fill(() => retain(random.pick(topics))),
    ...Array(2).fill(() => world.advance(random.pick([1, 3, 60, 300]))),
    ...Array(2).fill(() => client.connected && device.answer(1 + random.below(3))),
    ...Array(3).fill(() => client.connected || device.connect(random.pick([1, 3, 100]))),
    () => client.connected && client.drain(random.below(4)),
    () => client.connected && client.drop(),
    () => (device.isDeaf = true),
    () => world.crash(random.below(3)),
    () => world.restart(),
  ];
  for (let step = 0; step < 50; step++) await random.pick(steps)();
  if (client.connected) await client.drop();
  await device.connect(100);
  client.drain();
  for (let round = 0; round < 200; round++) {
    await world.advance(60);
    device.answer(100);
  }
  const owed = Array.from({ length: count - topics.length }, (_, n) => n + topics.length + 1);
  expect(owed.filter((value) => !device.got.has(value))).toEqual([]);
  expect([device.faults, device.last, device.unreleased.size]).toEqual([[], newest, 0]);
  const listing = world.store.state("s").list(sessionKeys("s").prefix, { countMax: 99 });
  const rows = await world.clock.complete(listing);
  expect(rows.filter(({ key }) => /\/(out|job)\//.test(key))).toEqual([]);
});
