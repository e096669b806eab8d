// What goes on at a node while its replica of a shard comes or goes, or is not there
// (docs/decisions/105-placement.md).

import { expect, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { movesPort } from "../../src/node/cluster/move-tasks.ts";
import type { LocalStore } from "../../src/store/index.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { nodeOf } from "../support/cluster-three.ts";
import { SpreadFive } from "../support/spread-five.ts";
import { Reader } from "../support/store-calls.ts";

async function fill(five: SpreadFive, count: number): Promise<void> {
  for (let at = 0; at < count; at++) await five.append(five.machines[0]!, `${at}`.padEnd(8_000));
  await five.complete(Promise.all(five.open.map(({ store }) => store.rotate())));
}

/** Of its shards of messages, in all stores. */
function storedBytes({ kv }: ClusterMachine): number {
  const rows = kv.paths.filter((path) => path.includes("/messages/")).flatMap((at) => kv.peek(at));
  return rows.reduce((sum, [, value]) => sum + value.length, 0);
}

const looks: Record<string, (store: LocalStore) => Promise<unknown>> = {
  verify: async ({ operator }) => expect((await operator.verify()).findings).toEqual([]),
  compact: ({ operator }) => operator.compact(),
  repack: ({ operator }) => operator.repack({ all: true }),
  explain: ({ operator }) => operator.explain("#"),
  waiting: ({ operator }) =>
    operator.waiting([{ filter: "#", start: new Map() }], { positions: new Map(), nowUs: 0 }),
};

test.each(Object.keys(looks))(
  "%s does not fail where the replica is cleared under it",
  async (name) => {
    const five = await new SpreadFive("cleared").start();
    await fill(five, 20);
    const faults = new Set<string>();
    let isOver = false;
    const loops = five.machines.map(async (machine) => {
      machine.kv.inject({ on: "open", delayMs: 15, times: Number.POSITIVE_INFINITY });
      while (!isOver) {
        await looks[name]!(nodeOf(machine).store).catch((error) =>
          faults.add(error.code ?? error.message),
        );
        await sleep(five.clock, 5);
      }
    });
    await five.spread();
    isOver = true;
    await five.complete(Promise.all(loops));
    expect([...faults]).toEqual([]);
  },
);

test("a repack ends whose replica is cleared before the checkpoint that it waits for", async () => {
  const five = await new SpreadFive("packed").start();
  await fill(five, 3);
  const spread = Promise.withResolvers<void>();
  const repacks = five.open.map(({ store }) => {
    const { log } = store.placedLogs[0]!;
    const { packs } = log.generations;
    const done = packs.done.bind(packs);
    const checkpoint = log.shard.checkpoint.bind(log.shard);
    let count = 0;
    // None is taken between the end of the packing and the clearing.
    vi.spyOn(packs, "capture").mockReturnValue({ rows: [], proofs: new Map(), finish: vi.fn() });
    vi.spyOn(packs, "done").mockImplementation((packed) => {
      vi.spyOn(log.shard, "checkpoint")
        .mockImplementationOnce(() =>
          spread.promise.then(() => vi.mocked(packs.capture).mockRestore()),
        )
        .mockImplementation(async () => (++count < 100 ? checkpoint() : expect.fail("it spins")));
      return done(packed);
    });
    return store.operator.repack({ all: true });
  });
  await five.clock.advance(1_000);
  await five.spread();
  spread.resolve();
  const reports = await five.complete(Promise.all(repacks));
  expect(reports.map(({ packed }) => packed).sort()).toEqual([0, 0, 1, 1, 1]);
});

test.each(["killed", "cut off"])(
  "half a copy goes when its move is cancelled: its node was %s",
  async (how) => {
    const five = await (await new SpreadFive("half").start()).spread();
    await fill(five, 120);
    const strangers = five.strangers();
    const { roster, node } = nodeOf(five.holders()[1]!);
    const throttle = { kind: "steer", move: 2, verb: "throttle", value: 65_536 } as const;
    await five.complete(
      Promise.all([roster.change({ kind: "evacuate", node }), roster.change(throttle)]),
    );
    await five.until(() => strangers.some((each) => storedBytes(each) > 200_000));
    const taker = strangers.find((each) => storedBytes(each) > 200_000)!;
    const others = five.machines.filter((each) => each !== taker);
    const heals = others.map(({ name }) => five.world.network.silence(name, taker.name));
    if (how === "killed") taker.end("kill");
    await five.clock.advance(5_000);
    await five.complete(movesPort(nodeOf(others[0]!), five.clock).steer("move-2", "cancel"));
    await five.clock.advance(30_000);
    for (const heal of heals) heal();
    await five.start();
    await five.settle();
    await five.clock.advance(10_000);
    expect(nodeOf(taker).logs.counters.replicasCleared).toBeLessThan(3);
    expect(five.strangers()).toContain(taker);
    expect(storedBytes(taker)).toBeLessThan(1_000);
  },
);

test.each(["in open blocks", "dropped before"])(
  "a reader without a replica is told of all that a dropped database takes from it: %s",
  async (where) => {
    const five = new SpreadFive("told");
    const checkpoint = { bytesMax: 2 ** 26, ageMsMax: 60_000 };
    for (const machine of five.machines) machine.store = { shards: 1, checkpoint };
    await (await five.start()).spread();
    const made = { name: "m", shards: 1, topics: ["t/#"] };
    const [shard] = (await five.complete(five.any.store.operator.createDatabase(made))).shards as [
      number,
    ];
    await five.until(() => five.holders(shard).length === 3);
    await five.settle();
    const [leader] = five.holders(shard) as [ClusterMachine];
    const [far] = five.strangers(shard) as [ClusterMachine];
    far.end("kill");
    await five.clock.advance(5_000);
    for (let at = 0; at < 20; at++) await five.append(leader, `${at}`);
    await five.start();
    const reader = new Reader(nodeOf(far).store, ["#"], new Map(), { room: 0 });
    await five.clock.advance(1_000);
    const { operator } = nodeOf(leader).store;
    if (where === "dropped before") {
      await five.complete(operator.rotate("m"));
      await five.complete(operator.dropUntil(Number.MAX_SAFE_INTEGER, { database: "m" }));
    }
    await five.clock.advance(6_000);
    await five.complete(operator.dropDatabase("m", { force: true }));
    await five.until(() => reader.missedReports.length > 0);
    expect(reader.missedReports[0]?.count).toBeGreaterThanOrEqual(20);
  },
);

test("a body is fetched from another replica where the one here is cleared under the read", async () => {
  const five = await new SpreadFive("fetched").start();
  await fill(five, 3);
  const reader = new Reader(five.any.store, ["#"], new Map());
  await five.until(() => reader.subscriber.atTail);
  const ref = reader.refs[0]!;
  const spread = Promise.withResolvers<void>();
  const fetches = five.open.map(async ({ store }) => {
    const slab = (await store.placedLogs[0]!.log.generations.slabOf(ref.generation))!;
    const read = slab.readUncached.bind(slab);
    vi.spyOn(slab, "read").mockImplementation((...all) =>
      spread.promise.then(() => read(all[0], all[1])),
    );
    return store.fetch([ref]);
  });
  await five.spread();
  spread.resolve();
  const bodies = (await five.complete(Promise.all(fetches))).flat();
  expect(bodies.map((body) => body?.timeUs)).toEqual(Array(5).fill(ref.timeUs));
});
