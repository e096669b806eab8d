// A crowd that fills the outbound total leaves room for those who are not of its kind.

import * as fc from "fast-check";
import { expect, test, vi } from "vitest";
import type { ByteConnection } from "../../../src/base/index.ts";
import { SimClock } from "../../../src/base/sim-clock.ts";
import { createBrokerCounters } from "../../../src/broker/counters.ts";
import {
  bufferedBytesPerMs,
  expectedMsMax,
  fullLineMs,
  type Holder,
  OutboundTotal,
  ownBytesMax,
  promptMs,
  type Refusal,
  reserveBytesMin,
  stallMs,
  stallNearLimitMs,
} from "../../../src/broker/outbound-total.ts";
import { ConnectionOutput, createChunkPool, WriteTurn } from "../../../src/broker/write-path.ts";
import { attach } from "../../support/attached-client.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { type ConnectFields, subscribing } from "../../support/raw-mqtt.ts";

const totalBytes = 8_000_000;
const crowdBytes = 500_000;
const durable = { properties: { sessionExpiryS: 3600 } };

async function start(outboundTotalBytesMax = totalBytes) {
  const world = await BrokerWorld.start({ settings: { outboundTotalBytesMax }, isWhole: true });
  const p = await world.connect("p");
  let made = 0;
  const reader = async (filter: string, fields: ConnectFields = {}) => {
    const client = await world.connect(`r${made++}`, fields);
    client.subscribe(filter).autoAck = true;
    await world.advance();
    client.take();
    return client;
  };
  const send = async (topic: string, sizeBytes: number, qos: 0 | 1 = 1) => {
    p.publish(topic, "x".repeat(sizeBytes), { qos, id: ++made });
    await world.advance(100);
  };
  /** More than the total has room for, so that some of them wait. */
  const crowd = async (sizeBytes = crowdBytes, fields: ConnectFields = {}) => {
    const topic = `crowd/${made}`;
    const all = [];
    while (all.length < outboundTotalBytesMax / sizeBytes + 2)
      all.push(await reader(topic, fields));
    for (const { transport } of all) transport.pause();
    await send(topic, sizeBytes);
    return { topic, all };
  };
  return { world, p, reader, send, crowd };
}

test.each([20_000, 200_000, 2_000_000])(
  "beside a crowd that stalls on another size, messages of %i bytes pass at once",
  async (sizeBytes) => {
    const { reader, send, crowd } = await start();
    const quick = await reader("t");
    await crowd();
    for (const qos of [0, 1, 0] as const) await send("t", sizeBytes, qos);
    expect(quick.take().length).toBe(3);
  },
);

test("of the crowd's size, a reader that has taken such a message before gets the next at once", async () => {
  const { reader, send, crowd } = await start();
  const [proven, ofLess, unknown] = [await reader("a"), await reader("b"), await reader("c")];
  await send("a", crowdBytes);
  await send("a", 20_000);
  for (let n = 0; n < 3; n++) await send("b", 200_000);
  await crowd();
  for (const topic of ["a", "b", "c"]) await send(topic, crowdBytes);
  expect([proven, ofLess, unknown].map((client) => client.take().length)).toEqual([3, 3, 0]);
});

test.each([
  ["a session in memory gets its message at once", {}, 1, 1],
  ["a message at QoS 0 passes", durable, 0, 1],
  ["another that can wait does so", durable, 1, 0],
] as const)("beside a crowd that can wait, %s", async (_, fields, qos, count) => {
  const { reader, send, crowd } = await start();
  const quick = await reader("t", fields);
  await crowd(crowdBytes, durable);
  await send("t", crowdBytes, qos);
  expect(quick.take().length).toBe(count);
});

test("beside a fleet that waits, a first message of nearly its size passes at once", async () => {
  const { reader, send, crowd } = await start();
  const lone = await reader("t", durable);
  await crowd(crowdBytes, durable);
  await send("t", crowdBytes - 2000);
  expect(lone.take().length).toBe(1);
});

