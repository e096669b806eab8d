// Publishes that go into the store by the read, or wait for it as runs, give what they give one by one:
// also where the store refuses, fails some of them, or answers late, and where clients go away meanwhile.
//
// What becomes of an append is decided by its message, and how a write is cut by its step, so that both
// are the same both times.

import fc from "fast-check";
import { expect, test, vi } from "vitest";
import { PublishPath } from "../../src/broker/publish-path.ts";
import { framePayload, type Qos } from "../../src/mqtt/index.ts";
import { type AppendRequest, storeErrors } from "../../src/store/index.ts";
import { amount } from "../support/amount.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import type { Fate } from "../support/controlled-store.ts";
import { publishing, type RawMqtt, subscribing } from "../support/raw-mqtt.ts";

/** Of one message: how its first attempts end. `never`: all of them. `refused`: for good. */
type Luck = "good" | "later_once" | "later_never" | "at_once_never" | "refused";
/** Of the whole store, while one write of a publisher comes in. */
type Weather = "calm" | "full" | "full_for_long" | "dead";

type Sent = {
  readonly topic: string;
  readonly qos: Qos;
  readonly retain: boolean;
  readonly luck: Luck;
};

/** Of one publisher, in two writes; it may go away right behind them. */
type Step = {
  readonly from: number;
  readonly sent: readonly Sent[];
  readonly weather: Weather;
  readonly leaves: boolean;
  /** Of the messages, in the first write. */
  readonly share: number;
};

const often = <T>(usual: T, ...others: T[]): fc.Arbitrary<T> =>
  fc.oneof({ weight: 8, arbitrary: fc.constant(usual) }, ...others.map((one) => fc.constant(one)));

const sent: fc.Arbitrary<Sent[]> = fc
  .tuple(
    fc.record({
      topic: fc.constantFrom("s/1", "s/1", "s/2", "s/3", "live/1", "live/2", "nobody"),
      qos: fc.constantFrom<Qos>(0, 1, 1, 1, 1, 1, 2),
      retain: often(false, true),
    }),
    fc.array(
      often<Luck>("good", ...(["later_once", "later_never", "at_once_never", "refused"] as const)),
      { minLength: 1, maxLength: 8 },
    ),
  )
  .map(([one, lucks]) => lucks.map((luck) => ({ ...one, luck })));
const step: fc.Arbitrary<Step> = fc.record({
  from: fc.nat(2),
  sent: fc.array(sent, { minLength: 1, maxLength: 5 }).map((parts) => parts.flat()),
  weather: often<Weather>("calm", "full", "full_for_long", "dead"),
  leaves: often(false, true),
  share: fc.constantFrom(0.3, 0.6, 1),
});

const full = storeErrors.bufferFull({ limitBytes: 1 });
const dead = storeErrors.failed({ reason: "a test" });
const tooLarge = storeErrors.entryTooLarge({ sizeBytes: 2, limitBytes: 1 });
const publishers = [
  { level: 4, cleanStart: true },
  { properties: { sessionExpiryS: 100 }, cleanStart: false },
  { properties: { sessionExpiryS: 100 }, cleanStart: false },
] as const;

/** By the message, and by how often it was tried. */
function fates(): (request: AppendRequest) => Fate | undefined {
  const tries = new Map<string, number>();
  return ({ frame, form, keep }) => {
    if (!keep) return undefined;
    const version = form === "v5" ? 5 : 4;
    const stored = { bytes: Buffer.from(frame), version, expiryOffset: 0 } as const;
    const text = Buffer.from(framePayload(stored)).toString();
    const tried = tries.get(text) ?? 0;
    tries.set(text, tried + 1);
    const luck = text.split(" ")[1] as Luck;
    if (luck === "later_never" || (luck === "later_once" && tried === 0)) {
      return { error: full, when: "later" };
    }
    if (luck === "at_once_never") return { error: full, when: "at_once" };
    return luck === "refused" ? { error: tooLarge, when: "later" } : undefined;
  };
}

