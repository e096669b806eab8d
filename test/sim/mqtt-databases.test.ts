// Clients of a simulated cluster whose databases come and go, also at a node that is late to know it
// (docs/decisions/098-databases-on-a-cluster.md).

import { afterEach, expect, test, vi } from "vitest";
import { owedReaders } from "../../src/session/index.ts";
import type { PublisherClaim } from "../../src/store/index.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";
import { appendRequest } from "../support/store-calls.ts";

const metrics = { name: "metrics", shards: 2, topics: ["m/#"] };
const pubrel = { type: "pubrel", packetId: 1, reasonCode: 0, properties: {} } as const;
const at = (machine: MqttMachine) => machine.parts!.store.operator;

let cluster: MqttCluster | undefined;
afterEach(() => cluster?.end());

async function start(seed: string) {
  cluster = new MqttCluster(seed);
  await cluster.start();
  const { clock, machines } = cluster;
  await clock.advance(8_000);
  const leads = (each: MqttMachine) => Number(each.parts!.member!.host.group(1)?.role === "leader");
  const [a, b, c] = machines.toSorted((one, other) => leads(other) - leads(one));
  return { clock, a: a!, b: b!, c: c! };
}

/** `c` hears nothing of `meta` until a moment after `soon` is called; meanwhile the database is made. */
async function startLate(seed: string) {
  const started = await start(seed);
  const { clock, a, c } = started;
  const deaf = vi.spyOn(c.parts!.member!.host.group(1)!, "receive").mockReturnValue();
  // Its readiness is not to hide what is looked for: it goes on knowing a leader.
  const still = vi.spyOn(c.parts!.member!.host.group(1)!, "tick").mockReturnValue();
  await clock.complete(at(a).createDatabase(metrics));
  await clock.advance(5_000);
  const soon = (): void => {
    expect(at(c).databases()).toHaveLength(3);
    for (const spy of [deaf, still]) clock.schedule(500, () => spy.mockRestore());
  };
  return { ...started, soon };
}

async function sendOnce(writer: SimClient, text: string): Promise<void> {
  expect(await writer.ask(publishPacket("m/1", text, 2), "pubrec")).toMatchObject({
    reasonCode: 0,
  });
  await writer.ask(pubrel, "pubcomp");
}