test("a crowd that can wait stays in its class when it is refused messages at QoS 0", async () => {
  const { world, p, reader, send, crowd } = await start();
  const quick = await reader("t");
  const { topic, all } = await crowd(crowdBytes, durable);
  p.publish(topic, "x", { qos: 0 });
  await world.advance(100);
  for (const client of all) client.say({ type: "pingreq" });
  await world.advance(100);
  await send("t", crowdBytes);
  expect(quick.take().length).toBe(1);
});

test("messages that are larger than a small total leave the other classes their room", async () => {
  const { reader, send, crowd } = await start(2 ** 20);
  const quick = await reader("t");
  await crowd(2 ** 21);
  await send("t", 200_000);
  expect(quick.take().length).toBe(1);
});

test.each([
  ["durable", durable],
  ["in memory", {}],
])("what the system takes for a crowd that acks nothing is no proof: %s", async (_, fields) => {
  const { world, reader, send } = await start();
  const quick = await reader("t", fields);
  const crowd = [];
  while (crowd.length < (4 * totalBytes) / crowdBytes) crowd.push(await reader("crowd", fields));
  await send("t", crowdBytes);
  for (const client of crowd) client.autoAck = false;
  await send("crowd", crowdBytes);
  for (const { transport } of crowd) transport.pause();
  await send("crowd", crowdBytes);
  await send("t", crowdBytes);
  expect(quick.take().length).toBe(1);
  await world.advance(promptMs + 2000);
  for (let n = 0; n < 3; n++) await send("t", crowdBytes);
  expect(quick.take().length).toBe(4);
});

test("a reader at QoS 0 owes no ack, and keeps its proof", async () => {
  const { world, reader, send, crowd } = await start();
  const quick = await reader("t");
  for (let n = 0; n < 2; n++) await send("t", crowdBytes, 0);
  await world.advance(promptMs);
  await crowd();
  await send("t", crowdBytes, 0);
  expect(quick.take().length).toBe(3);
});

test("a proof that runs out while its holder is not cut frees the class", async () => {
  const { clock, total, holder, woken } = plot();
  const proven = (remote: string) => Object.assign(holder(remote), { provenBytes: totalBytes });
  const [silent, quick] = [proven("silent"), proven("quick")];
  silent.stalledMs = () => 0;
  silent.unackedMs = () => clock.elapsedMs();
  total.count(silent, totalBytes * 0.8);
  total.refuse(quick, totalBytes * 0.8);
  await clock.advance(promptMs - 1);
  expect(woken).toEqual([]);
  await clock.advance(1000);
  expect(woken).toEqual(["quick"]);
});

test("proofs that run out one after the other leave the other classes their room", async () => {
  const { clock, total, holder } = plot();
  const sizeBytes = 2_000_000;
  for (let n = 0; n < 100; n++) {
    const [slow, sinceMs] = [
      Object.assign(holder(), { provenBytes: sizeBytes }),
      clock.elapsedMs(),
    ];
    slow.stalledMs = () => 0;
    slow.unackedMs = () => clock.elapsedMs() - sinceMs;
    if (total.admits(slow, sizeBytes)) total.count(slow, sizeBytes);
    await clock.advance(2000);
  }
  expect(total.admits(holder(), 20_000)).toBe(true);
});

test("a reader that has been slow since has to prove itself again", async () => {
  const { world, reader, send, crowd } = await start();
  const slow = await reader("t");
  await send("t", crowdBytes);
  slow.transport.pause();
  await send("t", crowdBytes);
  await world.advance(promptMs);
  slow.transport.resume();
  await world.advance(100);
  await crowd();
  await send("t", crowdBytes);
  expect(slow.take().length).toBe(2);
});