async function play(steps: readonly Step[]): Promise<Record<string, readonly string[]>> {
  const world = await BrokerWorld.start({
    // No multiple of the pause between two attempts.
    settings: { storeQos0: false, publishWaitMs: 450 },
    isWhole: true,
  });
  const heard: Record<string, string[]> = {};
  const clients: Record<string, RawMqtt> = {
    durable: await world.connect("durable", { properties: { sessionExpiryS: 1000 } }),
    clean: await world.connect("clean", { level: 4, cleanStart: true }),
  };
  clients.durable?.say(subscribing(["s/+"], { qos: 1 }));
  clients.clean?.say(subscribing(["s/1", "live/+"], { qos: 1 }));
  const gone = new Set<string>();
  const goOn = async (name: string): Promise<void> => {
    if (clients[name]?.isClosed === false) return;
    // A batch is acked as one: which acks still reach a client that goes away is a matter of time.
    const left = (clients[name]?.take() ?? []).filter((line) => !gone.has(name) || !isAck(line));
    gone.delete(name);
    heard[name] = [...(heard[name] ?? []), ...left, "connects"];
    clients[name] = await world.connect(name, publishers[Number(name.slice(1))]);
    clients[name].autoAck = true;
  };
  for (const client of Object.values(clients)) client.autoAck = true;
  for (const index of publishers.keys()) await goOn(`p${index}`);
  await world.advance();
  let packetId = 1;
  world.store.fate = fates();
  for (const [number, { from, sent, weather, leaves, share }] of steps.entries()) {
    const name = `p${from}`;
    await goOn(name);
    if (weather === "dead") world.store.failAppends = dead;
    else if (weather !== "calm") world.store.refusal = full;
    const packets = sent.map(({ topic, qos, retain, luck }, index) =>
      publishing(topic, `${number}.${index} ${luck}`, {
        ...{ qos, retain },
        id: qos === 0 ? 0 : packetId++,
      }),
    );
    const cut = Math.round(packets.length * share);
    clients[name]?.say(...packets.slice(0, cut));
    await world.advance(1);
    if (clients[name]?.isClosed === false) clients[name]?.say(...packets.slice(cut));
    if (leaves) gone.add(name);
    if (leaves) clients[name]?.transport.end();
    await world.advance(weather === "full_for_long" ? 1500 : 50);
    world.store.failAppends = undefined;
    world.store.recover();
    await world.advance(1500);
  }
  for (const name of [...gone]) await goOn(name);
  for (const [name, client] of Object.entries(clients)) {
    const told = [...(heard[name] ?? []), ...client.take(), `closed ${client.isClosed}`];
    const publishes = told.filter(isPublish).map(withoutId);
    // QoS 0 comes straight from its publisher, all else from the store: they have no common order.
    const direct = publishes.filter((line) => line.includes(" q0"));
    const stored = publishes.filter((line) => !line.includes(" q0"));
    heard[name] = [...direct, ...stored, ...told.filter((line) => !isPublish(line))];
  }
  const { publishesStored, publishesRefused, publishesRetained } = world.broker.counters;
  heard.counted = [publishesStored, publishesRefused, publishesRetained].map(String);
  await world.clock.complete(world.broker.close());
  return heard;
}

const isAck = (line: string): boolean => /^pub(ack|rec|comp) /.test(line);
const isPublish = (line: string): boolean => line.startsWith("publish ");
/** Which message finds a connection first, by its publisher or by its reader, is a matter of turns. */
const withoutId = (line: string): string => line.replace(/ #\d+/, "");

test("publishes are answered and delivered alike, by the read and one by one", {
  timeout: 600_000,
}, async () => {
  let batches = 0;
  await fc.assert(
    fc.asyncProperty(fc.array(step, { minLength: 1, maxLength: 6 }), async (steps) => {
      const writing = vi.spyOn(PublishPath.prototype, "recordBatch");
      const fast = await play(steps);
      batches += writing.mock.calls.filter(([batch]) => batch.topics.length > 1).length;
      writing.mockRestore();
      const asking = vi.spyOn(PublishPath.prototype, "takesBatches", "get").mockReturnValue(false);
      const slow = await play(steps);
      asking.mockRestore();
      expect(fast).toEqual(slow);
    }),
    { numRuns: Number(process.env.FLAGSTONE_FAST_PATH_RUNS ?? amount(8, 20)), endOnFailure: true },
  );
  expect(batches).toBeGreaterThan(0);
});
