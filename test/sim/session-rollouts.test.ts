// Large messages for durable sessions that stall, leave and are taken over, where little room is left
// for output and for bodies, and reads are slow or fail: each gets all, in order, and at QoS 2 once.

import { afterEach, expect, test, vi } from "vitest";
import { SeededRandom, sleep } from "../../src/base/index.ts";
import type { Hooks } from "../../src/broker/index.ts";
import { OutboundTotal } from "../../src/broker/outbound-total.ts";
import { isLong } from "../support/amount.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import { type RawMqtt, subscribing } from "../support/raw-mqtt.ts";

const seeds = Array.from({ length: isLong ? 500 : 12 }, (_, n) => n + 1);
const identifiers = { subscriptionIdentifiers: [77] };

afterEach(() => vi.restoreAllMocks());

/** Keeps what a client has to over its connections. Payloads begin with their number. */
class Device {
  readonly own: number[] = [];
  readonly dealt: number[] = [];
  unmarkedCount = 0;
  client!: RawMqtt;
  readonly #unreleased = new Set<number>();
  readonly #world: BrokerWorld;
  readonly #clientId: string;
  readonly #receiveMaximum: number;

  constructor(world: BrokerWorld, clientId: string, receiveMaximum: number) {
    this.#world = world;
    this.#clientId = clientId;
    this.#receiveMaximum = receiveMaximum;
  }

  async connect(): Promise<void> {
    const client = await this.#world.dial();
    this.client = client;
    client.autoAck = true;
    client.onPacket = (packet) => {
      if (this.client === client) this.#hear(packet);
      else client.autoAck = false;
    };
    const properties = { sessionExpiryS: 3600, receiveMaximum: this.#receiveMaximum };
    client.connect(this.#clientId, { properties });
  }

  #hear(packet: Parameters<NonNullable<RawMqtt["onPacket"]>>[0]): void {
    if (packet.type === "pubrel") this.#unreleased.delete(packet.packetId);
    if (packet.type !== "publish") return;
    const { qos, packetId, topic, payload, properties } = packet;
    if (qos === 2 && this.#unreleased.has(packetId)) return;
    if (qos === 2) this.#unreleased.add(packetId);
    const number = Number(Buffer.from(payload.subarray(0, 6)).toString());
    if (topic === "dealt") this.dealt.push(number);
    if (topic !== "own") return;
    if (properties.subscriptionIdentifiers?.[0] !== 77) this.unmarkedCount++;
    if (qos === 2 || !this.own.includes(number)) this.own.push(number);
  }
}

async function startWorld(seed: number, random: SeededRandom): Promise<BrokerWorld> {
  const hooks: Hooks[][] = [
    [],
    [{ authorizeForward: (_, message) => message }],
    [
      {
        authorizeForward: (_, message) => sleep(world.clock, random.below(20)).then(() => message),
      },
    ],
  ];
  const world: BrokerWorld = await BrokerWorld.start({
    seed,
    isWhole: true,
    hooks: random.pick(hooks),
    settings: {
      outboundTotalBytesMax: random.pick([300_000, 1e6]),
      outboundBufferBytesMax: random.pick([65_536, 4e6]),
    },
    sessions: {
      recentBodyBytesMax: random.pick([1, 300_000]),
      inflightBytesMax: random.pick([200_000, 1e6]),
    },
  });
  const readMsMax = random.pick([0, 5, 600]);
  vi.spyOn(world.store, "fetch").mockImplementation(async (refs) => {
    await sleep(world.clock, random.below(readMsMax + 1));
    if (random.chance(1 / 15)) throw new Error("the disk has failed");
    return world.store.inner.fetch(refs);
  });
  return world;
}

async function startFleet(world: BrokerWorld, random: SeededRandom): Promise<Device[]> {
  const fleet: Device[] = [];
  for (let n = 0; n < 8; n++) {
    const device = new Device(world, `d${n}`, random.pick([1, 3, 100]));
    await device.connect();
    await world.advance();
    device.client.say(
      subscribing(["own"], { qos: random.pick([1, 2, 2] as const) }, 1, identifiers),
    );
    if (n < 3) device.client.subscribe("$share/g/dealt", { qos: 2 }, 2);
    await world.advance();
    fleet.push(device);
  }
  return fleet;
}

/** Resolves with the numbers that were published. */
async function play(world: BrokerWorld, random: SeededRandom, fleet: readonly Device[]) {
  const sent = { own: [] as number[], dealt: [] as number[] };
  const publisher = await world.connect("p");
  publisher.onPacket = (packet) => {
    if (packet.type === "pubrec") publisher.ack("pubrel", packet.packetId);
  };
  let id = 1;
  publisher.publish("kept", "0".padEnd(90_000), { qos: 2, id, retain: true });
  const publish = (topic: keyof typeof sent): void => {
    sent[topic].push(++id);
    const sizeBytes = random.pick([10, 30_000, 70_000, 150_000, 150_000]);
    publisher.publish(topic, `${id}`.padEnd(sizeBytes), { qos: 2, id });
  };
  const steps: Array<(device: Device) => unknown> = [
    ...Array(3).fill(() => publish("own")),
    () => publish("dealt"),
    ...Array(3).fill(({ client }: Device) => client.transport.pause()),
    ({ client }) => client.transport.resume(),
    ({ client }) => client.subscribe("kept", { qos: random.pick([0, 1, 2] as const) }, 3),
    ({ client }) => client.say({ type: "pingreq" }),
    (device) => {
      device.client.drop();
      return device.connect();
    },
    async (device) => {
      const { client } = device;
      await device.connect();
      await world.advance();
      client.drop();
    },
  ];
  for (let count = 0; count < 70; count++) {
    await random.pick(steps)(random.pick(fleet));
    await world.advance(random.pick([1, 10, 100]));
  }
  return sent;
}

test.each(seeds)("seed %i: all get all, and nothing stays in the total", async (seed) => {
  const random = new SeededRandom(seed);
  const turns = vi.spyOn(OutboundTotal.prototype, "endTurn");
  const world = await startWorld(seed, random);
  const fleet = await startFleet(world, random);
  const sent = await play(world, random, fleet);
  for (const { client } of fleet) client.transport.resume();
  const isDone = (): boolean => fleet.every(({ own }) => own.length >= sent.own.length);
  for (let round = 0; round < 3 || (round < 12 && !isDone()); round++) {
    for (const device of fleet) if (device.client.isClosed) await device.connect();
    await world.advance(10_000);
  }
  const got = fleet.map(({ own, unmarkedCount }) => [own, unmarkedCount]);
  expect(got).toEqual(fleet.map(() => [sent.own, 0]));
  expect(fleet.flatMap(({ dealt }) => dealt).sort((a, b) => a - b)).toEqual(sent.dealt);
  expect(turns.mock.contexts.at(-1)).toHaveProperty("sizeBytes", 0);
});
