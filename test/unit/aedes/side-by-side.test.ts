// Calls of a persistence that do not wait for each other, as Aedes makes them.

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { CallbackPersistence } from "../../../src/aedes/index.ts";
import type { AedesClient, AedesPacket } from "../../../src/aedes/types.ts";
import { AedesMachine, type Host } from "../../support/aedes-host.ts";

let machine: AedesMachine;
let host: Host;

beforeEach(async () => {
  machine = new AedesMachine();
  host = await machine.start();
});

afterEach(() => machine.stop());

const packetOf = (text: string, messageId: number) =>
  ({ cmd: "publish", topic: "t", payload: Buffer.from(text), qos: 2, messageId }) as const;

async function keys(): Promise<string[]> {
  const entries = await host.store.state("aedes/default").list("aedes/", { countMax: 1_000 });
  return entries.map(({ key }) => key).filter((key) => !key.endsWith("/numbers"));
}

test("a body and its count go with the last user, however closely the answers follow", async () => {
  const { persistence } = host;
  const [a, b] = [{ id: "a" }, { id: "b" }];
  for (let ticks = 0; ticks < 30; ticks++) {
    const packet = { ...packetOf("m", 1), brokerId: "other", brokerCounter: ticks };
    await persistence.outgoingEnqueueCombi([{ clientId: "a" }, { clientId: "b" }], packet);
    for (const client of [a, b]) await persistence.outgoingUpdate(client, packet);
    const cleared = persistence.outgoingClearMessageId(a, { messageId: 1 });
    for (let tick = 0; tick < ticks; tick++) await Promise.resolve();
    await Promise.all([cleared, persistence.outgoingUpdate(b, { cmd: "pubrel", messageId: 1 })]);
    await persistence.outgoingClearMessageId(b, { messageId: 1 });
    expect(await keys()).toEqual([]);
  }
});

/** Resolves when Aedes may acknowledge it. */
function publish(text: string, messageId: number): Promise<unknown> {
  const packet = packetOf(text, messageId) as never;
  return new Promise((done) => host.aedes.authorizePublish({ id: "p" } as never, packet, done));
}

async function queued(): Promise<string[]> {
  const packets = await host.persistence.outgoingStream({ id: "away" }).toArray();
  return packets.map(({ payload }) => payload.toString());
}

test("a clean start forgets an id that is still being stored: its next use is no repeat", async () => {
  await host.persistence.addSubscriptions({ id: "away" }, [{ topic: "t", qos: 2 }]);
  await Promise.all([publish("old", 1), host.persistence.cleanIncoming({ id: "p" })]);
  await publish("new", 1);
  expect(await queued()).toEqual(["old", "new"]);
});

test("what comes while the ids of a clean session are removed is new, and stays known", async () => {
  await host.persistence.addSubscriptions({ id: "away" }, [{ topic: "t", qos: 2 }]);
  for (let id = 1; id <= 40; id++) await publish("old", id);
  await Promise.all([host.persistence.cleanIncoming({ id: "p" }), publish("new", 40)]);
  await publish("repeat", 40);
  expect((await queued()).slice(40)).toEqual(["new"]);
});

test("a clean start does not look at what other clients have under way", async () => {
  const { persistence } = host;
  const ids = Array.from({ length: 200 }, (_, index) => `p${index}`);
  const stored = ids.map((id) => persistence.incomingStorePacket({ id }, packetOf("m", 1)));
  const looks = vi.spyOn(String.prototype, "startsWith");
  const cleaned = persistence.cleanIncoming({ id: "p1" });
  const count = looks.mock.calls.length;
  looks.mockRestore();
  await Promise.all([...stored, cleaned]);
  expect(count).toBeLessThan(10);
  expect((await keys()).filter((key) => key.includes("/in/")).length).toBe(199);
});

test("with callbacks, one that never became ready can be destroyed, and its calls end", async () => {
  const persistence = new CallbackPersistence(host.persistence);
  const counted = persistence.countOffline();
  await Promise.all([counted, persistence.destroy()]);
  expect(host.store.refusal?.code).toBe("STORE_CLOSED");
});

// Aedes 2 emits `error` where it cannot end a session, which ends a program that does not listen.
test("subscriptions that no one entry of the log could name are all removed", async () => {
  const { persistence } = host;
  const client = { id: "c".repeat(30_000) };
  const add = (_: unknown, at: number) =>
    persistence.addSubscriptions(client, [{ topic: `t/${at}`, qos: 1 }]);
  await Promise.all(Array.from({ length: 100 }, add));
  await persistence.cleanSubscriptions(client);
  expect(await keys()).toEqual([]);
});

test("a SUBSCRIBE of many filters, of which one makes no key, leaves none behind", async () => {
  const topics = [...Array.from({ length: 500 }, (_, at) => `t/${at}`), "t".repeat(65_535)];
  const subscriptions = topics.map((topic) => ({ topic, qos: 1 }) as const);
  const added = host.persistence.addSubscriptions({ id: "c".repeat(300) }, subscriptions);
  await expect(added).rejects.toMatchObject({ code: "STORE_KEY_INVALID" });
  await host.persistence.storeRetained({ topic: "behind", payload: "" });
  expect((await keys()).length).toBe(0);
});

