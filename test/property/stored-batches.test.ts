// Publishes that go into the store by the read, or wait for it as runs, give what they give one by one:
// also where the store refuses, fails some of them, or answers late, and where clients go away meanwhile. At
// QoS 2 ids come again and are released, also too early, and are more than the Receive Maximum.
//
// What becomes of an append is decided by its message; how a write is cut, and whether its second part
// comes before the first is durable, by its step: so all that is the same both times.

import * as fc from "fast-check";
import { expect, onTestFinished, test, vi } from "vitest";
import { PublishPath } from "../../src/broker/publish-path.ts";
import { PublishQueue } from "../../src/broker/publish-queue.ts";
import { Reading } from "../../src/broker/reading.ts";
import { framePayload, type Packet, type Qos } from "../../src/mqtt/index.ts";
import { type AppendRequest, storeErrors } from "../../src/store/index.ts";
import { LogShard } from "../../src/store/log-shard.ts";
import { amount } from "../support/amount.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import type { Fate } from "../support/controlled-store.ts";
import { publishing, type RawMqtt, subscribing } from "../support/raw-mqtt.ts";

/** Of one message: how its first attempts end. `never`: all of them. `refused`: for good. */
type Luck = "good" | "later_once" | "later_never" | "at_once_never" | "refused";
/** At QoS 2: it has the id of the one before; or that one, or it itself, is released at once. */
type Habit = "plain" | "repeats" | "releases_former" | "releases_own";
/** Of the whole store, while one write of a publisher comes in. */
type Weather = "calm" | "full" | "full_for_long" | "dead";

type Sent = {
  readonly topic: string;
  readonly qos: Qos;
  readonly retain: boolean;
  readonly luck: Luck;
  readonly habit: Habit;
};

/** Of one publisher, in two writes; it may go away right behind them. */
type Step = {
  readonly from: number;
  readonly sent: readonly Sent[];
  readonly weather: Weather;
  readonly leaves: boolean;
  /** Of the messages, in the first write. */
  readonly share: number;
  /** Between the two writes: less than a sync, or more. */
  readonly pauseMs: number;
  /** All ids of its publisher are released first, and used again. */
  readonly releases: boolean;
};

const often = <T>(usual: T, ...others: T[]): fc.Arbitrary<T> =>
  fc.oneof({ weight: 8, arbitrary: fc.constant(usual) }, ...others.map((one) => fc.constant(one)));

const sent: fc.Arbitrary<Sent[]> = fc
  .tuple(
    fc.record({
      topic: fc.constantFrom("s/1", "s/1", "s/2", "s/3", "live/1", "live/2", "nobody"),
      qos: fc.constantFrom<Qos>(0, 1, 1, 1, 2, 2, 2),
      retain: often(false, true),
    }),
    fc.array(
      fc.record({
        luck: often<Luck>("good", "later_once", "later_never", "at_once_never", "refused"),
        habit: often<Habit>("plain", "repeats", "releases_former", "releases_own"),
      }),
      { minLength: 1, maxLength: 8 },
    ),
  )
  .map(([one, each]) => each.map((own) => ({ ...one, ...own })));

/** Behind one that fails at once it is a matter of time whether an id is still taken: none repeats. */
function timeless(all: readonly Sent[]): Sent[] {
  const first = all.findIndex(({ luck }) => luck === "at_once_never");
  return all.map((one, index) =>
    first >= 0 && index > first && one.habit === "repeats" ? { ...one, habit: "plain" } : one,
  );
}

const step: fc.Arbitrary<Step> = fc.record({
  from: fc.constantFrom(0, 1, 2, 3, 3),
  sent: fc.array(sent, { minLength: 1, maxLength: 5 }).map((parts) => timeless(parts.flat())),
  weather: often<Weather>("calm", "full", "full_for_long", "dead"),
  leaves: often(false, true),
  share: fc.constantFrom(0.3, 0.6, 1),
  pauseMs: fc.constantFrom(1, 2.6),
  releases: fc.boolean(),
});

const full = storeErrors.bufferFull({ limitBytes: 1 });
const dead = storeErrors.failed({ reason: "a test" });
const tooLarge = storeErrors.entryTooLarge({ sizeBytes: 2, limitBytes: 1 });
const publishers = [
  { level: 4, cleanStart: true },
  { properties: { sessionExpiryS: 100 }, cleanStart: false },
  { properties: { sessionExpiryS: 100 }, cleanStart: false },
  { cleanStart: true },
] as const;

/** Of one publisher. Ids at QoS 2 are its own, and begin again once they are released. */
class Ids {
  #lastQos1 = 1000;
  #lastQos2 = 0;

