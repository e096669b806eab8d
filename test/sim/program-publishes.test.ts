// What the program around publishes keeps its order, and waits for room, as a client's messages do.

import { expect, onTestFinished, test, vi } from "vitest";
import { turnMessagesMax } from "../../src/broker/portions.ts";
import { frameOf, type PublishOptions } from "../../src/node/embed/message.ts";
import { nodeErrors } from "../../src/node/errors.ts";
import { encodeGroup } from "../../src/session/core/records.ts";
import { groupKeys } from "../../src/session/keys.ts";
import { storeErrors } from "../../src/store/index.ts";
import { BrokerWorld, type BrokerWorldOptions } from "../support/broker-world.ts";
import { codeOf } from "../support/embedded.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { SimClient, subscribePacket } from "../support/sim-client.ts";

const quota = storeErrors.quotaExceeded({ group: "default", quotaBytes: 1 });

/** `kept/#` is stored for a session that is away; one in memory reads all. */
async function start(options: BrokerWorldOptions = {}) {
  const world = await BrokerWorld.start(options);
  const keeper = await world.connect("keeper", { level: 4, cleanStart: false });
  keeper.subscribe("kept/#", { qos: 1 });
  const reader = await world.connect("reader");
  reader.subscribe("#");
  await world.advance();
  const publisher = world.broker.createPublisher();
  const outcomes: unknown[] = [];
  let count = 0;
  const publish = (topic: string, how: PublishOptions = {}): void => {
    const at = count++;
    void codeOf(publisher.publish(frameOf(topic, `m${at}`, how))).then((code) => {
      outcomes[at] = code;
    });
  };
  const heard = () => reader.take().join().match(/m\d+/g) ?? [];
  return { world, publisher, publish, outcomes, heard };
}

test.each([0, 1, 2] as const)(
  "at QoS %i what is not retained passes nothing that is",
  async (qos) => {
    const { world, publish, outcomes, heard } = await start();
    for (const topic of ["live", "kept/a"]) {
      for (const retain of [true, false, true, false]) publish(topic, { qos, retain });
    }
    await world.advance();
    expect(heard()).toEqual(["m0", "m1", "m2", "m3", "m4", "m5", "m6", "m7"]);
    expect(outcomes).toEqual(Array(8).fill("fine"));
  },
);

test("it waits for room, and all that follows with it", async () => {
  const { world, publish, outcomes, heard } = await start();
  world.store.refusal = quota;
  publish("kept/a");
  publish("live", { qos: 0, retain: true });
  publish("live");
  await world.advance(5000);
  expect([outcomes, heard()]).toEqual([[], []]);

  world.store.refusal = undefined;
  for (const listener of world.store.listeners) listener();
  await world.advance();
  expect(heard()).toEqual(["m0", "m1", "m2"]);
  expect(outcomes).toEqual(["fine", "fine", "fine"]);
});

test("what has waited in vain is refused, at QoS 0 too, and the next waits no more", async () => {
  const { world, publish, outcomes, heard } = await start();
  world.store.refusal = quota;
  publish("kept/a");
  publish("live", { qos: 0, retain: true });
  publish("live");
  await world.advance(15_100);
  publish("live", { qos: 0, retain: true });
  await world.advance();
  expect(outcomes).toEqual([quota.code, quota.code, "fine", quota.code]);
  expect(heard()).toEqual(["m2"]);
});

test("a full group costs calls for others one wait, and none of them; with room it is waited for again", async () => {
  const { world, publish, outcomes } = await start();
  let isFull = true;
  const refusalOf = (topic?: string) => (isFull && topic === "kept/full" ? quota : undefined);
  vi.spyOn(world.store, "refusalOf").mockImplementation(refusalOf);
  vi.spyOn(world.store, "onceWritable").mockReturnValue(() => undefined);
  for (const waitMs of [15_500, 500]) {
    for (const name of ["full", "other"]) publish(`kept/${name}`);
    await world.advance(waitMs);
  }
  expect(outcomes).toEqual([quota.code, "fine", quota.code, "fine"]);
  for (isFull of [false, true]) {
    publish(isFull ? "kept/full" : "kept/other");
    await world.advance(1000);
  }
  expect(outcomes.slice(4)).toEqual(["fine"]);
});

test("a close waits as long as calls get on", async () => {
  const { world, publisher, publish, outcomes } = await start({ settings: { publishesMax: 10 } });
  world.store.keepsAnswers = true;
  for (let left = 2000; left > 0; left--) publish("kept/a");
  const closed = publisher.close(nodeErrors.closed());
  for (let left = 10; left > 0; left--) {
    await world.advance(3000);
    for (const { commit } of world.store.kept.splice(0)) commit();
  }
  await world.clock.complete(closed);
  expect(outcomes).toEqual(Array(2000).fill("fine"));
});

