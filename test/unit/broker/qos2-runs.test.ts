// Plain publishes at QoS 2 go into the store by the read, and so do PUBRELs.

import { afterEach, describe, expect, test, vi } from "vitest";
import { PublishPath } from "../../../src/broker/publish-path.ts";
import type { Packet } from "../../../src/mqtt/index.ts";
import { storeErrors } from "../../../src/store/index.ts";
import { LogShard } from "../../../src/store/log-shard.ts";
import { Shard } from "../../../src/store/shard.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../../support/broker-world.ts";
import { type ConnectFields, publishing } from "../../support/raw-mqtt.ts";

const durable = { properties: { sessionExpiryS: 3600 } };

afterEach(() => void vi.restoreAllMocks());

async function setUp(options: BrokerWorldOptions = {}, fields: ConnectFields = {}) {
  const world = await BrokerWorld.start({ isWhole: true, ...options });
  const stored = await world.connect("stored", durable);
  stored.subscribe("t", { qos: 2 });
  const p = await world.connect("p", { cleanStart: true, ...fields });
  await world.advance(100);
  stored.take();
  const recorded = vi.spyOn(PublishPath.prototype, "recordBatch");
  const say = async (...packets: Packet[]): Promise<string[]> => {
    p.say(...packets);
    await world.advance(100);
    return p.take();
  };
  const batches = () => recorded.mock.calls.map(([{ qos, topics }]) => `${topics.length} q${qos}`);
  const delivered = () => stored.take().map((line) => line.replace(/^publish t | #.*/g, ""));
  return { world, p, say, batches, delivered };
}

const exactly = (payload: string, id: number): Packet => publishing("t", payload, { qos: 2, id });
const release = (packetId: number): Packet => ({
  type: "pubrel",
  packetId,
  reasonCode: 0,
  properties: {},
});

test("publishes at QoS 2 of one read are one batch, and stay at QoS 2", async () => {
  const { world, say, batches, delivered } = await setUp();
  const live = await world.connect("live");
  live.subscribe("t", { qos: 2 });
  await world.advance(100);
  live.take();
  expect(await say(exactly("a", 7), exactly("b", 3))).toEqual(["pubrec #7", "pubrec #3"]);
  expect(batches()).toEqual(["2 q2"]);
  expect(delivered()).toEqual(["a q2", "b q2"]);
  expect(live.take()).toEqual(["publish t a q2 #1", "publish t b q2 #2"]);
  expect(world.broker.counters).toMatchObject({ publishesQos1: 0, publishesQos2: 2 });
});

test("the ids of a batch are taken until their PUBREL", async () => {
  const { say, delivered } = await setUp();
  await say(exactly("a", 1), exactly("b", 2));
  expect(await say(release(1), release(9))).toEqual(["pubcomp #1", "pubcomp #9 0x92"]);
  expect(await say(exactly("c", 1), exactly("b", 2))).toEqual(["pubrec #1", "pubrec #2"]);
  expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
});

test("an id that comes twice in one read is stored once, and so is each beside it", async () => {
  const { say, delivered } = await setUp();
  const answers = await say(exactly("a", 1), exactly("b", 2), exactly("a", 1), exactly("c", 3));
  expect(answers).toEqual(["pubrec #1", "pubrec #2", "pubrec #1", "pubrec #3"]);
  expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
});

test("a PUBREL right behind its batch is answered when that is durable", async () => {
  const { world, p, say } = await setUp();
  world.store.keepsAnswers = true;
  expect(await say(exactly("a", 1), exactly("b", 2), release(1))).toEqual([]);
  for (const kept of world.store.kept) kept.commit();
  await world.advance();
  expect(p.take()).toEqual(["pubrec #1", "pubrec #2", "pubcomp #1"]);
});

test("a batch has one QoS", async () => {
  const { say, batches, delivered } = await setUp();
  const answers = await say(exactly("a", 1), publishing("t", "b", { id: 2 }), exactly("c", 3));
  expect(answers).toEqual(["pubrec #1", "puback #2", "pubrec #3"]);
  expect(batches()).toEqual(["1 q2", "1 q1", "1 q2"]);
  expect(delivered()).toEqual(["a q2", "b q1", "c q2"]);
});

test("the id of a message that is refused in a batch is free, and no other", async () => {
  const { world, say, delivered } = await setUp();
  const error = storeErrors.entryTooLarge({ sizeBytes: 2, limitBytes: 1 });
  world.store.fate = ({ frame }) => (frame.at(-1) === 0x21 ? { error, when: "later" } : undefined);
  const answers = await say(exactly("a", 1), exactly("!", 2));
  expect(answers).toEqual(["pubrec #1", expect.stringMatching(/^pubrec #2 0x[89]/)]);
  await say(exactly("a", 1), exactly("b", 2));
  expect(delivered()).toEqual(["a q2", "b q2"]);
});

test("a batch holds its slots of the Receive Maximum until PUBCOMP", async () => {
  const { say } = await setUp({ mqtt: { receiveMaximum: 3 } });
  await say(exactly("a", 1), exactly("b", 2), exactly("c", 3));
  await say(release(1));
  expect(await say(exactly("d", 4))).toEqual(["pubrec #4"]);
  expect(await say(exactly("e", 5))).toEqual([expect.stringMatching(/^disconnect 0x93/)]);
});

test("of a run beyond the Receive Maximum those within it are stored", async () => {
  const { say, delivered } = await setUp({ mqtt: { receiveMaximum: 2 } });
  const answers = await say(exactly("a", 1), exactly("b", 2), exactly("c", 3));
  expect(answers).toEqual([expect.stringMatching(/^disconnect 0x93/)]);
  expect(delivered()).toEqual(["a q2", "b q2"]);
});

test("no run is above the Maximum QoS", async () => {
  const { say, delivered } = await setUp({ mqtt: { maximumQos: 1 } });
  const answers = await say(exactly("a", 1), exactly("b", 2));
  expect(answers).toEqual([expect.stringMatching(/^disconnect 0x9b/)]);
  expect(delivered()).toEqual([]);
});

test("what is not stored at QoS 2 goes one by one", async () => {
  const { say } = await setUp();
  const unwanted = [1, 1, 2].map((id) => publishing("nobody", "x", { qos: 2, id }));
  expect(await say(...unwanted)).toEqual(["pubrec #1 0x10", "pubrec #1", "pubrec #2 0x10"]);
});

test.each(["50020000", "62020000", "70020000", "60020001"])(
  "an ack of QoS 2 without an id, or with wrong flags, is a fault: %s",
  async (hex) => {
    const { world, p } = await setUp();
    p.bytes(Buffer.from(hex, "hex"));
    await world.advance(100);
    expect(p.take()).toEqual([expect.stringMatching(/^disconnect 0x8[12]/)]);
  },
);

test("bare acks of QoS 2 keep a connection alive", async () => {
  const { world, p, say } = await setUp({}, { keepAliveS: 2 });
  for (let round = 0; round < 4; round++) {
    await world.advance(2000);
    await say(release(1));
  }
  expect(p.isClosed).toBe(false);
});

describe("of a durable publisher", () => {
  const lasting = { ...durable, cleanStart: false };
  const ids = (count: number): number[] => Array.from({ length: count }, (_, n) => n + 1);

  test("the publishes of a read are one item of the log, and so are its PUBRELs", async () => {
    const { say, delivered } = await setUp({}, lasting);
    const cooked = vi.spyOn(Shard.prototype, "cook");
    const all = ids(50);
    const publishes = all.map((id) => exactly(`m${id}`, id));
    expect(await say(...publishes)).toEqual(all.map((id) => `pubrec #${id}`));
    expect(await say(...all.map(release))).toEqual(all.map((id) => `pubcomp #${id}`));
    // Writes of session state have no count.
    expect(cooked.mock.calls.flatMap(([{ count }]) => count ?? [])).toEqual([50, 50]);
    expect(delivered()).toHaveLength(50);
  });

  test("PUBRELs and publishes of one read keep their order", async () => {
    const { say, delivered } = await setUp({}, lasting);
    const [first, second] = [
      ["a", "b"],
      ["c", "d"],
    ].map((all) => all.map((text, at) => exactly(text, at + 1)));
    const answers = await say(
      ...first!,
      release(1),
      release(2),
      ...second!,
      release(9),
      release(2),
    );
    expect(answers.join()).toBe(
      "pubrec #1,pubrec #2,pubcomp #1,pubcomp #2,pubrec #1,pubrec #2,pubcomp #9 0x92,pubcomp #2",
    );
    expect(delivered()).toEqual(["a q2", "b q2", "c q2", "d q2"]);
  });

  test.each(["kill", "power"] as const)("what is acked by the read outlives %s", async (death) => {
    const { world, p, say } = await setUp({}, lasting);
    await say(exactly("a", 1), exactly("b", 2));
    p.say(release(1), release(2), exactly("c", 3), exactly("d", 4));
    await world.clock.runUntil(
      () => p.lines.includes("pubcomp #1") && p.lines.includes("pubrec #4"),
    );
    await world.crash(death);
    const again = await world.connect("p", lasting);
    again.say(exactly("e", 1), exactly("f", 2), exactly("c", 3), exactly("d", 4));
    const stored = await world.connect("stored", durable);
    await world.advance(100);
    expect(world.broker.counters).toMatchObject({ publishesStored: 2, publishesRepeated: 2 });
    const payloads = stored.take().flatMap((line) => /^publish t (.)/.exec(line)?.[1] ?? []);
    expect(payloads.join("")).toBe("abcdef");
  });

  test("a PUBREL of an unknown id is answered before the fault behind it", async () => {
    const { say } = await setUp({ mqtt: { maximumQos: 1 } }, lasting);
    const answers = await say(release(9), exactly("a", 1));
    expect(answers).toEqual(["pubcomp #9 0x92", expect.stringMatching(/^disconnect 0x9b/)]);
  });

  test("no PUBCOMP leaves before the releases of its read are durable", async () => {
    const { world, p, say } = await setUp({}, lasting);
    await say(exactly("a", 1), exactly("b", 2));
    const asked = vi.spyOn(LogShard.prototype, "releaseRun").mockReturnValue(true);
    expect(await say(release(1), release(2))).toEqual([]);
    asked.mock.calls[0]![2](undefined);
    await world.advance();
    expect(p.take()).toEqual(["pubcomp #1", "pubcomp #2"]);
  });

  test("none leaves, where they go one by one and one of them fails", async () => {
    const { say } = await setUp({}, lasting);
    await say(exactly("a", 1), exactly("b", 2));
    const error = storeErrors.failed({ reason: "a test" });
    vi.spyOn(LogShard.prototype, "releaseRun").mockReturnValue(false);
    vi.spyOn(LogShard.prototype, "release").mockImplementationOnce((_, done) => done(error, false));
    expect(await say(release(1), release(2))).toEqual([expect.stringMatching(/^disconnect 0x83/)]);
  });

  test("what is held back of a batch has its evidence when it is tried again", async () => {
    const { world, say, delivered } = await setUp({}, lasting);
    const error = storeErrors.bufferFull({ limitBytes: 1 });
    let tries = 0;
    world.store.fate = () => (++tries <= 2 ? { error, when: "later" } : undefined);
    await say(exactly("a", 1), exactly("b", 2));
    await world.advance(1000);
    expect((await say(exactly("a", 1), exactly("b", 2))).join()).toBe(
      "pubrec #1,pubrec #2,pubrec #1,pubrec #2",
    );
    expect(delivered()).toEqual(["a q2", "b q2"]);
  });

  test("a repeat in a batch, of which only the store knows, is not delivered", async () => {
    const { world, say } = await setUp({}, lasting);
    const live = await world.connect("live");
    live.subscribe("t", { qos: 0 });
    await say(exactly("a", 1));
    const [first] = world.store.appended;
    world.store.append(
      { ...first!, evidence: { ...first!.evidence!, packetId: 3 } },
      () => undefined,
    );
    await world.advance();
    live.take();
    expect(await say(exactly("b", 2), exactly("a", 3))).toEqual(["pubrec #2", "pubrec #3"]);
    expect(live.take()).toEqual(["publish t b q0"]);
    expect(world.broker.counters).toMatchObject({ publishesStored: 2, publishesRepeated: 1 });
  });

  describe("a PUBREL does not overtake a publish of its id that waits", () => {
    /** What is said behind `slow` waits until `goOn`. */
    async function setUpSlow(level: 4 | 5 = 4) {
      const all = await setUp({}, { ...lasting, level });
      const { store } = all.world;
      const append = store.append.bind(store);
      const spy = vi.spyOn(store, "append").mockImplementationOnce(() => undefined);
      const unwanted = publishing("nobody", "x", { qos: 2, id: 9 });
      return { ...all, slow: [unwanted, unwanted], goOn: () => append(...spy.mock.calls[0]!) };
    }

    test("a repeat would be stored as new, and the next message taken for a repeat", async () => {
      const { say, delivered, slow, goOn } = await setUpSlow();
      expect(await say(exactly("a", 1), ...slow, exactly("a", 1))).toEqual(["pubrec #1"]);
      await say(release(1));
      goOn();
      expect(await say()).toEqual(["pubrec #9", "pubrec #9", "pubrec #1", "pubcomp #1"]);
      await say(exactly("b", 1));
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test("nor when it is said before PUBREC, and the id is used again at once", async () => {
      const { say, delivered, slow, goOn } = await setUpSlow();
      await say(...slow, exactly("a", 1), release(1), exactly("b", 1), release(1), exactly("c", 1));
      goOn();
      expect(await say()).toHaveLength(7);
      await say(exactly("c", 1));
      expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
    });

    test("nor does one that is said again overtake the first", async () => {
      const { say, slow, goOn } = await setUpSlow(5);
      await say(exactly("a", 1), exactly("b", 2), ...slow, exactly("a", 1));
      await say(release(1), release(2));
      await say(release(2));
      goOn();
      expect((await say()).slice(3, 5)).toEqual(["pubcomp #1", "pubcomp #2"]);
    });

    test.each([lasting, {}])("nor a repeat that waits for a hook: %j", async (fields) => {
      const answers: Array<(isAllowed: boolean) => void> = [];
      const authorizePublish = () => new Promise<boolean>((answer) => answers.push(answer));
      const { say, delivered } = await setUp({ hooks: [{ authorizePublish }] }, fields);
      const allowNext = () => {
        answers.shift()!(true);
        return say();
      };
      await say(exactly("a", 1), exactly("a", 1));
      expect(await allowNext()).toEqual(["pubrec #1"]);
      const said = [...(await say(release(1))), ...(await allowNext())];
      expect(said).toEqual(["pubrec #1", "pubcomp #1"]);
      await say(exactly("b", 1));
      await allowNext();
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test.each([lasting, {}])("nor its message itself, before the hook: %j", async (fields) => {
      const hooks = [{ authorizePublish: async () => true }];
      const { say, delivered } = await setUp({ hooks }, fields);
      expect(await say(exactly("a", 1), release(1))).toEqual(["pubrec #1", "pubcomp #1"]);
      await say(exactly("b", 1), exactly("b", 1), release(1), exactly("c", 1), release(1));
      await say(exactly("d", 1));
      expect(delivered()).toEqual(["a q2", "b q2", "c q2", "d q2"]);
    });

    test("what waits for the hook behind a PUBREL that waits is no repeat", async () => {
      const answers: Array<(isAllowed: boolean) => void> = [];
      const authorizePublish = () => new Promise<boolean>((answer) => answers.push(answer));
      const { say, delivered } = await setUp({ hooks: [{ authorizePublish }] }, lasting);
      await say(exactly("a", 1), exactly("a", 1), release(1), exactly("b", 1));
      for (const packets of [[release(1)], [], []]) {
        answers.shift()!(true);
        await say();
        await say(...packets);
      }
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test("nor does one that is said again overtake a repeat that waits for the hook", async () => {
      const answers: Array<(isAllowed: boolean) => void> = [];
      const authorizePublish = () => new Promise<boolean>((answer) => answers.push(answer));
      const { say, delivered } = await setUp({ hooks: [{ authorizePublish }] }, lasting);
      await say(exactly("a", 1), exactly("a", 1), release(1));
      for (const packets of [[release(1)], [exactly("b", 1)], []]) {
        answers.shift()!(true);
        await say();
        await say(...packets);
      }
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test("it is released all the same when its client has gone meanwhile", async () => {
      const { world, p, say, delivered, slow, goOn } = await setUpSlow();
      await say(exactly("a", 1), ...slow, exactly("a", 1));
      await say(release(1), { type: "disconnect", reasonCode: 0, properties: {} });
      expect(p.isClosed).toBe(true);
      goOn();
      const again = await world.connect("p", lasting);
      again.say(exactly("b", 1));
      await world.advance(100);
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });
  });

  describe.each([
    ["in a batch", {}],
    ["by itself", { hooks: [{ authorizePublish: () => true }] }],
  ])("a release waits for a publish of its id that may be tried again, %s", (_, options) => {
    const error = storeErrors.bufferFull({ limitBytes: 1 });

    test("which would take the id for good, and the next message be lost", async () => {
      const { world, p, say, delivered } = await setUp(options, lasting);
      let tries = 0;
      world.store.fate = () => (++tries <= 2 ? { error, when: "later" } : undefined);
      const answers = await say(exactly("a", 1), exactly("b", 2), release(2));
      await world.advance(1000);
      expect([...answers, ...p.take()]).toEqual(["pubrec #1", "pubrec #2", "pubcomp #2"]);
      await say(exactly("c", 2));
      expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
    });

    test("also for one that stands behind what the store has refused at once", async () => {
      const { world, say, delivered } = await setUp(options, lasting);
      let tries = 0;
      world.store.fate = () => (++tries === 2 ? { error, when: "at_once" } : undefined);
      await say(exactly("a", 1), exactly("b", 2), exactly("c", 3), release(3));
      await world.advance(1000);
      await say(exactly("d", 3));
      expect(delivered()).toEqual(["a q2", "b q2", "c q2", "d q2"]);
    });

    test("also for one right behind what the store has taken of its batch", async () => {
      const { world, say, delivered } = await setUp(options, lasting);
      world.store.fate = () => undefined;
      const append = world.store.append.bind(world.store);
      const spy = vi.spyOn(world.store, "append");
      spy.mockImplementationOnce(append).mockImplementationOnce(() => undefined);
      await say(exactly("a", 1), exactly("b", 2));
      await say(release(2));
      spy.mock.calls[1]![1](error, undefined);
      await world.advance(1000);
      await say(exactly("c", 2));
      expect(delivered()).toEqual(["a q2", "b q2", "c q2"]);
    });

    test("also when that fails a second time", async () => {
      const { world, say, delivered } = await setUp(options, lasting);
      let tries = 0;
      world.store.fate = () => (++tries <= 2 ? { error, when: "later" } : undefined);
      await say(exactly("a", 1), release(1));
      await world.advance(1000);
      await say(exactly("b", 1));
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test("and for a repeat, which would be stored as new", async () => {
      const { world, p, say, delivered } = await setUp(options, { ...lasting, level: 4 });
      await say(exactly("a", 1));
      let tries = 0;
      world.store.fate = () => (++tries === 1 ? { error, when: "later" } : undefined);
      const answers = await say(exactly("a", 1), release(1));
      await world.advance(1000);
      expect([...answers, ...p.take()]).toEqual(["pubrec #1", "pubcomp #1"]);
      await say(exactly("b", 1));
      expect(delivered()).toEqual(["a q2", "b q2"]);
    });

    test("what comes under the id meanwhile is a new message, and is retained", async () => {
      const { world, say, delivered } = await setUp(options, lasting);
      const retained = publishing("t", "b", { qos: 2, id: 1, retain: true });
      await say(exactly("a", 1), release(1), retained, retained);
      expect(delivered()).toEqual(["a q2", "b q2"]);
      expect(world.broker.counters.publishesRetained).toBe(1);
    });
  });

  test("a client that never pauses has batches again after a repeat", async () => {
    const { world, p, batches } = await setUp({ syncMs: 2 }, { ...lasting, level: 4 });
    p.say(exactly("a", 1));
    await world.advance(100);
    p.say(exactly("a", 1), release(1));
    for (let round = 1; round <= 20; round++) {
      await world.advance(1);
      p.say(exactly("b", 2 * round), exactly("c", 2 * round + 1));
    }
    await world.advance(100);
    expect(batches().filter((batch) => batch === "2 q2").length).toBeGreaterThan(15);
  });

  test("a publish that a hook refuses behind the PUBREL of its id is no repeat", async () => {
    const hooks = [
      { authorizePublish: (_: unknown, { topic }: { topic: string }) => topic === "t" },
    ];
    const { say } = await setUp({ hooks }, lasting);
    await say(exactly("a", 1));
    const answers = await say(release(1), publishing("closed", "b", { qos: 2, id: 1 }));
    expect(answers).toEqual(["pubcomp #1", "pubrec #1 0x87"]);
  });

  test("PUBRELs on both sides of a publish that waits for a hook are answered in place", async () => {
    const { say } = await setUp({ hooks: [{ authorizePublish: async () => true }] }, lasting);
    await say(exactly("a", 1), exactly("b", 2));
    const answers = await say(release(1), exactly("c", 3), release(2));
    expect(answers).toEqual(["pubcomp #1", "pubrec #3", "pubcomp #2"]);
  });
});