test.each([250_000, 1_100_000])(
  "who waits for %i bytes goes on when that class has room, while a crowd still waits in another",
  async (sizeBytes) => {
    const { world, reader, send, crowd } = await start();
    const [stalled, quick] = [await reader("a"), await reader("b")];
    await crowd();
    stalled.transport.pause();
    await send("a", sizeBytes);
    await send("b", sizeBytes);
    expect(quick.take().length).toBe(0);
    stalled.drop();
    await world.advance(100);
    expect(quick.take().length).toBe(1);
  },
);

test("near the limit a message that many share at QoS 0 counts once in their class too", async () => {
  const { reader, send, crowd } = await start(512 * 2 ** 20);
  await crowd(8_000_000);
  const fleet = [];
  while (fleet.length < 30) fleet.push(await reader("t"));
  await send("t", crowdBytes, 0);
  expect(fleet.filter((client) => client.take().length === 1).length).toBe(fleet.length);
});

test("a burst of small messages that is more than its class has leaves as its network takes it", async () => {
  const { world, p, crowd } = await start(2 ** 20);
  const { say } = attach(world, "quick");
  say(subscribing(["t"]));
  await crowd(2 ** 21);
  const refusals = world.broker.counters.outboundTotalFull;
  for (let n = 0; n < 60; n++) p.publish("t", "x".repeat(1000), { qos: 0 });
  await world.advance(100);
  expect(world.broker.counters.deliveriesQos0).toBe(60);
  expect(world.broker.counters.outboundTotalFull - refusals).toBeLessThan(3);
});

/** A total by itself, whose holders stall unless a test moves them. */
function plot() {
  const clock = new SimClock();
  const said: { event: string; fields: object }[] = [];
  const total = new OutboundTotal(totalBytes, {
    clock,
    counters: { outboundTotalFull: 0, outboundCuts: 0, outboundCallsLapsed: 0 },
    log: { warn: (event, fields) => void said.push({ event, fields }) },
  });
  const woken: string[] = [];
  const holder = (remote = "10.0.0.1:1") => {
    const own = {
      ...{ remote, isBehind: false, countedBytes: 0, provenBytes: 0, takenBytes: 0 },
      refusal: "loses" as Refusal,
      isReading: true,
      movedMs: 0,
      cutMs: undefined as number | undefined,
      stalledMs: (nowMs: number): number => nowMs - own.movedMs,
      unackedMs: (): number => 0,
      wake: (): void => void woken.push(remote),
      cut: (): void => {
        own.cutMs = clock.elapsedMs();
        total.forget(own);
      },
    };
    return own satisfies Holder;
  };
  return { clock, total, holder, said, woken };
}

test.each([
  [0, 64_000, stallNearLimitMs],
  [1e9, 64_000, stallNearLimitMs],
  [0, 20_000 * bufferedBytesPerMs, 20_000],
  [0, 1e9, stallMs],
])(
  "near the limit one that took %i bytes earlier and %i of what it holds is cut after %i ms",
  async (earlierBytes, takenBytes, patienceMs) => {
    const { clock, total, holder } = plot();
    const stalled = Object.assign(holder(), { takenBytes: earlierBytes });
    total.count(stalled, totalBytes);
    stalled.takenBytes += takenBytes;
    await clock.advance(2 * stallMs);
    expect(stalled.cutMs).toBe(patienceMs);
  },
);

test.each([
  ["loses", stallNearLimitMs],
  ["waits", stallMs],
] as const)(
  "behind large buffers one is cut for another of its class that %s, after %i ms",
  async (refusal, patienceMs) => {
    const { clock, total, holder } = plot();
    const stalled = Object.assign(holder(), { refusal });
    total.count(stalled, totalBytes);
    stalled.takenBytes += 1e9;
    total.refuse(Object.assign(holder(), { refusal }), totalBytes);
    await clock.advance(2 * stallMs);
    expect(stalled.cutMs).toBe(patienceMs);
  },
);

