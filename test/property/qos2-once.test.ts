// Exactly once, judged by what the clients know: durable publishers at QoS 2 repeat, hurry, leave and are
// taken over, while hooks are slow and the store is full or fails. FLAGSTONE_SIM_SEED and
// FLAGSTONE_SIM_SEEDS choose the seeds.

import { expect, test } from "vitest";
import { SeededRandom, sleep } from "../../src/base/index.ts";
import { storeErrors } from "../../src/store/index.ts";
import { amount } from "../support/amount.ts";
import { BrokerWorld } from "../support/broker-world.ts";
import { type Manners, Qos2Publisher } from "../support/qos2-publisher.ts";

const first = Number(process.env.FLAGSTONE_SIM_SEED ?? 1);
const seeds = Number(process.env.FLAGSTONE_SIM_SEEDS ?? amount(12, 60, 1000));
const steps = 120;
const full = storeErrors.bufferFull({ limitBytes: 1 });
const tooLarge = storeErrors.entryTooLarge({ sizeBytes: 2, limitBytes: 1 });

async function startWorld(seed: number, random: SeededRandom): Promise<BrokerWorld> {
  const authorizePublish = () =>
    random.chance(0.5) || sleep(world.clock, random.pick([0, 1, 8])).then(() => true);
  const world: BrokerWorld = await BrokerWorld.start({
    seed,
    isWhole: random.chance(0.7),
    settings: { publishWaitMs: 450 },
    hooks: random.chance(0.3) ? [{ authorizePublish }] : [],
  });
  return world;
}

/** The payloads of appends that fail late are noted: one behind them may be stored first. */
function changeWeather({ store }: BrokerWorld, random: SeededRandom, late: Set<string>): void {
  const weather = random.pick(["calm", "calm", "full", "at_once", "later", "refusing"] as const);
  store.fate = undefined;
  if (weather === "full") store.refusal = full;
  else store.recover();
  if (weather === "calm" || weather === "full") return;
  store.fate = ({ frame }) => {
    if (random.chance(0.6)) return undefined;
    if (weather === "at_once") return { error: full, when: weather };
    late.add(/p\d\.\d+$/.exec(Buffer.from(frame).toString())![0]);
    return { error: weather === "later" ? full : tooLarge, when: "later" };
  };
}

function judge(publisher: Qos2Publisher, delivered: readonly string[], late: Set<string>): void {
  const { name, sent, strays, isIdle } = publisher;
  const story = `${publisher.lines.join("\n")}\n`;
  expect({ strays, isIdle }, story).toEqual({ strays: [], isIdle: true });
  const own = delivered.filter((text) => text.startsWith(name));
  const twice = own.filter((text, at) => own.indexOf(text) !== at);
  const taken = sent.filter(({ isTaken, topic }) => isTaken && topic !== "nobody");
  const lost = taken.map(({ text }) => text).filter((text) => !own.includes(text));
  expect({ twice, lost }, story).toEqual({ twice: [], lost: [] });
  const inOrder = taken
    .filter(
      ({ text, isRefused, connections }) => !isRefused && !(late.has(text) && connections > 1),
    )
    .map(({ text }) => text);
  const came = own.filter((text) => inOrder.includes(text));
  expect(came, story).toEqual(inOrder);
}

async function play(seed: number, manners: readonly Manners[]): Promise<void> {
  const random = new SeededRandom(seed);
  const world = await startWorld(seed, random);
  const subscriber = await world.connect("s", { properties: { sessionExpiryS: 3600 } });
  subscriber.subscribe("s/+", { qos: 2 }).autoAck = true;
  await world.advance(100);
  const publishers = manners.map((own, at) => new Qos2Publisher(`p${at}`, own, random));
  const late = new Set<string>();
  for (let step = 0; step < steps; step++) {
    const publisher = random.pick(publishers);
    const move = random.below(25);
    if (publisher.isGone || move === 0) publisher.connect(await world.dial());
    else if (move === 1) publisher.leave();
    else publisher.speak();
    if (random.chance(0.15)) changeWeather(world, random, late);
    await world.advance(random.pick([0, 0.1, 0.5, 1, 2, 4, 8, 30, 200]));
  }
  world.store.fate = undefined;
  world.store.recover();
  await world.advance(1000);
  for (const publisher of publishers) if (publisher.isGone) publisher.connect(await world.dial());
  await world.advance(1000);
  const delivered = subscriber.packets.flatMap((packet) =>
    packet.type === "publish" ? packet.payload.toString() : [],
  );
  for (const publisher of publishers) judge(publisher, delivered, late);
  await world.clock.complete(world.broker.close(), 1000);
}

const habits: Record<string, (level: 4 | 5) => Manners> = {
  "keep to the protocol": (level) => ({ level, repeats: level === 4, hurries: false }),
  "release early": (level) => ({ level, repeats: false, hurries: true }),
  "release early and repeat": (level) => ({ level, repeats: true, hurries: true }),
};

test.each(Object.entries(habits))(
  "what was taken arrives once and in order, of publishers that %s",
  { timeout: 600_000 },
  async (_, mannersAt) => {
    for (let seed = first; seed < first + seeds; seed++) {
      await play(seed, [mannersAt(4), mannersAt(5)]).catch((cause: unknown) => {
        throw new Error(`FLAGSTONE_SIM_SEED=${seed} FLAGSTONE_SIM_SEEDS=1 repeats it`, { cause });
      });
    }
  },
);
