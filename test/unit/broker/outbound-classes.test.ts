// A crowd that fills the outbound total leaves room for those who are not of its kind.

import fc from "fast-check";
import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/sim-clock.ts";
import {
  bufferedBytesPerMs,
  fullLineMs,
  type Holder,
  OutboundTotal,
  ownBytesMax,
  stallMs,
  stallNearLimitMs,
} from "../../../src/broker/outbound-total.ts";
import { attach } from "../../support/attached-client.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { subscribing } from "../../support/raw-mqtt.ts";

const totalBytes = 8_000_000;
const crowdBytes = 500_000;

async function start(outboundTotalBytesMax = totalBytes) {
  const world = await BrokerWorld.start({ settings: { outboundTotalBytesMax }, isWhole: true });
  const p = await world.connect("p");
  let made = 0;
  const reader = async (filter: string) => {
    const client = await world.connect(`r${made++}`);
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
  const crowd = async (sizeBytes = crowdBytes) => {
    const topic = `crowd/${made}`;
    const all = [];
    while (all.length < outboundTotalBytesMax / sizeBytes + 2) all.push(await reader(topic));
    for (const { transport } of all) transport.pause();
    await send(topic, sizeBytes);
    return all;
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
  await send("b", 200_000);
  await crowd();
  for (const topic of ["a", "b", "c"]) await send(topic, crowdBytes);
  expect([proven, ofLess, unknown].map((client) => client.take().length)).toEqual([3, 1, 0]);
});

test("a reader that has been slow since has to prove itself again", async () => {
  const { world, reader, send, crowd } = await start();
  const slow = await reader("t");
  await send("t", crowdBytes);
  slow.transport.pause();
  await send("t", crowdBytes);
  await world.advance(stallNearLimitMs);
  slow.transport.resume();
  await world.advance(100);
  await crowd();
  await send("t", crowdBytes);
  expect(slow.take().length).toBe(2);
});

test("who waits in a class goes on when that has room, while a crowd still waits in another", async () => {
  const { world, reader, send, crowd } = await start();
  const [stalled, quick] = [await reader("a"), await reader("b")];
  await crowd();
  stalled.transport.pause();
  await send("a", 250_000);
  await send("b", 250_000);
  expect(quick.take().length).toBe(0);
  stalled.drop();
  await world.advance(100);
  expect(quick.take().length).toBe(1);
});

test("where no class has room, a burst of small messages leaves as its network takes it", async () => {
  const { world, p, send, crowd } = await start(2 ** 20);
  const { say } = attach(world, "quick");
  say(subscribing(["t"]));
  await crowd(2 ** 21);
  await send("t", 20_000, 0);
  expect(world.broker.counters.deliveriesQos0).toBe(0);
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
    counters: { outboundTotalFull: 0, outboundCuts: 0 },
    log: { warn: (event, fields) => void said.push({ event, fields }) },
  });
  const holder = (remote = "10.0.0.1:1") => {
    const own = {
      ...{ remote, isBehind: false, countedBytes: 0, provenBytes: 0, takenBytes: 0 },
      movedMs: 0,
      cutMs: undefined as number | undefined,
      stalledMs: (nowMs: number): number => nowMs - own.movedMs,
      wake: () => undefined,
      cut: (): void => {
        own.cutMs = clock.elapsedMs();
        total.forget(own);
      },
    };
    return own satisfies Holder;
  };
  return { clock, total, holder, said };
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

test("the log names the largest holder once a minute while anybody waits", async () => {
  const { clock, total, holder, said } = plot();
  for (const [remote, sizeBytes] of Object.entries({ a: 1e6, b: 5e6, c: 1e6 })) {
    total.count(Object.assign(holder(remote), { movedMs: Infinity }), sizeBytes);
  }
  await clock.advance(fullLineMs);
  const waiting = holder();
  total.refuse(waiting, 5e6);
  await clock.advance(1.5 * fullLineMs);
  total.forget(waiting);
  await clock.advance(2 * fullLineMs);
  const fields = { holders: 3, waiting: 1, remote: "b", sizeBytes: 5e6 };
  expect(said).toMatchObject([0, 1].map(() => ({ event: "broker.outbound_full", fields })));
});

test("whatever classes fill, the total is passed by one message at most, and all room comes back", () => {
  const sizesBytes = [20_000, 60_000, 200_000, 500_000, 1_200_000];
  const step = fc.tuple(fc.nat(60), fc.constantFrom(...sizesBytes), fc.nat(4));
  fc.assert(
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
        expect(total.sizeBytes).toBeLessThan(totalBytes + sizesBytes.at(-1)!);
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