test("one whose proof has run out is still cut for those who lose in the class that it has left", async () => {
  const { clock, total, holder } = plot();
  const proven = () => Object.assign(holder(), { provenBytes: totalBytes });
  const [stalled, next] = [proven(), Object.assign(proven(), { movedMs: Infinity })];
  Object.assign(stalled, { movedMs: 1000, unackedMs: () => clock.elapsedMs() });
  for (const one of [stalled, next]) total.count(one, totalBytes);
  stalled.takenBytes += 1e9;
  total.refuse(proven(), totalBytes);
  await clock.advance(2 * stallMs);
  expect(stalled.cutMs).toBe(stalled.movedMs + stallNearLimitMs);
});

test("room goes to the small first, and within a class in the order of coming", () => {
  const { total, holder, woken } = plot();
  for (const [remote, sizeBytes] of Object.entries({ a: 5e6, b: 20_000, c: 5e6, d: 30_000 })) {
    total.refuse(holder(remote), sizeBytes);
  }
  total.wakeWaiting();
  expect(woken).toEqual(["b", "d", "a", "c"]);
});

/** Its fleet, of 300 KB each, has brought it near the limit. */
function plotWithFleet() {
  const all = plot();
  const waiter = (remote?: string) => Object.assign(all.holder(remote), { refusal: "waits" });
  const fleet = Array.from({ length: 20 }, () => waiter());
  for (const one of fleet) all.total.count(one, 300_000);
  return { ...all, waiter, fleet };
}

/** Three wait, and there is room for one. */
function plotWithCall() {
  const all = plotWithFleet();
  const line = [all.waiter("a"), all.waiter("b"), all.waiter("c")] as const;
  for (const one of line) all.total.refuse(one, 300_000);
  all.total.forget(all.fleet[0]!);
  all.total.wakeWaiting();
  return { ...all, line };
}

test("room for one is kept for the one who is called, while it reads its message", () => {
  const { total, waiter, line, woken } = plotWithCall();
  total.wakeWaiting();
  const admitted = [line[0], line[1], waiter()].map((one) => total.admits(one, 300_000));
  expect([woken, admitted]).toEqual([["a"], [true, false, false]]);
});

test("who does not come lets the next be called, and may still come before that one", async () => {
  const { clock, total, line, woken } = plotWithCall();
  await clock.advance(expectedMsMax);
  expect([woken, total.admits(line[0], 300_000)]).toEqual([["a", "b"], true]);
  total.count(line[0], 300_000);
  expect(total.admits(line[1], 300_000)).toBe(false);
});

test("who has nothing to read keeps no room, whether it knows at once or later", async () => {
  const { clock, total, line, woken } = plotWithCall();
  for (const one of line) one.isReading = false;
  await clock.advance(expectedMsMax / 10);
  expect([woken, total.admits(line[0], 300_000)]).toEqual([["a", "b", "c"], true]);
  for (const one of line) total.refuse(one, 300_000);
  total.wakeWaiting();
  expect(woken.length).toBe(6);
});

test("room that is kept for those who wait is not kept from those who would lose", () => {
  const { total, holder, waiter, fleet } = plotWithFleet();
  for (let n = 0; n < 30; n++) total.refuse(waiter(), 300_000);
  for (const one of fleet) total.forget(one);
  total.wakeWaiting();
  total.count(holder(), 300_000);
  expect(total.admits(holder(), 300_000)).toBe(true);
});

test("nor from a message that would be lost, where its connection holds one that can wait", () => {
  const { total, waiter, fleet } = plotWithFleet();
  for (let n = 0; n < 30; n++) total.refuse(waiter(), 300_000);
  for (const one of fleet) total.forget(one);
  const mixed = waiter();
  total.count(mixed, 290_000);
  total.wakeWaiting();
  const refusals = ["waits", "loses"] as const;
  expect(refusals.map((one) => total.admits(mixed, 300_000, one))).toEqual([false, true]);
});

