// However broadcasts are gathered, a receiver gets the frames that were published, in their order.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { SimClock } from "../../src/base/index.ts";
import { createBrokerCounters } from "../../src/broker/counters.ts";
import { broadcastReceiversMin } from "../../src/broker/fan-out.ts";
import type { LiveRun } from "../../src/broker/live-run.ts";
import type { LiveMatch } from "../../src/broker/live-subscriptions.ts";
import { PublishPath, type PublishPathParts } from "../../src/broker/publish-path.ts";
import {
  decodeContextDefault,
  encodePacket,
  type PublishRun,
  RunReader,
} from "../../src/mqtt/index.ts";
import type { LiveTarget } from "../../src/session/index.ts";
import { amount } from "../support/amount.ts";
import { publishing } from "../support/raw-mqtt.ts";

const burst = fc.record({
  publisher: fc.constantFrom("p", "p", "p", "q"),
  version: fc.constantFrom<4 | 5>(4, 4, 4, 5),
  qos: fc.constantFrom<0 | 1>(1, 1, 1, 1, 0),
  topics: fc.constantFrom(["a"], ["a"], ["longer"], ["a", "ä"]),
  // 40 of the smallest frames are more than a third of what is gathered, but not of its bytes.
  count: fc.constantFrom(1, 2, 5, 40, 40),
  sizeBytes: fc.constantFrom(0, 0, 0, 200),
  pauseMs: fc.constantFrom(0, 0, 0, 0.5, 100),
});
type Burst = typeof burst extends fc.Arbitrary<infer T> ? T : never;

function runOf({ version, qos, topics, count, sizeBytes }: Burst): PublishRun {
  const frames = Array.from({ length: count }, (_, n) => {
    const fields = qos === 0 ? { qos } : { qos, id: n + 1 };
    const packet = publishing(topics[n % topics.length]!, "x".repeat(sizeBytes), fields);
    return encodePacket(packet, version);
  });
  const context = { ...decodeContextDefault, version };
  const reader = new RunReader();
  const before = Buffer.alloc(3);
  const bytes = Buffer.concat([before, ...frames]);
  const run = reader.read(bytes, before.length, 1000, context, undefined)!;
  reader.extend(run, 1000, context, { wayOf: () => reader });
  expect(run.count).toBe(count);
  return run;
}

/** All that a receiver may ask of each frame. */
function linesOf(run: PublishRun, publisher: string): string[] {
  return Array.from({ length: run.count }, (_, n) => {
    const [frame, topic] = [run.frame(n), run.topicAt(n).text];
    const isDescribed =
      frame.length <= run.frameBytesMax && (run.isMixed || topic === run.topic.text);
    const id = [run.idOffsets[n]! - run.starts[n]!, run.packetIds[n]];
    return [publisher, run.version, run.qos, topic, id, isDescribed, frame.toString("hex")].join();
  });
}

function open(receivers: number, peers?: object) {
  const [clock, counters] = [new SimClock(), createBrokerCounters()];
  const parts = { clock, counters, peers, store: {}, writeTurnsLeft: () => 0 };
  const { fanOut } = new PublishPath(parts as unknown as PublishPathParts);
  const got: string[] = [];
  const receiver = (take: (run: LiveRun) => void): LiveMatch => {
    const deliverRun = (run: LiveRun): number => {
      take(run);
      return run.count;
    };
    return { target: { deliverRun } as unknown as LiveTarget, subscriptions: [] };
  };
  const matches = new Array(receivers).fill(receiver(() => undefined));
  matches[0] = receiver(({ frames, publisher }) => got.push(...linesOf(frames, publisher)));
  /** Resolves with what was published. */
  const publish = async (each: Burst): Promise<string[]> => {
    const run = runOf(each);
    const lines = linesOf(run, each.publisher);
    fanOut.deliverRun(matches, run, each.publisher);
    // The next read comes into the same memory.
    run.bytes.fill(0xff);
    await clock.advance(each.pauseMs);
    return lines;
  };
  return { clock, counters, got, publish };
}

/** Resolves with how many messages joined others. */
async function play(bursts: readonly Burst[]): Promise<number> {
  const { clock, counters, got, publish } = open(broadcastReceiversMin);
  const sent: string[] = [];
  for (const each of bursts) sent.push(...(await publish(each)));
  await clock.advance(20);
  expect(got).toEqual(sent);
  return counters.broadcastsGathered;
}

const pair: Burst = {
  publisher: "p",
  version: 4,
  qos: 1,
  topics: ["a"],
  count: 2,
  sizeBytes: 0,
  pauseMs: 0,
};
const bursts = fc.array(burst, { maxLength: 12, size: "max" });

test("a receiver gets each frame of a broadcast once, as it came and in order", async () => {
  let gathered = 0;
  const property = fc.asyncProperty(bursts, async (all) => {
    gathered += await play(all);
  });
  await fc.assert(property, { numRuns: amount(100, 300, 3000) });
  expect(gathered).toBeGreaterThan(0);
});

test("more frames than a run has places for are not gathered into one", async () => {
  const all = [40, 5, 40, 40].map((count) => ({ ...pair, count }) as Burst);
  expect(await play(all)).toBe(45);
});

test("a broadcast waits 20 ms at most, and all of its own time behind one that left early", async () => {
  const { clock, got, publish } = open(100_000);
  await publish(pair);
  await clock.advance(15);
  await publish({ ...pair, publisher: "q" });
  await clock.advance(19);
  expect(got).toHaveLength(2);
  await clock.advance(2);
  expect(got).toHaveLength(4);
});

test("nothing waits at a node that has peers: they get a message before its ack leaves", async () => {
  const { got, publish } = open(broadcastReceiversMin, {});
  await publish(pair);
  expect(got).toHaveLength(2);
});
