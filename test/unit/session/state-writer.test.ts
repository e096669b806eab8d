// Writes of session state: shared, split, in order, one at a time.

import { describe, expect, test, vi } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { requestBytes } from "../../../src/cluster/core/request-codec.ts";
import { Checkpointer } from "../../../src/session/checkpointer.ts";
import { createSessionCounters, sessionSettingsDefault } from "../../../src/session/settings.ts";
import { type StateOperation, StateWriter } from "../../../src/session/state-writer.ts";
import type { MapGuard, MapWrite } from "../../../src/store/index.ts";
import { writesBytesMax } from "../../../src/store/map/map-writes.ts";
import { amount } from "../../support/amount.ts";
import { FakeStore, storeError } from "../../support/fake-store.ts";
import { ModelClient } from "../../support/session-model.ts";
import { subscription, World } from "../../support/session-world.ts";
import { StoreMachine } from "../../support/store-machine.ts";

function setUp() {
  const clock = new SimClock();
  const store = new FakeStore(clock, { stateShards: 1 });
  const shard = store.stateShards[0]!;
  const writer = new StateWriter(shard, clock, createSessionCounters());
  return { clock, store, shard, writer };
}

function put(key: string, value = "v"): MapWrite {
  return { key, value: Buffer.from(value) };
}

function operation(
  writes: readonly MapWrite[],
  guards: readonly MapGuard[] = [],
  done: StateOperation["done"] = () => undefined,
): StateOperation {
  return { build: () => ({ writes, guards }), done };
}