test("calls beyond the total are refused and counted, and taken again when others have ended", async () => {
  const settings = { inboundTotalBytesMax: 320 * 1024, publishesMax: 10 };
  const { world, publish, outcomes, heard } = await start({ settings });
  for (const round of [1, 2]) {
    const first = outcomes.length;
    for (let left = 400; left > 0; left--) publish("kept/a");
    await world.advance(5000);
    const taken = outcomes.slice(first).indexOf("BROKER_PUBLISHES_TOO_MANY");
    expect(taken).toBeGreaterThan(turnMessagesMax);
    expect(outcomes.slice(first).lastIndexOf("fine")).toBe(taken - 1);
    expect(heard()).toEqual(Array.from({ length: taken }, (_, at) => `m${first + at}`));
    const refused = outcomes.filter((outcome) => outcome !== "fine");
    expect([outcomes.length, refused.length]).toEqual([
      round * 400,
      world.broker.counters.publishesTooMany,
    ]);
  }
});

test("a message that is larger than the total is taken by itself", async () => {
  const { world, publish, outcomes } = await start({ settings: { inboundTotalBytesMax: 16 } });
  publish("kept/a");
  publish("kept/a");
  await world.advance();
  expect(outcomes).toEqual(["fine", "BROKER_PUBLISHES_TOO_MANY"]);
});

test("a store that has failed is not waited for", async () => {
  const { world, publish, outcomes } = await start();
  world.store.refusal = storeErrors.failed({ reason: "the disk is gone" });
  publish("kept/a");
  await world.advance();
  expect(outcomes).toEqual(["STORE_FAILED"]);
});

test("a loop of publishes that need no write gives the event loop its turns", async () => {
  const { world, publisher } = await start();
  let count = 0;
  let countAtTurn: number | undefined;
  world.clock.soon(() => {
    countAtTurn = count;
  });
  const loop = async (): Promise<void> => {
    for (; count < 1000; count++) await publisher.publish(frameOf("live", "m", { qos: 0 }));
  };
  const done = loop();
  for (let step = 0; step < 10_000; step++) await undefined;
  await world.clock.complete(done);
  expect(countAtTurn).toBe(turnMessagesMax);
});

test("a burst is given to the store as far as a client's is, and a close waits for all of it", async () => {
  const settings = { publishesMax: 10 };
  const { world, publisher, publish, outcomes } = await start({ settings, syncMs: 5 });
  for (let left = 1000; left > 0; left--) publish("kept/a");
  await world.advance(1);
  expect(world.store.appended).toHaveLength(turnMessagesMax);
  await world.clock.complete(publisher.close(nodeErrors.closed()));
  expect(outcomes).toEqual(Array(1000).fill("fine"));
});

test("a close ends what finds no room within its time", async () => {
  const { world, publisher, publish, outcomes, heard } = await start();
  world.store.refusal = quota;
  publish("live", { qos: 0, retain: true });
  for (let left = 299; left > 0; left--) publish("kept/a");
  await world.clock.complete(publisher.close(nodeErrors.closed()));
  await world.advance();
  expect(outcomes).toEqual(Array(300).fill("NODE_CLOSED"));
  expect(heard()).toEqual([]);
  expect(world.store.listeners.size).toBe(0);
});

test("on a cluster its messages are stored in the order of its calls", async () => {
  const cluster = new MqttCluster("program publishes");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const properties = { sessionExpiryS: 60 };
  const reader = await SimClient.connect(machines[1]!, "reader", { properties });
  await reader.ask(subscribePacket("t", 1), "suback");
  const { inside } = machines[0]!.node!;
  const payloads = Array.from({ length: 12 }, (_, at) => `m${at}`);
  const calls = payloads.map((one, at) => inside.publish("t", one, { retain: at % 2 === 0 }));
  await clock.complete(Promise.all(calls));
  await clock.advance(1000);
  expect(reader.payloads("t")).toEqual(payloads);
  expect(String((await clock.complete(inside.retained("t")))?.payload)).toBe("m10");
});

test("on a cluster the loops of two programs do not take each other over", async () => {
  const cluster = new MqttCluster("program loops");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const loops = [];
  for (const { node } of machines) loops.push(await clock.complete(node!.inside.subscribe("t")));
  await clock.advance(1000);
  await clock.complete(machines[0]!.node!.inside.publish("t", "m"));
  const firsts = await clock.complete(Promise.all(loops.map((loop) => loop.next())));
  expect(firsts.map(({ value }) => String(value?.payload))).toEqual(["m", "m", "m"]);
});

test("a member starts beside the row of a group whose filter is none", async () => {
  const cluster = new MqttCluster("program groups");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { machines, clock } = cluster;
  const name = "$share/g/";
  const writes = [{ key: groupKeys(name).claim, value: encodeGroup(name) }];
  const state = machines[0]!.node!.store.state(name);
  await clock.complete(new Promise((done) => state.write(writes, [], done)));
  const last = machines[2]!;
  await last.stop();
  last.begin();
  await clock.runUntil(() => last.node !== undefined || last.failure !== undefined);
  expect(last.failure).toBeUndefined();
  expect(last.events.map(({ event }) => event)).toContain("session.record_corrupt");
});