  releaseAll(): Packet[] {
    const packets = Array.from({ length: this.#lastQos2 }, (_, index) => pubrel(index + 1));
    this.#lastQos2 = 0;
    return packets;
  }

  packetsOf({ topic, qos, retain, luck, habit }: Sent, name: string): Packet[] {
    const publish = (id: number) => publishing(topic, `${name} ${luck}`, { qos, retain, id });
    if (qos < 2) return [publish(qos === 0 ? 0 : ++this.#lastQos1)];
    const former = Math.max(1, this.#lastQos2);
    const id = habit === "repeats" ? former : this.#lastQos2 + 1;
    this.#lastQos2 = id;
    if (habit === "releases_former") return [publish(id), pubrel(former)];
    return habit === "releases_own" ? [publish(id), pubrel(id)] : [publish(id)];
  }
}

function pubrel(packetId: number): Packet {
  return { type: "pubrel", packetId, reasonCode: 0, properties: {} };
}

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

type Heard = Record<string, readonly string[]>;

async function play(
  steps: readonly Step[],
  receiveMaximum: number,
  storeQos0: boolean,
): Promise<Heard> {
  const world = await BrokerWorld.start({
    // No multiple of the pause between two attempts.
    settings: { storeQos0, publishWaitMs: 450 },
    mqtt: { receiveMaximum },
    isWhole: true,
    // No sync ends near a write of a client, or a late failure: chance would say which is first.
    syncMs: 1.8,
  });
  const heard: Record<string, string[]> = {};
  const clients: Record<string, RawMqtt> = {
    durable: await world.connect("durable", { properties: { sessionExpiryS: 1000 } }),
    clean: await world.connect("clean", { level: 4, cleanStart: true }),
  };
  clients.durable?.say(subscribing(["s/+"], { qos: 2 }));
  clients.clean?.say(subscribing(["s/1", "live/+"], { qos: 2 }));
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
  const ids = publishers.map(() => new Ids());
  // With a hand on it the store gets each append by itself.
  if (steps.some(({ sent }) => sent.some(({ luck }) => luck !== "good")))
    world.store.fate = fates();
  for (const [number, step] of steps.entries()) {
    const { from, sent, weather, leaves, share, pauseMs, releases } = step;
    const name = `p${from}`;
    await goOn(name);
    if (weather === "dead") world.store.failAppends = dead;
    else if (weather !== "calm") world.store.refusal = full;
    const own = ids[from] as Ids;
    const packets = releases ? own.releaseAll() : [];
    packets.push(...sent.flatMap((one, index) => own.packetsOf(one, `${number}.${index}`)));
    const cut = Math.round(packets.length * share);
    clients[name]?.say(...packets.slice(0, cut));
    await world.advance(pauseMs);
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
    heard[name] = [...direct, ...stored, ...settled(told.filter((line) => !isPublish(line)))];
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

/** Whether a PUBREL that comes before the refusal of its message still finds the id is one too. */
function settled(answers: readonly string[]): string[] {
  const refused = new Set<string | undefined>();
  return answers.map((line) => {
    const [type, id, reasonCode] = line.split(" ");
    if (type === "pubrec" && Number(reasonCode) >= 0x80) refused.add(id);
    return type === "pubcomp" && refused.delete(id) ? `${type} ${id}` : line;
  });
}

function releaseOneByOne() {
  const { release } = PublishQueue.prototype;
  function atOnce(this: PublishQueue, packetId: number, token: number): void {
    release.call(this, packetId, token);
    this.flush();
  }
  return [
    vi.spyOn(PublishQueue.prototype, "release").mockImplementation(atOnce),
    vi.spyOn(LogShard.prototype, "releaseRun").mockReturnValue(false),
  ];
}

async function compare(
  one: fc.Arbitrary<Step>,
  receiveMaximum: number,
  storeQos0 = false,
): Promise<void> {
  let batches = 0;
  // Sixteen more are read of a blocked client, and a batch blocks it later: ended then, it would leave
  // less unread.
  const spending = vi.spyOn(Reading.prototype, "spendPublish").mockReturnValue();
  onTestFinished(() => spending.mockRestore());
  await fc.assert(
    fc.asyncProperty(fc.array(one, { minLength: 1, maxLength: 6 }), async (steps) => {
      const writing = vi.spyOn(PublishPath.prototype, "recordBatch");
      const fast = await play(steps, receiveMaximum, storeQos0);
      batches += writing.mock.calls.filter(([batch]) => batch.topics.length > 1).length;
      writing.mockRestore();
      const asking = vi.spyOn(PublishPath.prototype, "takesBatches", "get").mockReturnValue(false);
      const releasing = releaseOneByOne();
      const slow = await play(steps, receiveMaximum, storeQos0);
      for (const spy of [asking, ...releasing]) spy.mockRestore();
      expect(fast).toEqual(slow);
    }),
    { numRuns: Number(process.env.FLAGSTONE_FAST_PATH_RUNS ?? amount(8, 20)), endOnFailure: true },
  );
  expect(batches).toBeGreaterThan(0);
}

const long = { timeout: 600_000 };

test("publishes are answered and delivered alike, by the read and one by one", long, async () => {
  await compare(step, 1000);
});

test("so they are where QoS 0 is stored too", long, async () => {
  // A batch is tried whole: what a dead store never got to see goes to who is connected, this does not.
  await compare(
    step.filter(({ weather }) => weather !== "dead"),
    1000,
    true,
  );
});

test("so they are where the store takes evidence and releases in runs", long, async () => {
  const lucky = step.map((one): Step => {
    const own = { topic: "s/1", qos: 2, retain: false, luck: "good", habit: "plain" } as const;
    const sent = one.sent.map((each) => ({ ...each, luck: own.luck, qos: own.qos }));
    // Its first write begins with a run of its own.
    const first = [own, own, { ...own, topic: "live/1" }];
    return { ...one, from: 1 + (one.from % 2), sent: [...first, ...sent] };
  });
  const runs = vi.spyOn(LogShard.prototype, "appendRun");
  await compare(lucky, 1000);
  expect(runs.mock.calls.some(([{ evidence }]) => evidence?.packetIds.length === 2)).toBe(true);
  runs.mockRestore();
});

test("the Receive Maximum ends a client at the same publish, both ways", long, async () => {
  // In one write, and without failures: else it is a matter of time which slots are free again.
  const calm = step.map((one): Step => {
    const sent = one.sent.map((each) => ({ ...each, luck: "good" as const }));
    return { ...one, sent, weather: "calm", share: 1 };
  });
  await compare(calm, 12);
});
