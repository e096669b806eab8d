// Hooks that do not decide about publishes leave runs as they are, and still hear of each message.

import { expect, test, vi } from "vitest";
import { broadcastReceiversMin } from "../../../src/broker/fan-out.ts";
import type { Hooks } from "../../../src/broker/index.ts";
import { PublishQueue } from "../../../src/broker/publish-queue.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing, type RawMqtt } from "../../support/raw-mqtt.ts";

const payloadsOf = ({ packets }: RawMqtt): string =>
  packets.flatMap((each) => (each.type === "publish" ? [each.payload] : [])).join("");

/** `kept` is stored, `live` has a subscriber in memory. */
async function open(hooks: Hooks) {
  const world = await BrokerWorld.start({ isWhole: true, hooks: [hooks] });
  const keeper = await world.connect("keeper", { properties: { sessionExpiryS: 100 } });
  const reader = await world.connect("reader");
  keeper.subscribe("kept");
  reader.subscribe("live");
  const publisher = await world.connect("publisher");
  await world.advance(200);
  const send = (topics: readonly string[]): Promise<void> => {
    publisher.say(...topics.map((topic, n) => publishing(topic, `${n}`, { id: n + 1 })));
    return world.advance(200);
  };
  return { world, keeper, reader, send };
}

function listening(heard: string[]): NonNullable<Hooks["published"]> {
  return ({ clientId }, { topic, payload }) => void heard.push(`${clientId} ${topic} ${payload}`);
}

const four = (topic: string): string[] => [topic, topic, topic, topic];

test.each([
  ["are delivered at once", four("live")],
  ["nobody takes", four("nobody")],
  ["are stored", four("kept")],
  ["wait behind a write", ["kept", ...four("live")]],
  ["wait behind a write for nobody", ["kept", ...four("nobody")]],
])("messages that %s go as runs, and an observer hears each once, in order", async (_, topics) => {
  const heard: string[] = [];
  const { send } = await open({ published: listening(heard), authenticate: () => true });
  using single = vi.spyOn(PublishQueue.prototype, "publish");
  await send(topics);
  expect(single).not.toHaveBeenCalled();
  expect(heard).toEqual(topics.map((topic, n) => `publisher ${topic} ${n}`));
});

test("who begins to listen while a batch is written hears of it", async () => {
  const hooks: { published?: NonNullable<Hooks["published"]> } = {};
  const { world, send } = await open(hooks);
  world.store.keepsAnswers = true;
  await send(["kept", "kept"]);
  const heard: string[] = [];
  hooks.published = listening(heard);
  for (const kept of world.store.kept.splice(0)) kept.commit();
  await world.advance(200);
  expect(heard).toEqual(["publisher kept 0", "publisher kept 1"]);
});

test("a hook that decides about publishes is asked about each", async () => {
  const { keeper, reader, send } = await open({
    authorizePublish: (_client, { payload }) => Number(`${payload}`) % 2 === 0,
  });
  await send([...four("live"), ...four("kept")]);
  expect([payloadsOf(reader), payloadsOf(keeper)]).toEqual(["02", "46"]);
});

test("what still waits for a hook that was taken away is not overtaken", async () => {
  let decide = (_allows: boolean): void => undefined;
  const hooks: { authorizePublish?: () => Promise<boolean> } = {
    authorizePublish: () => new Promise((resolve) => (decide = resolve)),
  };
  const { world, reader } = await open(hooks);
  const publisher = await world.connect("other");
  publisher.publish("live", "a", { qos: 0 });
  await world.advance();
  delete hooks.authorizePublish;
  publisher.say(...["b", "c"].map((text) => publishing("live", text, { qos: 0 })));
  await world.advance();
  decide(true);
  await world.advance();
  expect(payloadsOf(reader)).toBe("abc");
});

test("a hook that decides about deliveries is asked about each of a run, also later", async () => {
  const { keeper, reader, send } = await open({
    authorizeForward: async (_client, { payload }) => Number(`${payload}`) % 2 === 1,
  });
  await send([...four("live"), ...four("kept")]);
  expect([payloadsOf(reader), payloadsOf(keeper)]).toEqual(["13", "57"]);
});

test("within a program a broadcast waits for no timer: its clock may stand still", async () => {
  const { world } = await open({});
  for (let n = 0; n < broadcastReceiversMin; n++) (await world.connect(`r${n}`)).subscribe("all");
  const publisher = await world.connect("sender");
  publisher.say(...[1, 2].map((id) => publishing("all", `${id}`, { id })));
  const { counters } = world.broker;
  while (counters.publishesQos1 === 0) await world.advance(0.1);
  expect(counters.deliveriesQos1).toBe(2 * broadcastReceiversMin);
});

test("a topic beyond ASCII is the same behind a hook that decides about it", async () => {
  const { world } = await open({ authorizePublish: () => true });
  const keeper = await world.connect("cook", { properties: { sessionExpiryS: 100 } });
  keeper.subscribe("küche/#");
  (await world.connect("oven")).publish("küche/t", "hot");
  await world.advance(200);
  expect(payloadsOf(keeper)).toBe("hot");
});
