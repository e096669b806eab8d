// Uploads and slow SUBSCRIBEs over a transport that is paused (docs/decisions/163-uploads.md).

import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { leaseMs, patienceMs, Uploads } from "../../../src/broker/uploads.ts";
import { encodePacket } from "../../../src/mqtt/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { connecting, publishing, subscribing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 60 } };
const will = {
  topic: "will",
  payload: Buffer.from("gone"),
  qos: 1,
  retain: false,
  properties: {},
} as const;
const bye = Buffer.from([0xe0, 0]);
const pub = (size: number, fields: object = { id: 1 }, topic = "t") =>
  encodePacket(publishing(topic, "x".repeat(size), fields), 5);
const upload = pub(600_000);
const upload0 = pub(600_000, { qos: 0, retain: true });
const stall = pub(8_000_000, { id: 1, retain: true }, "secret").subarray(0, 4200);
/** A smaller one would pass those that stall. */
const aboveStallBytes = 8_100_000;

/** Its transport honours pauses, and brings one read a millisecond. */
function dial(world: BrokerWorld, n: number, readBytes = () => 65536) {
  let [rest, isPaused, isPlanned, closes] = [Buffer.alloc(0), false, false, false];
  const plan = () => {
    if (isPlanned) return;
    isPlanned = true;
    world.clock.schedule(1, () => {
      isPlanned = false;
      if (isPaused) return;
      if (rest.length === 0) {
        if (closes) handlers.onClose(undefined);
        closes = false;
        return;
      }
      const head = rest.subarray(0, readBytes());
      rest = rest.subarray(head.length);
      handlers.onData(head);
      plan();
    });
  };
  const nothing = () => undefined;
  const handlers = world.broker.accept({
    remote: `10.0.0.${n}:1`,
    unsentBytes: 0,
    write: nothing,
    end: nothing,
    destroy: nothing,
    pause: () => {
      isPaused = true;
    },
    resume: () => {
      isPaused = false;
      plan();
    },
  });
  return {
    send(...all: Buffer[]) {
      rest = Buffer.concat([rest, ...all]);
      plan();
    },
    close() {
      closes = true;
      plan();
    },
  };
}
const hello = (n: number, more = {}) =>
  encodePacket(connecting(`d${n}`, { cleanStart: true, will, ...more }), 5);
async function start(count: number, options = {}) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  (await world.connect("s", durable)).subscribe("t").autoAck = false;
  const fleet = Array.from({ length: count }, (_, n) => dial(world, n));
  for (const [n, one] of fleet.entries()) one.send(hello(n));
  await world.advance(50);
  return { world, fleet, counters: world.broker.counters };
}

function willsOf({ broker }: BrokerWorld): number | undefined {
  const counters: Readonly<Record<string, number>> = broker.sessions.counters;
  return counters.willsPublished;
}

async function msUntil(world: BrokerWorld, is: () => boolean) {
  let ms = 0;
  for (; ms < 30_000 && !is(); ms += 50) await world.advance(50);
  return ms;
}

test("a packet that is too large holds up no upload", async () => {
  const { world, fleet, counters } = await start(2);
  Object.assign(world.store, { room: { isBusy: true } });
  fleet[0]!.send(Buffer.from([0x31, 255, 255, 255, 127, 0, 1, 116]), Buffer.alloc(4200));
  await world.advance(3);
  fleet[1]!.send(upload);
  expect(await msUntil(world, () => counters.publishesQos1 > 0)).toBeLessThan(600);
});

test("however many stall, an upload waits seconds at most for an idle store", async () => {
  const { world, fleet, counters } = await start(200);
  for (const one of fleet.slice(1)) one.send(stall);
  await world.advance(3);
  fleet[0]!.send(pub(aboveStallBytes));
  expect(await msUntil(world, () => counters.publishesQos1 > 0)).toBeLessThan(patienceMs + 500);
});

test.each([3, 300, 1100])(
  "larger uploads that stall delay a small one by one lease: %i ms later",
  async (laterMs) => {
    const { world, fleet, counters } = await start(61);
    for (const one of fleet.slice(1)) one.send(stall);
    await world.advance(laterMs);
    fleet[0]!.send(upload);
    expect(await msUntil(world, () => counters.publishesQos1 > 0)).toBeLessThan(leaseMs + 100);
  },
);

test.each([1, 10])(
  "a large upload waits for as many bytes again as stood before it: %i",
  async (count) => {
    const clock = new SimClock();
    const uploads = new Uploads(1 << 20, { clock, store: {}, counters: { uploadWaits: 0 } });
    let served = "";
    const arrive = (name: string, sizeBytes: number) => {
      const takeShare = () => {
        served += name;
        if (name === "s") arrive(name, sizeBytes);
      };
      if (uploads.begin({ isUrgent: false, takeShare }, sizeBytes)) takeShare();
    };
    for (let n = 0; n < count; n++) arrive("s", 1_000_000);
    arrive("L", 8_000_000);
    await clock.advance((2 * count + 1.5) * leaseMs);
    expect(served).toContain("L");
  },
);