test("a publish that is too large leaves nothing in the queues of its many receivers", async () => {
  const receivers = Array.from({ length: 501 }, (_, at) => ({ clientId: `c${at}` }));
  const packet = { topic: "t", qos: 1, payload: Buffer.alloc(9 * 2 ** 20) } as const;
  const queuing = host.persistence.outgoingEnqueueCombi(receivers, packet);
  await expect(queuing).rejects.toMatchObject({ code: "STORE_ENTRY_TOO_LARGE" });
  await host.persistence.storeRetained({ topic: "behind", payload: "" });
  expect(await keys()).toEqual([]);
});

/** As Aedes notes a packet before it writes it; resolves with the id that it goes under. */
async function send(connection: AedesClient, queuedPacket: AedesPacket): Promise<number> {
  const packet = { ...queuedPacket, messageId: 1, writeCallback: () => undefined };
  await host.persistence.outgoingUpdate(connection, packet);
  return packet.messageId;
}

/** Sends until no free id is found, as to a client that has 65,535 unanswered; tells the ids. */
async function sendUntilAnIdRepeats(connection: AedesClient): Promise<number[]> {
  const ids: number[] = [];
  while (new Set(ids).size === ids.length) {
    const packet = { ...packetOf(`${ids.length}`, 0), brokerId: "b", brokerCounter: ids.length };
    await host.persistence.outgoingEnqueue({ clientId: "away" }, packet);
    ids.push(await send(connection, packet));
  }
  return ids;
}

const connectionOf = () => ({ id: "away", conn: {} }) as AedesClient;

test("of two messages under one id the answer ends the older, and the next connection the other", async () => {
  const { persistence } = host;
  const first = connectionOf();
  const ids = await sendUntilAnIdRepeats(first);
  for (const messageId of ids) await persistence.outgoingClearMessageId(first, { messageId });
  expect.soft(await queued()).toEqual([`${ids.length - 1}`]);
  const next = connectionOf();
  for await (const packet of persistence.outgoingStream(next)) {
    await persistence.outgoingClearMessageId(next, { messageId: await send(next, packet) });
  }
  expect(await keys()).toEqual([]);
});

test("a clean start discards both of two messages under one id", async () => {
  const { persistence } = host;
  await sendUntilAnIdRepeats(connectionOf());
  const clean = connectionOf();
  for await (const packet of persistence.outgoingStream(clean)) {
    await persistence.outgoingClearMessageId(clean, packet);
  }
  expect(await keys()).toEqual([]);
});

test("a message that Aedes drops in the place of sending it takes no other of its id along", async () => {
  const connection = connectionOf();
  await sendUntilAnIdRepeats(connection);
  const before = await queued();
  const name = { brokerId: "c", brokerCounter: 1 };
  const packet = { ...packetOf("dropped", 1), ...name, writeCallback: () => undefined };
  await host.persistence.outgoingEnqueue({ clientId: "away" }, packet);
  await host.persistence.outgoingUpdate(connection, packet);
  await host.persistence.outgoingClearMessageId(connection, packet);
  expect(await queued()).toEqual(before);
});

test("a message of another Aedes takes no id from one that is unanswered", async () => {
  const connection = connectionOf();
  const ids = await sendUntilAnIdRepeats(connection);
  await send(connection, { ...packetOf("foreign", 0), brokerId: "c", brokerCounter: 1 });
  await host.persistence.outgoingClearMessageId(connection, { messageId: 1 });
  expect((await queued()).slice(-2)).toEqual([`${ids.length - 1}`, "foreign"]);
});

test("the answer to a message that comes again ends no newer one that has its id by now", async () => {
  const { persistence } = host;
  const first = connectionOf();
  for (const messageId of await sendUntilAnIdRepeats(first)) {
    await persistence.outgoingClearMessageId(first, { messageId });
  }
  await send(first, { ...packetOf("newer", 0), brokerId: "c", brokerCounter: 1 });
  const next = connectionOf();
  const [older] = await persistence.outgoingStream(next).toArray();
  await persistence.outgoingClearMessageId(next, { messageId: await send(next, older) });
  expect(await queued()).toEqual(["newer"]);
});

test("two messages that another persistence had under one id are both ended by their answers", async () => {
  const { persistence } = host;
  for (const text of ["older", "newer"]) await persistence.restoreQueued("away", packetOf(text, 1));
  const connection = connectionOf();
  const ids: number[] = [];
  for await (const packet of persistence.outgoingStream(connection)) {
    ids.push(await send(connection, packet));
  }
  for (const messageId of ids) await persistence.outgoingClearMessageId(connection, { messageId });
  expect(await keys()).toEqual([]);
});