test("who goes to read uncalled is expected too, but not again for each read that fails", async () => {
  const { clock, total, waiter, fleet } = plotWithFleet();
  const reader = waiter();
  total.forget(fleet[0]!);
  total.expect(reader, 300_000);
  expect(total.admits(waiter(), 300_000)).toBe(false);
  await clock.advance(expectedMsMax);
  total.expect(reader, 300_000);
  expect(total.admits(waiter(), 300_000)).toBe(true);
});

test("a call is for one message", () => {
  const { total, line, woken } = plotWithCall();
  for (const sizeBytes of [300_000, 0]) total.count(line[0], sizeBytes);
  line[0].provenBytes = 0;
  total.wakeWaiting();
  expect([woken, total.admits(line[0], 300_000)]).toEqual([["a", "b"], false]);
});

test.each([
  ["has gone", (total: OutboundTotal, one: Holder) => total.forget(one)],
  ["is refused for something else", (total: OutboundTotal, one: Holder) => total.refuse(one, 5e6)],
])("no room is kept for one that %s", (_, act) => {
  const { total, line, woken } = plotWithCall();
  act(total, line[0]);
  total.wakeWaiting();
  expect(woken.slice(0, 2)).toEqual(["a", "b"]);
});

test("within a reserve too no more are called than it has room for, and nothing stays of them", async () => {
  const { clock, total, waiter, woken } = plotWithFleet();
  const line = [..."abcdef"].map((remote) => Object.assign(waiter(remote), { provenBytes: 1e6 }));
  for (const one of line) total.refuse(one, 50_000);
  total.wakeWaiting();
  expect(woken).toEqual(["a", "b"]);
  await clock.advance(3 * expectedMsMax);
  expect([
    woken.length,
    total.admits(Object.assign(waiter(), { provenBytes: 1e6 }), 50_000),
  ]).toEqual([6, true]);
});

test("those who would lose are all woken, and nothing is kept for them", () => {
  const { total, holder, waiter, fleet, woken } = plotWithFleet();
  for (const remote of "abc") total.refuse(holder(remote), 300_000);
  total.forget(fleet[0]!);
  total.wakeWaiting();
  expect([woken, total.admits(waiter(), 300_000)]).toEqual([["a", "b", "c"], true]);
});

test("of a second fleet only the first is odd, for as long as one of them holds its message", () => {
  const { total, waiter } = plotWithFleet();
  const first = waiter();
  total.count(first, 500_000, 490_000);
  expect([500_000, 600_000].map((bytes) => total.admits(waiter(), bytes))).toEqual([false, true]);
  total.count(first, 500_000);
  expect(total.admits(waiter(), 600_000)).toBe(false);
  total.forget(first);
  expect(total.admits(waiter(), 500_000)).toBe(true);
});

/** A connection with 50 KB in its buffer, whose class is full once it would hold more than 64 KiB. */
function filled(unsentBytes: number, before?: () => void) {
  const { clock, total, holder } = plot();
  const crowd = [holder(), holder()] as const;
  const [write, onRoom] = [vi.fn(), vi.fn()];
  const transport = { remote: "", unsentBytes, write, end: vi.fn() } as unknown as ByteConnection;
  const parts = { clock, total, pool: createChunkPool(), counters: createBrokerCounters() };
  const output = new ConnectionOutput(new WriteTurn(parts, before), transport, 1e6, onRoom);
  total.count(crowd[0], 0.8 * totalBytes);
  total.count(crowd[1], 250_000);
  output.buffer.write(Buffer.alloc(50_000));
  return { total, crowd, output, write, onRoom };
}

test("a buffer that finds no room is written, and then has what its new class has", () => {
  const [small, large] = [filled(0), filled(0)];
  expect([small.output.admits(20_000), small.write.mock.calls.length]).toEqual([true, 1]);
  expect([large.output.admits(100_000), large.write.mock.calls.length]).toEqual([false, 1]);
});

