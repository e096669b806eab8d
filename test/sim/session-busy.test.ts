// Checkpoints of a reader that acks as fast as it is sent to (docs/decisions/058).

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import type { DurableSession } from "../../src/session/durable.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import { amount } from "../support/amount.ts";
import { type TestClient, World, type WorldOptions } from "../support/session-world.ts";

type Got = { readonly text: string; readonly packetId: number; qos: number; dup: boolean };

/** One connection with 40 in flight, that answers when it is told to. */
class Reader {
  readonly got: Got[] = [];
  readonly unanswered: Got[] = [];
  readonly client: TestClient;
  readonly #world: World;

  private constructor(world: World) {
    this.#world = world;
    this.client = world.client("s");
    this.client.onPublish = ({ frame }, { packetId, qos, dup }) => {
      this.got.push({ text: frame.toString(), packetId, qos, dup });
      this.unanswered.push(this.got.at(-1)!);
    };
  }

  static async connect(world: World): Promise<Reader> {
    const reader = new Reader(world);
    await reader.client.connect({ receiveMaximum: 40 });
    return reader;
  }

  /** Answers five a millisecond. */
  async flow(ms: number): Promise<void> {
    for (let left = ms; left > 0; left--) {
      for (const { packetId, qos } of this.unanswered.splice(0, 5)) {
        if (qos === 1) this.client.puback(packetId);
        else this.client.pubrec(packetId);
      }
      await this.#world.advance(1);
    }
  }
}

function publishAll(world: World, name: string, count: number, qosOf = (_: number): 1 | 2 => 1) {
  const all = Array.from({ length: count }, (_, n) =>
    world.publishLater(name, "t", `${name}${n}`, { qos: qosOf(n) }),
  );
  return world.clock.complete(Promise.all(all));
}

async function away(options: WorldOptions = { store: { commitMs: 0.1 } }): Promise<World> {
  const world = await World.start(options);
  const { client } = await Reader.connect(world);
  await client.subscribe("t", { qos: 2 });
  await world.advance(10);
  await client.disconnect();
  return world;
}

/** When it was written last. */
async function cursorTime(world: World): Promise<number | undefined> {
  const row = world.anyStore.state("s").get(sessionKeys("s").cursor);
  return (await world.clock.complete(row))?.timeUs;
}

async function afterKill(world: World): Promise<Got[]> {
  await world.crash(1);
  const next = await Reader.connect(world);
  await world.advance(100);
  return next.got;
}

test("checkpoints of a busy reader have no records, and a cursor before all that is unacked", async () => {
  const world = await away();
  await publishAll(world, "p", 2000);
  const reader = await Reader.connect(world);
  const before = { ...world.sessions.counters };
  await reader.flow(220);
  // Until just behind a checkpoint.
  const lastUs = await cursorTime(world);
  while ((await cursorTime(world)) === lastUs) await reader.flow(1);
  const { checkpointKeys, checkpointWrites } = world.sessions.counters;
  expect(checkpointKeys - before.checkpointKeys).toBeLessThanOrEqual(
    2 * (checkpointWrites - before.checkpointWrites),
  );
  const [first] = await afterKill(world);
  const repeated = reader.got.length - reader.got.findIndex(({ text }) => text === first?.text);
  expect(first?.dup).toBe(true);
  expect(repeated).toBeGreaterThanOrEqual(reader.unanswered.length);
  expect(repeated).toBeLessThanOrEqual(40 + 5);
});

test("what a reader that stops leaves unacked has its ids one checkpoint delay later", async () => {
  const world = await away();
  await publishAll(world, "p", 2000);
  const reader = await Reader.connect(world);
  await reader.flow(135);
  await world.advance(2 * world.settings.checkpointDelayMs);
  const again = reader.unanswered.map((got) => ({ ...got, dup: true }));
  expect(await afterKill(world)).toEqual(again);
});