test("connected clients lose and double nothing while a database is made, and go on after its drop", async () => {
  const { clock, a, b, c } = await start("connected");
  const reader = await SimClient.connect(b, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const writer = await SimClient.connect(c, "writer");
  const sent: string[] = [];
  const send = (): Promise<void> => {
    sent.push(`number ${sent.length}`);
    return sendOnce(writer, sent.at(-1)!);
  };
  await send();
  const [made, begunMs] = [at(a).createDatabase(metrics), clock.elapsedMs()];
  const shard = () => c.parts!.store.shardOf("m/1", "writer");
  while (!at(c).databases()[3]?.shards.includes(shard()) && sent.length < 500) await send();
  for (let left = 3; left > 0; left--) await send();
  // No election timeout is waited for.
  expect(clock.elapsedMs() - begunMs).toBeLessThan(1_500);
  await clock.complete(made);
  await clock.advance(500);
  await clock.complete(at(b).dropDatabase("metrics"));
  await clock.advance(500);
  await send();
  await clock.advance(1_000);
  expect(reader.payloads("m/1").sort()).toEqual(sent.toSorted());
  const again = await SimClient.connect(a, "reader");
  await send();
  await clock.advance(1_000);
  expect(again.payloads("m/1")).toEqual(sent.slice(-1));
});

test("a node that is late refuses a drop for the hold and the backlogs at other nodes", async () => {
  const { clock, a, b, c, soon } = await startLate("needed");
  for (const [name, filter] of [
    ["away", "m/#"],
    ["member", "$share/g/m/#"],
    ["other", "n/#"],
  ]) {
    const client = await SimClient.connect(b, name!);
    await client.ask(subscribePacket(filter!, 1), "suback");
    b.parts!.broker!.clients.kick(name!);
  }
  await clock.advance(500);
  await sendOnce(await SimClient.connect(a, "writer"), "unread");
  await clock.complete(at(a).hold("audit", { database: "metrics" }));
  soon();
  const { store } = c.parts!;
  const owedIn = (shards: readonly number[]) => owedReaders(store, shards);
  await expect(clock.complete(at(c).dropDatabase("metrics", { owedIn }))).rejects.toThrow(
    "hold audit, 1 sessions and 1 shared groups",
  );
  await clock.complete(at(c).dropDatabase("metrics", { owedIn, force: true }));
  expect(store.counters).toMatchObject({ databasesForced: 1, backlogsForced: 2 });
});

test("a forced drop is counted by all who had a backlog there, at whichever node", async () => {
  const { clock, a, b, c } = await start("told");
  await clock.complete(at(a).createDatabase(metrics));
  const small = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
  for (const [machine, name, filter] of [
    [b, "away", "m/#"],
    [b, "member", "$share/g/m/#"],
    [b, "other", "n/#"],
    [b, "slow", "m/#"],
    [c, "slow here", "m/#"],
  ] as const) {
    const client = await SimClient.connect(machine, name, small);
    await client.ask(subscribePacket(filter, 1), "suback");
    if (name.startsWith("slow")) client.isMute = true;
    else machine.parts!.broker!.clients.kick(name);
  }
  await clock.advance(500);
  const writer = await SimClient.connect(a, "writer");
  for (const text of ["1", "2", "3"]) await sendOnce(writer, text);
  await writer.ask(publishPacket("n/1", "kept", 1), "puback");
  const sessionsAt = (machine: MqttMachine) => machine.parts!.broker!.sessions;
  const giveUp = (shards: readonly number[]) => sessionsAt(c).inspector.giveUp(shards);
  await clock.complete(at(c).dropDatabase("metrics", { giveUp, force: true }));
  await clock.advance(2_000);
  await SimClient.connect(a, "away");
  const other = await SimClient.connect(a, "other");
  await clock.advance(2_000);
  const lost = sessionsAt(a).inspector.list({ dropped: true }, { countMax: 9 });
  const { sessions: told } = await clock.complete(lost);
  expect(told.map(({ clientId, dropped }) => [clientId, dropped])).toEqual([
    ["away", 3],
    ["slow", 3],
    ["slow here", 3],
  ]);
  const missed = [a, b, c].flatMap(({ events }) => events);
  expect(missed.filter(({ event }) => event === "session.group_missed")).toHaveLength(1);
  expect(other.payloads("n/1")).toEqual(["kept"]);
});

test("a forced drop is counted by a session whose node has just died", async () => {
  const { clock, a, b, c } = await start("orphan");
  await clock.complete(at(a).createDatabase(metrics));
  const client = await SimClient.connect(b, "orphan");
  await client.ask(subscribePacket("m/#", 1), "suback");
  b.die("kill");
  await clock.advance(4_000);
  const writer = await SimClient.connect(a, "writer");
  for (const text of ["1", "2", "3"]) await sendOnce(writer, text);
  const { inspector } = c.parts!.broker!.sessions;
  const giveUp = (shards: readonly number[]) => inspector.giveUp(shards);
  await clock.complete(at(c).dropDatabase("metrics", { giveUp, force: true }));
  await SimClient.connect(c, "orphan");
  expect(await clock.complete(inspector.get("orphan"))).toMatchObject({ dropped: 3 });
});

test("a publish at QoS 2 stops a drop until it is released", async () => {
  const { clock, a, b, c } = await start("unreleased");
  await clock.complete(at(a).createDatabase(metrics));
  const reader = await SimClient.connect(b, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const writer = await SimClient.connect(a, "writer");
  await writer.ask(publishPacket("m/1", "once", 2), "pubrec");
  const drop = () => clock.complete(at(c).dropDatabase("metrics"));
  await expect(drop()).rejects.toThrow("1 publishes at QoS 2");
  await writer.ask(pubrel, "pubcomp");
  await drop();
});

test("a session goes on where it was at a node that does not know the database yet", async () => {
  const { clock, a, c, soon } = await startLate("resume");
  const reader = await SimClient.connect(a, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const writer = await SimClient.connect(a, "writer");
  await sendOnce(writer, "acked");
  await clock.advance(500);
  reader.isMute = true;
  await sendOnce(writer, "in flight");
  await clock.advance(500);
  soon();
  const again = await SimClient.connect(c, "reader");
  await clock.advance(3_000);
  expect(again.payloads("m/1")).toEqual(["in flight"]);
});

test.each(["m/#", "$share/g/m/#"])(
  "%s gets nothing of before its SUBSCRIBE at such a node",
  async (filter) => {
    const { clock, a, c, soon } = await startLate("subscribe");
    const other = await SimClient.connect(a, "other");
    await other.ask(subscribePacket("m/+", 1), "suback");
    await sendOnce(other, "before");
    const reader = await SimClient.connect(c, "reader");
    soon();
    await reader.ask(subscribePacket(filter, 1), "suback");
    await sendOnce(other, "after");
    await clock.advance(4_000);
    expect(reader.payloads("m/1")).toEqual(["after"]);
  },
);

test("a packet id that is released at such a node is free in the database too", async () => {
  const { clock, a, c, soon } = await startLate("release");
  const [first, second] = [a.parts!.store, c.parts!.store];
  const [former, next] = [1, 2].map((ownerEpoch) => ({ incarnation: 1, ownerEpoch }));
  const append = (store: typeof first, claim: PublisherClaim) => {
    const request = appendRequest("m/1", "x", {
      publisher: "p",
      evidence: { ...claim, packetId: 1 },
    });
    return clock.complete(
      new Promise((resolve) =>
        store.append(request, (error, outcome) => resolve(error ?? outcome?.kind)),
      ),
    );
  };
  await clock.complete(first.evidence.open("p", former!));
  expect(await append(first, former!)).toBe("stored");
  soon();
  await clock.complete(second.evidence.open("p", next!));
  await clock.complete(new Promise((resolve) => second.evidence.release("p", next!, 1, resolve)));
  await clock.advance(3_000);
  expect(await append(second, next!)).toBe("stored");
});

test("a client connects at a node that does not know of a drop yet", async () => {
  const { clock, a, c } = await start("late drop");
  await clock.complete(at(c).createDatabase(metrics));
  const deaf = vi.spyOn(c.parts!.member!.host.group(1)!, "receive").mockReturnValue();
  await clock.complete(at(a).dropDatabase("metrics"));
  await clock.advance(300);
  clock.schedule(500, () => deaf.mockRestore());
  const client = await SimClient.connect(c, "client");
  expect(await client.ask(subscribePacket("m/#", 1), "suback")).toMatchObject({ reasonCodes: [1] });
  await sendOnce(client, "one");
});

test.each(["m/#", "$share/g/m/#"])(
  "a backlog of %s keeps its order over changes of its route, also one that a node follows late",
  async (filter) => {
    const { clock, a, b, c, soon } = await startLate("order");
    const small = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
    const reader = await SimClient.connect(b, "reader", small);
    await reader.ask(subscribePacket(filter, 1), "suback");
    reader.drop();
    await clock.advance(500);
    const writer = await SimClient.connect(c, "writer");
    const sent: string[] = [];
    const send = async (): Promise<void> => {
      for (let left = 5; left > 0; left--) {
        sent.push(`number ${sent.length}`);
        await writer.ask(publishPacket("m/1", sent.at(-1)!, 1), "puback");
      }
    };
    await send();
    soon();
    await clock.advance(5_000);
    await send();
    const again = await SimClient.connect(b, "reader", small);
    await clock.advance(2_000);
    expect(again.payloads("m/1")).toEqual(sent.splice(0));
    again.drop();
    await clock.advance(500);
    await send();
    await clock.complete(at(a).alterDatabase("metrics", { topics: [] }));
    await clock.advance(2_000);
    await send();
    const moved = await SimClient.connect(a, "reader", small);
    await clock.advance(5_000);
    expect(moved.payloads("m/1")).toEqual(sent);
  },
);