test("large uploads and smaller ones behind them take turns by bytes", async () => {
  const clock = new SimClock();
  const uploads = new Uploads(1 << 20, { clock, store: {}, counters: { uploadWaits: 0 } });
  const served: number[] = [];
  for (const size of [9, 4, 3, 5, 2, 1, 1, 1, 1, 1]) {
    uploads.begin({ isUrgent: false, takeShare: () => void served.push(size) }, size * 1_000_000);
  }
  await clock.advance(10 * leaseMs);
  expect(served).toEqual([1, 4, 1, 1, 1, 1, 3, 2, 5]);
});

test.each<[string, Buffer[]]>([
  ["uploads", [upload0, upload0]],
  ["small ones", Array(1500).fill(pub(1000, { qos: 0, retain: true }))],
])("a stop reads what waits behind an upload: %s", async (_, more) => {
  const { world, fleet, counters } = await start(4);
  for (const one of fleet.slice(1)) one.send(stall);
  await world.advance(3);
  fleet[0]!.send(upload0, ...more, bye);
  await world.advance(100);
  await world.clock.complete(world.broker.close());
  expect(counters.publishesQos0).toBe(1 + more.length);
});

test("a stop with an idle store does not spend its time on leases of who stalls", async () => {
  const { world, fleet, counters } = await start(71);
  for (const one of fleet.slice(1)) one.send(stall);
  await world.advance(3);
  fleet[0]!.send(pub(aboveStallBytes, { qos: 0, retain: true }), bye);
  await world.advance(100);
  await world.clock.complete(world.broker.close());
  expect(counters.publishesQos0).toBe(1);
});

test("long and slow SUBSCRIBEs hide no DISCONNECT from a takeover", async () => {
  const [count, length] = [50, 16];
  const world = await BrokerWorld.start({ isWhole: true, store: { commitMs: 2000 } });
  const [first, second] = [dial(world, 0), dial(world, 1)];
  first.send(hello(0, durable));
  await world.advance(7000);
  for (let id = 1; id <= count; id++)
    first.send(
      encodePacket(
        subscribing(
          Array.from({ length }, (_, n) => `f/${id}/${n}`),
          {},
          id,
        ),
        5,
      ),
    );
  first.send(pub(1, { qos: 0 }), bye);
  await world.advance(10);
  second.send(hello(0, { ...durable, cleanStart: false }));
  await world.advance(15_000);
  const willsPublished = willsOf(world);
  expect({ willsPublished, read: world.broker.counters.publishesQos0 }).toEqual({
    willsPublished: 0,
    read: 1,
  });
});

test.each(Array.from({ length: 6 }, (_, n) => n + 1))(
  "all is read, and all end: seed %i",
  async (seed) => {
    let state = seed * 7919;
    const random = (n: number) => {
      state = (state * 48271) % 2147483647;
      return state % n;
    };
    const { world, counters } = await start(0, { settings: { inboundTotalBytesMax: 8 << 20 } });
    if (seed % 3 === 0)
      for (let n = 0; n < 20; n++)
        dial(world, 100 + n).send(
          hello(100 + n),
          encodePacket(subscribing(["t"], { qos: 0 }, 1), 5),
        );
    await world.advance(20);
    const before = world.broker.counts().connections;
    let sent = 0;
    const fleet = Array.from({ length: 5 }, (_, n) => {
      const all = [hello(n), pub(1, { qos: 0, properties: { topicAlias: 1 } })];
      for (let id = 1; id <= 5; id++) {
        const topic = ["t", "t", "u", ""][random(4)]!;
        all.push(
          pub(
            [5, 30_000, 530_000, 900_000][random(4)]!,
            { ...(random(2) ? { id } : { qos: 0 }), properties: topic ? {} : { topicAlias: 1 } },
            topic,
          ),
        );
        if (random(3) === 0) all.push(Buffer.from([0xc0, 0]));
      }
      sent += 6;
      return {
        one: dial(world, n, () => [0, 1, 3, 4000, 5000, 65536, 65536, 700_000][random(8)]!),
        rest: Buffer.concat([...all, bye]),
      };
    });
    while (fleet.some(({ rest }) => rest.length > 0)) {
      Object.assign(world.store, { room: { isBusy: random(2) === 0 } });
      for (const c of fleet.filter(({ rest }) => rest.length > 0)) {
        const size = random(900_000);
        c.one.send(c.rest.subarray(0, size));
        c.rest = c.rest.subarray(size);
        if (c.rest.length === 0) c.one.close();
      }
      await world.advance(random(400));
    }
    await world.advance(6000);
    expect([
      counters.publishesQos0 + counters.publishesQos1,
      world.broker.counts().connections,
      willsOf(world),
    ]).toEqual([sent, before, 0]);
  },
);

test("a turn ends a few uploads and begins none before them, but for the urgent", async () => {
  const clock = new SimClock();
  const uploads = new Uploads(1 << 30, { clock, store: {}, counters: { uploadWaits: 0 } });
  const served: string[] = [];
  const named = (name: string) => ({
    isUrgent: name === "urgent",
    takeShare: () => void served.push(name),
  });
  for (const name of ["a", "b"]) uploads.finish(named(name), 4_000_000);
  for (const name of ["c", "urgent"]) uploads.begin(named(name), 4_000_000);
  await clock.advance(5);
  expect(served).toEqual(["a", "urgent", "b", "c"]);
});