describe("the state writer", () => {
  test("puts what is submitted in a turn, and while a write is under way, in one write each", async () => {
    const { clock, store, writer, shard } = setUp();
    for (const key of ["a", "b", "c"]) writer.submit(operation([put(key)]));
    await clock.advance(0.5);
    for (const key of ["d", "e"]) writer.submit(operation([put(key)]));
    await clock.complete(writer.idle());
    expect(store.writeCount).toBe(2);
    expect(shard.keys()).toEqual(["a", "b", "c", "d", "e"]);
  });

  test("builds an operation only when it is written: the latest value goes", async () => {
    const { clock, writer, shard } = setUp();
    let value = "old";
    writer.submit(operation([put("first")]));
    await clock.advance(0.1);
    writer.submit({
      build: () => ({ writes: [put("k", value)], guards: [] }),
      done: () => undefined,
    });
    value = "new";
    await clock.complete(writer.idle());
    expect((await clock.complete(shard.get("k")))?.value.toString()).toBe("new");
  });

  test("a guard that fails costs only its own operation", async () => {
    const { clock, writer, shard } = setUp();
    const outcomes: string[] = [];
    const note =
      (name: string): StateOperation["done"] =>
      (error) =>
        outcomes.push(`${name} ${error?.code ?? "ok"}`);
    writer.submit(operation([put("a")], [], note("a")));
    writer.submit(operation([put("b")], [{ key: "gone", timeUs: 5 }], note("b")));
    writer.submit(operation([put("c")], [], note("c")));
    await clock.complete(writer.idle());
    expect(outcomes).toEqual(["a ok", "b STORE_GUARD_FAILED", "c ok"]);
    expect(shard.keys()).toEqual(["a", "c"]);
  });

  test("thousands whose guards fail at once do not overflow the stack", async () => {
    const machine = new StoreMachine({ seed: 1 });
    const { clock } = machine;
    const shard = (await machine.boot()).store.stateShards[0]!;
    const writer = new StateWriter(shard, clock, createSessionCounters());
    await clock.complete(writer.write(() => ({ writes: [put("claim")], guards: [] })));
    const guards = [{ key: "claim", timeUs: 5 }];
    const codes: unknown[] = [];
    for (let n = 0; n < 3000; n++) {
      writer.submit(operation([put(`k/${n}`)], guards, (error) => codes.push(error?.code)));
    }
    await clock.complete(writer.idle());
    expect(codes).toEqual(Array(3000).fill("STORE_GUARD_FAILED"));
  });

  test("one larger than a write is split in order; a failure ends it there", async () => {
    const { clock, store, writer, shard } = setUp();
    const many = Array.from({ length: 9000 }, (_, n) => put(`k/${String(n).padStart(4, "0")}`));
    let outcome: string | undefined;
    writer.submit(
      operation(many, [], (error) => {
        outcome = error?.code ?? "ok";
      }),
    );
    await clock.runUntil(() => shard.keys().length === 4000);
    store.failWrites = storeError("STORE_RETRY", "retry");
    await clock.complete(writer.idle());
    expect(outcome).toBe("STORE_RETRY");
    expect(shard.keys()).toHaveLength(8000);
  });

  test("the rows of a full window at QoS 2 are one write", async () => {
    const { clock, store, writer } = setUp();
    writer.submit(operation(Array.from({ length: 3002 }, (_, n) => put(`k/${n}`))));
    await clock.complete(writer.idle());
    expect(store.writeCount).toBe(1);
  });

  test("no more than a thousand operations are built for one write", async () => {
    const { clock, store, writer } = setUp();
    for (let n = 0; n < 1001; n++) writer.submit(operation([put(`k/${n}`)]));
    await clock.complete(writer.idle());
    expect(store.writeCount).toBe(2);
  });

  test("long keys make no write larger than the least that a log takes", async () => {
    const { clock, writer, shard } = setUp();
    const written = vi.spyOn(shard, "write");
    const rows = (from: number, length: number) =>
      Array.from({ length }, (_, n) => put(`${"k".repeat(1000)}/${from + n}`));
    writer.submit(operation(rows(0, 900)));
    for (let n = 1; n < 5; n++) writer.submit(operation(rows(1000 * n, 200)));
    await clock.complete(writer.idle());
    const sizes = written.mock.calls.map(([writes]) => writesBytesMax(writes));
    expect(Math.max(...sizes)).toBeLessThan(1024 * 1024);
    expect(shard.keys()).toHaveLength(1700);
  });

  test("guards count too: they go to the leader with a write", async () => {
    const { clock, writer, shard } = setUp();
    const written = vi.spyOn(shard, "write");
    for (let n = 0; n < 1200; n++) {
      const key = String(n).padStart(200, "c");
      writer.submit(operation([put(key)], [{ key: `${key}/claim`, timeUs: undefined }]));
    }
    await clock.complete(writer.idle());
    for (const [writes, guards] of written.mock.calls) {
      expect(requestBytes({ kind: "write", writes, guards })).toBeLessThan(1024 * 1024);
    }
  });

  test("an operation is not cut behind the key that guards it", async () => {
    const { clock, writer, shard } = setUp();
    const writes = [put("big", "x".repeat(999_930)), put("claim"), put("last")];
    await clock.complete(
      writer.write(() => ({ writes, guards: [{ key: "claim", timeUs: undefined }] })),
    );
    expect(shard.keys()).toEqual(["big", "claim", "last"]);
  });

  test.each([200, 323, 400])(
    "a crash leaves no half of a session with %i long keys",
    async (count) => {
      const world = await World.start({});
      const client = world.client("c".repeat(1000));
      await client.connect({});
      const filters = Array.from({ length: count }, (_, n) => subscription(`f/${n}`, { qos: 1 }));
      await world.clock.complete(client.session!.subscribe(filters));
      await client.disconnect();
      const shard = world.store.state(client.clientId);
      const write = shard.write.bind(shard);
      const onlyFirst = vi.spyOn(shard, "write").mockReturnValue().mockImplementationOnce(write);
      client.connectLater({ clean: true }).catch(() => undefined);
      await world.advance(200);
      onlyFirst.mockRestore();
      await world.crash();
      const again = world.client(client.clientId);
      await again.connect({});
      expect(again.sessionPresent).toBe(false);
    },
  );

  test("a big value goes alone, small ones share, nothing above 1 MiB is shared", async () => {
    const { clock, store, writer, shard } = setUp();
    writer.submit(operation([put("small")]));
    writer.submit(operation([put("big", "x".repeat(3 * 1024 * 1024))]));
    writer.submit(operation([put("after")]));
    await clock.complete(writer.idle());
    expect(shard.keys()).toEqual(["after", "big", "small"]);
    expect(store.writeCount).toBe(3);
  });

  test("an operation without writes is done at once and writes nothing", async () => {
    const { clock, store, writer } = setUp();
    const times: number[] = [];
    writer.submit({ build: () => undefined, done: (_error, timeUs) => times.push(timeUs) });
    await clock.complete(writer.idle());
    await clock.advance(1);
    expect([times, store.writeCount]).toEqual([[0], 0]);
  });
});