test("one that a busy reader never acks has its id, however rare checkpoints are", async () => {
  const world = await away({ store: { commitMs: 0.1 }, settings: { checkpointKeysPerS: 0.1 } });
  await publishAll(world, "p", 6000);
  const reader = await Reader.connect(world);
  await reader.flow(900);
  const held = reader.unanswered.shift()!;
  await reader.flow(200);
  const [first, second] = await afterKill(world);
  expect(first).toEqual({ ...held, dup: true });
  expect(Number(second?.text.slice(1))).toBeGreaterThan(reader.got.length - 1000);
});

test.each([
  ["purged", (session: DurableSession) => void session.skipBacklog()],
  [
    "lost",
    (session: DurableSession, world: World) => session.giveUp([...world.anyStore.tail().keys()]),
  ],
])("the cursor of a busy reader does not go back before what was %s", async (_, pass) => {
  const world = await away({ machineSeed: 1, settings: { checkpointDelayMs: 400 } });
  await publishAll(world, "p", 400);
  const reader = await Reader.connect(world);
  await reader.flow(30);
  const held = reader.unanswered.shift()!;
  pass(reader.client.session as DurableSession, world);
  await reader.flow(10);
  await world.advance(450);
  expect(reader.got.length).toBeLessThan(400);
  expect(await afterKill(world)).toEqual([{ ...held, dup: true }]);
});

test("a purge does not pass what is sent while its write waits", async () => {
  const world = await away({ store: { commitMs: 2 } });
  const { client, got } = await Reader.connect(world);
  void world.publishLater("p", "t", "new");
  await world.advance(1);
  void client.subscribeLater("keeps/the/writer/busy", { retainHandling: 2 });
  await world.advance(0.5);
  void (client.session as DurableSession).skipBacklog();
  await world.advance(10);
  expect([got.length, (await afterKill(world)).length]).toEqual([1, 1]);
});

test("a busy reader that is killed loses nothing, keeps its order, and gets QoS 2 once", async () => {
  for (let seed = 1; seed <= amount(4, 12, 400); seed++) {
    const random = new SeededRandom(seed);
    const world = await away();
    const count = 1500;
    await publishAll(world, "p", count, () =>
      random.below(seed % 2 === 0 ? 100 : 600) === 0 ? 2 : 1,
    );
    const seen = new Set<string>();
    const answered = new Set<string>();
    /** Ids of QoS 2 that the client holds until PUBREL. */
    const held = new Map<number, string>();
    for (let life = 0; life < 60 && answered.size < count; life++) {
      const reader = await Reader.connect(world);
      const { client, got, unanswered } = reader;
      const arrived: Got[] = [];
      let last = -1;
      const note = (one: Got): void => {
        const { text, packetId, qos, dup } = one;
        expect(Number(text.slice(1)), `seed ${seed}`).toBeGreaterThan(last);
        last = Number(text.slice(1));
        arrived.push(one);
        if (qos === 1) expect(dup || !seen.has(text), `seed ${seed}: ${text}`).toBe(true);
        else if (held.get(packetId) !== text) expect(seen, `seed ${seed}`).not.toContain(text);
        if (qos === 2) held.set(packetId, text);
        seen.add(text);
      };
      client.onPubrel = (packetId) => {
        got.splice(0).forEach(note);
        held.delete(packetId);
        world.clock.soon(() => client.connected && client.pubcomp(packetId));
      };
      for (const line of client.take().filter((each) => each.startsWith("pubrel"))) {
        client.onPubrel(Number(line.split(" ")[1]), 0);
      }
      for (let part = random.below(6); part >= 0; part--) {
        // Acks come out of order.
        if (unanswered[0]?.qos === 1) unanswered.push(unanswered.shift()!);
        await reader.flow(1 + random.below(30));
      }
      got.splice(0).forEach(note);
      for (const one of arrived) {
        if (one.qos === 2 || !unanswered.includes(one)) answered.add(one.text);
      }
      await world.crash(random.below(3));
    }
    expect(answered.size, `seed ${seed}`).toBe(count);
  }
});
