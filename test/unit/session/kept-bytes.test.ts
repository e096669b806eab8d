// What waits for long keeps little more memory alive than is counted for it, whatever else was cut out
// of Node's buffer pool meanwhile.

import { expect, test } from "vitest";
import { sourceOfRetained } from "../../../src/session/bodies.ts";
import type { SessionContext } from "../../../src/session/context.ts";
import type { InFlight } from "../../../src/session/core/in-flight.ts";
import { InFlightTotal } from "../../../src/session/core/in-flight-total.ts";
import { keepMessage, RecentBodies } from "../../../src/session/core/kept-message.ts";
import { MemoryQueues, QueueAccount } from "../../../src/session/core/memory-queues.ts";
import { Outbound } from "../../../src/session/core/outbound.ts";
import type { Outlet } from "../../../src/session/core/outlet.ts";
import { PacketIds } from "../../../src/session/core/packet-ids.ts";
import { nowhere } from "../../../src/session/core/records.ts";
import { SlabWatch } from "../../../src/session/core/slab-watch.ts";
import { UnackedCopies } from "../../../src/session/core/unacked-copies.ts";
import { sessionSettingsDefault } from "../../../src/session/index.ts";
import { createSessionCounters } from "../../../src/session/settings.ts";
import type { Ttv } from "../../../src/store/index.ts";
import { bytesKeptAlive } from "../../support/heap-size.ts";

const mib = 1024 * 1024;

function messageOf(text: string): Ttv {
  const facts = { topic: "t", publisher: "p", form: "raw", qos: 1, retain: false } as const;
  const frame = Buffer.alloc(text.length, text);
  return { ...facts, timeUs: 0, expiryUs: 0, expiryOffset: 0, frame };
}

function createQueue() {
  const account = new QueueAccount(new MemoryQueues(sessionSettingsDefault), () => undefined);
  const add = (text: string): Ttv => {
    const message = keepMessage(messageOf(text));
    account.add(message);
    return message;
  };
  const pass = (count: number): void => {
    for (let n = 0; n < count; n++) account.remove(add("x".repeat(4000)));
  };
  return { account, add, pass };
}

const keptAlive = (messages: Ttv[]): number => bytesKeptAlive(messages.map(({ frame }) => frame));

test("small frames that wait between large ones that pass do not keep a slab each", () => {
  const { add, pass } = createQueue();
  const texts = Array.from({ length: 8000 }, (_, n) => `${n}`);
  const waiting = texts.map((text) => {
    pass(2);
    return add(text);
  });
  expect(keptAlive(waiting)).toBeLessThan(25 * mib);
  expect(waiting.map(({ frame }) => `${frame}`)).toEqual(texts);
});

test("nor do those that shared groups have dealt, and that stay unacked", () => {
  const copies = new UnackedCopies(sessionSettingsDefault, createSessionCounters());
  const returned: Ttv[] = [];
  const owner = { copyReturned: (message?: Ttv) => void returned.push(message!) };
  const texts = Array.from({ length: 8000 }, (_, n) => `${n}`);
  const unacked = texts.map((text) => {
    for (let n = 0; n < 2; n++) copies.keep(messageOf("x".repeat(4000)), owner).done();
    return copies.keep(messageOf(text), owner);
  });
  for (const dealt of unacked) dealt.back(true);
  expect(keptAlive(returned)).toBeLessThan(25 * mib);
  expect(returned.map(({ frame }) => `${frame}`)).toEqual(texts);
});

test("a message that several groups have dealt pays for its slab once", () => {
  const copies = new UnackedCopies(sessionSettingsDefault, createSessionCounters());
  const returned: Ttv[] = [];
  const owner = { copyReturned: (message?: Ttv) => void returned.push(message!) };
  const unacked = Array.from({ length: 1000 }, () => {
    for (let n = 0; n < 16; n++) copies.keep(messageOf("x".repeat(4000)), owner).done();
    const message = messageOf("x".repeat(4000));
    return Array.from({ length: 20 }, () => copies.keep(message, owner));
  });
  for (const [dealt] of unacked) dealt!.back(true);
  expect(keptAlive(returned)).toBeLessThan(30 * mib);
});