test("a checkpoint that is cut in parts by a crash repeats and loses nothing", async () => {
  // At 1.5 and 2.5 ms it is between two parts.
  for (const cutMs of [1.5, 0.5, 3.5, 2.5, 4.5, 6, 8].filter((_, at) => at % amount(3, 1) === 0)) {
    const world = await World.start({ settings: { inflightMax: 3000 } });
    // With keys of this length a part has a thousand rows.
    const model = new ModelClient(world, "s".repeat(290));
    await model.connect({});
    // And with nine identifiers each record has its own.
    for (let identifier = 1; identifier <= 9; identifier++) {
      await model.client.subscribe(`${"t/".repeat(identifier)}#`, { qos: 2, identifier });
    }
    const sent = Array.from({ length: 2500 }, (_, n) =>
      world.publishLater("p", "t/".repeat(9), `p-${n}`, { qos: 2 }),
    );
    await world.clock.complete(Promise.all(sent));
    await world.advance(cutMs);
    model.answerAll();
    model.crashed = true;
    await world.crash();
    await model.connect({});
    for (let n = 0; n < 10; n++) {
      await world.advance(100);
      model.answerAll();
    }
    for (let n = 0; n < 2500; n++) model.check(`p-${n}`, true);
    expect(model.faults).toEqual([]);
    await world.advance(1000);
    const keys = world.store.stateShards.flatMap((shard) => shard.keys());
    expect(keys.filter((key) => key.includes("/out/"))).toEqual([]);
  }
}, 60_000);

test.each(["drop", "crash"])(
  "what a cut write left above the cursor, and has been completed, does not come again: %s",
  async (end) => {
    const world = await World.start();
    const model = new ModelClient(world, "s");
    await model.connect({});
    await model.client.subscribe("t", { qos: 2 });
    await world.advance(100);
    // The rows of QoS 2 land; that of the first message, and the cursor, do not.
    const shard = world.store.state("s");
    const write = shard.write.bind(shard);
    vi.spyOn(shard, "write").mockImplementation((all) =>
      write(all.slice(0, 1), [], () => undefined),
    );
    const levels = [1, 2, 2, 2, 2] as const;
    const sent = levels.map((qos, n) => world.publishLater("p", "t", `p-${n}`, { qos }));
    await world.clock.complete(Promise.all(sent));
    await world.advance(100);
    model.crashed = true;
    await world.crash();
    const answer = async (rounds: number): Promise<void> => {
      await model.connect({ receiveMaximum: 1 });
      for (let round = 0; round < rounds; round++) {
        await world.advance(100);
        model.answer(0);
      }
      await world.advance(100);
    };
    await answer(4);
    await (end === "drop" ? model.client.drop() : world.crash());
    await answer(20);
    for (const [n, qos] of levels.entries()) model.check(`p-${n}`, qos === 2);
    expect(model.faults).toEqual([]);
    expect(
      world.store
        .state("s")
        .keys()
        .filter((key) => key.includes("/out/")),
    ).toEqual([]);
  },
);

test("checkpoints keep their pace, also where a session changes before its turn has come", async () => {
  const { clock, writer } = setUp();
  const counters = createSessionCounters();
  const parts = { clock, counters, logger: silentLogger, phase: () => undefined };
  const checkpointer = new Checkpointer(writer, parts, sessionSettingsDefault);
  const times: number[] = [];
  const session = {
    clientId: "s",
    fenced: () => undefined,
    collect: () => {
      times.push(Math.round(clock.elapsedMs()));
      checkpointer.mark(session, false);
      const writes = Array.from({ length: 800 }, (_, n) => put(`k/${n}`));
      return { writes, guards: [], settle: () => undefined };
    },
  };
  checkpointer.mark(session, false);
  await clock.advance(500);
  expect(times).toEqual([50, 250, 450]);
});

test("what changes while an urgent checkpoint is due goes with it, and what changes later by itself", async () => {
  const { clock, writer } = setUp();
  const counters = createSessionCounters();
  const parts = { clock, counters, logger: silentLogger, phase: () => undefined };
  const checkpointer = new Checkpointer(writer, parts, sessionSettingsDefault);
  const collect = vi.fn(() => undefined);
  const session = { clientId: "s", fenced: () => undefined, collect };
  checkpointer.mark(session, true);
  checkpointer.mark(session, false);
  await clock.advance(500);
  expect(collect).toHaveBeenCalledTimes(1);
  checkpointer.mark(session, false);
  await clock.advance(500);
  expect(collect).toHaveBeenCalledTimes(2);
});