test.each([
  ["its network is busy", 1, undefined],
  ["other nodes must be written to first", 0, () => undefined],
])("a buffer that finds no room stays where %s, and waits for its class", (_, unsent, before) => {
  const { total, crowd, output, write, onRoom } = filled(unsent, before);
  expect([output.admits(20_000), write.mock.calls.length]).toEqual([false, 0]);
  total.wakeWaiting();
  expect(onRoom).not.toHaveBeenCalled();
  total.forget(crowd[1]);
  total.wakeWaiting();
  expect(onRoom).toHaveBeenCalledOnce();
});

test("a connection says of each message whether it can wait", () => {
  const { total, crowd, output } = filled(1);
  for (const one of crowd) total.forget(one);
  expect(output.admits(1, "waits")).toBe(true);
  total.expect(Object.assign(crowd[0], { refusal: "waits" }), 100 * totalBytes);
  expect([output.admits(1, "waits"), output.admits(1, "loses")]).toEqual([false, true]);
});

test("the log names the largest holder once a minute while anybody waits", async () => {
  const { clock, total, holder, said } = plot();
  for (const [remote, sizeBytes] of Object.entries({ a: 1e6, b: 5e6, c: 1e6 })) {
    total.count(Object.assign(holder(remote), { movedMs: Infinity }), sizeBytes);
  }
  await clock.advance(fullLineMs);
  const waiting = holder();
  for (const sizeBytes of [1e6, 5e6]) total.refuse(waiting, sizeBytes);
  await clock.advance(1.5 * fullLineMs);
  total.forget(waiting);
  await clock.advance(2 * fullLineMs);
  const fields = { holders: 3, refused: 1, remote: "b", sizeBytes: 5e6 };
  expect(said).toMatchObject([0, 1].map(() => ({ event: "broker.outbound_full", fields })));
});

test("those who shrink into a full class do not take a small total beyond its least reserve", () => {
  const { total, holder } = plot();
  for (let n = 0; n < 100 && total.admits(holder(), 5e6); n++) {
    const one = holder();
    for (const sizeBytes of [5e6, 1e6]) total.count(one, sizeBytes);
  }
  expect(total.sizeBytes).toBe(Math.ceil((0.75 * totalBytes + reserveBytesMin) / 1e6) * 1e6);
});

test("however holders change their classes, each has all its room again when they have gone", async () => {
  const sizesBytes = [20_000, 60_000, 200_000, 500_000, 1_200_000];
  const step = fc.tuple(fc.nat(60), fc.constantFrom(...sizesBytes), fc.nat(4));
  await fc.assert(
    fc.property(fc.array(step, { minLength: 100, maxLength: 400 }), (steps) => {
      const { total, holder } = plot();
      const holders = Array.from({ length: 61 }, () => holder());
      for (const [at, sizeBytes, kind] of steps) {
        const one = holders[at]!;
        const wantedBytes = one.countedBytes + sizeBytes;
        if (kind === 0) {
          const leftBytes = one.countedBytes - sizeBytes;
          one.takenBytes += Math.min(sizeBytes, one.countedBytes);
          total.count(one, leftBytes > ownBytesMax ? leftBytes : 0);
        } else if (total.admits(one, wantedBytes)) total.count(one, wantedBytes);
      }
      for (const one of holders) total.forget(one);
      total.count(holder(), 0.8 * totalBytes);
      for (const sizeBytes of sizesBytes) {
        for (const provenBytes of [0, sizeBytes]) {
          const one = Object.assign(holder(), { provenBytes });
          expect(total.admits(one, sizeBytes)).toBe(true);
          total.count(one, 250_000);
          expect(total.admits(one, 250_000)).toBe(false);
          total.forget(one);
        }
      }
    }),
  );
});

test.each(["drained", "finish"] as const)("other nodes are written to first by %s too", (call) => {
  const before = vi.fn();
  const { output, write } = filled(0, before);
  output[call]();
  expect(before).toHaveBeenCalledBefore(write);
});