test("backlogs that are dealt in turns cause no sweeps: a slab counts once between two", () => {
  let sweepCount = 0;
  const watch = new SlabWatch(() => {
    sweepCount++;
    return [];
  });
  const slabs = Array.from({ length: 4 }, () => Buffer.alloc(mib));
  const add = (slab: Buffer) => watch.added({ ...messageOf(""), frame: slab.subarray(1) }, 1e6);
  for (let n = 0; n < 1000; n++) slabs.forEach(add);
  expect(sweepCount).toBe(0);
  for (let n = 0; n < 13; n++) add(Buffer.alloc(mib));
  expect(sweepCount).toBe(1);
  slabs.forEach(add);
  for (let n = 0; n < 13; n++) add(Buffer.alloc(mib));
  expect(sweepCount).toBe(2);
});

test("few frames that wait keep few slabs, whatever size the pool has", () => {
  const { add, pass } = createQueue();
  const waiting = Array.from({ length: 1000 }, (_, n) => {
    pass(Buffer.poolSize / 4000);
    return add(`${n}`);
  });
  expect(keptAlive(waiting)).toBeLessThan(25 * mib);
});

test("frames that fill their slabs are not copied again, until their neighbours have gone", () => {
  const { account, add, pass } = createQueue();
  // Few messages are not swept.
  for (let n = 0; n < 1024; n++) add("stays");
  // The first and the last share their slabs with others.
  const edge = Math.ceil(Buffer.poolSize / 100);
  const all = Array.from({ length: 2000 + 2 * edge }, () => add("x".repeat(100)));
  const waiting = all.slice(edge, -edge);
  const frames = waiting.map(({ frame }) => frame);
  pass(5000);
  expect(waiting.every(({ frame }, at) => frame === frames[at])).toBe(true);
  const left = waiting.filter((_, at) => at % 100 === 50);
  for (const message of all) if (!left.includes(message)) account.remove(message);
  pass(5000);
  expect(keptAlive(left)).toBe(left.length * 100);
});

test("QoS 0 behind a message that cannot leave is bounded by the memory that it takes", () => {
  const sent: Ttv[] = [];
  const publish = (message: Ttv) => {
    sent.push(message);
    return "sent";
  };
  const outlet = { publish, changed: () => undefined, count: () => undefined } as unknown as Outlet;
  const limits = { countMax: 10, bytesMax: 30_000 };
  const outbound = new Outbound({
    outlet,
    ids: new PacketIds(),
    durable: true,
    rowRecordsMax: 1,
    total: new InFlightTotal(1e6, { schedule: () => () => undefined }, createSessionCounters()),
    bodies: new RecentBodies(1e6, createSessionCounters()),
    ...limits,
  });
  const dispatch = (qos: 0 | 2) => {
    const message = messageOf("x");
    const choice = { qos, retain: false, identifiers: [], owed: false };
    return outbound.dispatch({
      message,
      choice,
      source: { kind: "copy", message },
      dup: false,
    });
  };
  dispatch(2);
  const takenCount = Array.from({ length: 1000 }, () => dispatch(0)).indexOf("wait");
  expect(takenCount).toBe(114);
  outbound.committed(outbound.collect());
  outbound.pump(0);
  expect(keptAlive(sent.slice(1))).toBe(takenCount);
});

test("a retained message that waits for its answer keeps no slab", () => {
  const message = keepMessage(messageOf("small"));
  sourceOfRetained({ settings: sessionSettingsDefault } as SessionContext, message);
  expect(keptAlive([message])).toBe(5);
});

type Ending = (outbound: Outbound, entry: InFlight, message: Ttv) => void;

const endings: Record<string, Ending> = {
  "whose connection has ended": (outbound) => outbound.stop(),
  "that is read behind the end": (outbound, entry, message) => {
    outbound.stop();
    outbound.provide(entry, message);
  },
  "that has expired": (outbound) => {
    outbound.committed(outbound.collect());
    outbound.pump(2);
  },
};

test.each(Object.entries(endings))("a body %s is not left with the recent ones", (_, end) => {
  const counters = createSessionCounters();
  const bodies = new RecentBodies(mib, counters);
  const outbound = new Outbound({
    outlet: { changed: () => undefined, count: () => undefined } as unknown as Outlet,
    ids: new PacketIds(),
    durable: true,
    rowRecordsMax: 1,
    total: new InFlightTotal(1e6, { schedule: () => () => undefined }, counters),
    bodies,
    countMax: 10,
    bytesMax: mib,
  });
  const choice = { qos: 2, retain: false, identifiers: [], owed: true } as const;
  const message = { ...messageOf("x".repeat(mib)), expiryUs: 1 };
  outbound.dispatch({ message, choice, source: nowhere, dup: false });
  end(outbound, [...outbound.table.values()][0]!, message);
  bodies.add({ message: undefined, sizeBytes: mib });
  expect(counters.bodiesDropped).toBe(0);
});
