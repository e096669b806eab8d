// One shard lags at a node whose other shards are current, and which all others reach.

import { expect, onTestFinished, test, vi } from "vitest";
import type { ConnectPacket } from "../../src/mqtt/index.ts";
import { Calls } from "../../src/node/embed/calls.ts";
import { readHistory } from "../../src/node/embed/history.ts";
import { InsideFace } from "../../src/node/embed/inside.ts";
import { groupKeys } from "../../src/session/keys.ts";
import { storeError } from "../support/fake-store.ts";
import { group, sessionsAt } from "../support/group-cluster.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const meta = 1;
const clean = { cleanStart: true, properties: {} } as const;
const narrow = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
const metrics = { name: "metrics", shards: 1, topics: ["m/#"] };
const unsubscribe = { type: "unsubscribe", packetId: 2, filters: [group], properties: {} } as const;

/** `late` does not lead the shard that `shardIn` names. */
async function start(seed: string, shardIn: (store: Store) => number) {
  const cluster = new MqttCluster(seed, { mqtt: { restartGrace: "2s" } });
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { clock, machines } = cluster;
  // Leaderships are spread.
  await clock.advance(8_000);
  const { store } = machines[0]!.parts!;
  const shard = shardIn(store);
  const leads = ({ parts }: MqttMachine) =>
    Number(parts!.member!.host.group(shard)?.role === "leader");
  const [leader, other, late] = machines.toSorted((one, next) => leads(next) - leads(one));
  /** A client id whose state is not in that shard. */
  const idOf = (name: string): string =>
    store.state(name).number === shard ? idOf(`${name}x`) : name;
  return { cluster, clock, shard, idOf, leader: leader!, other: other!, late: late! };
}

type Store = NonNullable<MqttMachine["parts"]>["store"];

const retain = (client: SimClient, topic: string, text: string) =>
  client.ask(publishPacket(topic, text, 1, { retain: true }), "puback");

test.each([
  ["lacks its entry", "entry", "late"],
  ["lacks its database", "database", "late"],
  ["knows a newer database for it than the first did", "database", "other"],
] as const)(
  "a will that has gone out is not repeated by a node that %s",
  async (_, lacked, deaf) => {
    const started = await start("will", (store) =>
      lacked === "entry" ? store.shardOf("state", "one") : meta,
    );
    const { cluster, clock, shard, leader, other, late } = started;
    const watcher = await SimClient.connect(leader, "watcher", clean);
    await watcher.ask(subscribePacket("state", 1), "suback");
    const will = {
      topic: "state",
      payload: Buffer.from("gone"),
      qos: 1,
      retain: true,
      properties: {},
    };
    const one = await SimClient.connect(other, "one", { will } as Partial<ConnectPacket>);
    // Its node dies before it has removed the mark.
    const state = other.parts!.store.state("one");
    const write = state.write.bind(state);
    vi.spyOn(state, "write").mockImplementation((rows, ...rest) => {
      if (!rows.some(({ key, value }) => key.startsWith("fire/") && !value)) write(rows, ...rest);
    });
    const hear = started[deaf].deafen(shard);
    if (lacked === "database") {
      await clock.complete(
        leader.parts!.store.operator.createDatabase({ ...metrics, topics: ["state"] }),
      );
    }
    one.drop();
    await clock.runUntil(() => watcher.payloads("state").length > 0);
    await retain(await SimClient.connect(leader, "operator", clean), "state", "replaced");
    cluster.moveLeader("one", late);
    await clock.runUntil(() => cluster.leaderOf("one") === late, 1_000);
    other.die("kill");
    await clock.advance(4_000);
    hear();
    other.begin();
    await clock.advance(20_000);
    const { retained } = sessionsAt(leader);
    expect((await clock.complete(retained.get("state")))?.publisher).toBe("operator");
    expect(watcher.payloads("state")).toEqual(["gone", "replaced"]);
    expect(
      await clock.complete(leader.parts!.store.state("one").list("fire/", { countMax: 1 })),
    ).toEqual([]);
  },
);

test("a member gets what is stored where its node has not heard that the group has ended", async () => {
  const started = await start("ended", (store) => store.state(group).number);
  const { clock, shard, idOf, leader, late } = started;
  const last = await SimClient.connect(leader, idOf("last"));
  await last.ask(subscribePacket(group, 1), "suback");
  await clock.advance(1_000);
  const hear = late.deafen(shard);
  await last.ask(unsubscribe, "unsuback");
  await clock.advance(3_000);
  expect(sessionsAt(leader).sharedGroups.list({}, { countMax: 1 }).groups).toEqual([]);

  const member = await SimClient.connect(late, idOf("member"), clean);
  await member.ask(subscribePacket(group, 1), "suback");
  const publisher = await SimClient.connect(late, idOf("publisher"), clean);
  const acked = await publisher.ask(publishPacket("t", "m", 1), "puback");
  expect(acked).toMatchObject({ reasonCode: 0 });
  hear();
  await clock.advance(5_000);
  expect(member.payloads("t")).toEqual(["m"]);
});

test("so it does where the group has ended while its node was cut off", async () => {
  const started = await start("ended afar", (store) => store.state(group).number);
  const { cluster, clock, shard, idOf, leader, late } = started;
  const [last, reader] = [
    await SimClient.connect(leader, "last"),
    await SimClient.connect(leader, "r"),
  ];
  await last.ask(subscribePacket(group, 1), "suback");
  await reader.ask(subscribePacket("t", 1), "suback");
  const member = await SimClient.connect(late, idOf("member"), clean);
  await member.ask(subscribePacket(group, 1), "suback");
  await reader.ask(publishPacket("t", "before", 1), "puback");
  await clock.advance(1_000);
  const [heal, hear] = [cluster.cut(late), late.deafen(shard)];
  await clock.advance(5_000);
  await last.ask(unsubscribe, "unsuback");
  await clock.advance(5_000);
  heal();
  await cluster.settled();
  await clock.advance(1_000);
  await reader.ask(publishPacket("t", "after", 1), "puback");
  await clock.advance(500);
  hear();
  await clock.advance(5_000);
  expect(member.payloads("t").at(-1)).toBe("after");
});

test.each(["has come", "was reached anew"])(
  "and where the end was on its way when the member %s",
  async (how) => {
    const started = await start("ending", (store) => store.state(group).number);
    const { cluster, clock, shard, idOf, leader, late } = started;
    const last = await SimClient.connect(leader, idOf("last"));
    await last.ask(subscribePacket(group, 1), "suback");
    const member = await SimClient.connect(late, idOf("member"), clean);
    const publisher = await SimClient.connect(late, idOf("publisher"), clean);
    let heal: (() => void) | undefined;
    if (how === "was reached anew") {
      await member.ask(subscribePacket(group, 1), "suback");
      heal = cluster.cut(late);
      // The dealer stays when leaders are made even.
      vi.spyOn(leader.stateGroup(group)!, "transfer").mockReturnValue();
    }
    // The dealer has decided, and its next write takes its time.
    const state = leader.parts!.store.state(group);
    const write = state.write.bind(state);
    let end: (() => void) | undefined;
    vi.spyOn(state, "write").mockImplementation((rows, ...rest) => {
      if (end !== undefined || rows[0]?.key !== groupKeys(group).claim) write(rows, ...rest);
      else end = () => write(rows, ...rest);
    });
    await last.ask(unsubscribe, "unsuback");
    await clock.runUntil(() => end !== undefined, 20_000);
    if (heal === undefined) await member.ask(subscribePacket(group, 1), "suback");
    else heal();
    await cluster.settled();
    await publisher.ask(publishPacket("t", "passes a barrier", 1), "puback");
    await clock.advance(500);

    const hear = late.deafen(shard);
    end!();
    await clock.advance(500);
    expect(sessionsAt(leader).sharedGroups.list({}, { countMax: 1 }).groups).toEqual([]);
    await publisher.ask(publishPacket("t", "m", 1), "puback");
    hear();
    await clock.advance(2_000);
    expect(member.payloads("t").at(-1)).toBe("m");
  },
);

test("evidence that a removal has left in an unknown database is not that of a later session", async () => {
  const { clock, leader, late } = await start("evidence", () => meta);
  const reader = await SimClient.connect(leader, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const hear = late.deafen(meta);
  await clock.complete(leader.parts!.store.operator.createDatabase(metrics));
  const first = await SimClient.connect(leader, "p");
  await first.ask(publishPacket("m/1", "first", 2), "pubrec");
  await SimClient.connect(late, "p", { cleanStart: true });
  expect(late.parts!.store.operator.databases()).toHaveLength(3);
  hear();
  const later = await SimClient.connect(leader, "p");
  await later.ask(publishPacket("m/1", "second", 2), "pubrec");
  await clock.advance(500);
  expect(reader.payloads("m/1")).toEqual(["first", "second"]);
});

test("nor does it keep that database from being dropped", async () => {
  const { clock, leader, other, late } = await start("left", () => meta);
  const { operator } = other.parts!.store;
  const reader = await SimClient.connect(leader, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const hear = late.deafen(meta);
  await clock.complete(leader.parts!.store.operator.createDatabase(metrics));
  const first = await SimClient.connect(leader, "p");
  await first.ask(publishPacket("m/1", "first", 2), "pubrec");
  await SimClient.connect(late, "p", { cleanStart: true });
  hear();
  const later = await SimClient.connect(leader, "p");
  await later.ask(publishPacket("m/1", "second", 2), "pubrec");
  await expect(clock.complete(operator.dropDatabase("metrics"))).rejects.toThrow(" 1 publishes");
  await later.ask({ type: "pubrel", packetId: 1, reasonCode: 0, properties: {} }, "pubcomp");
  await clock.complete(operator.dropDatabase("metrics"));
});

test("a node whose `messages` lags drops no database that a repeat may need", async () => {
  const started = await start("repeatable", (store) => store.shardOf("t", "p"));
  const { clock, shard, leader, late } = started;
  await clock.complete(leader.parts!.store.operator.createDatabase(metrics));
  const reader = await SimClient.connect(leader, "reader");
  await reader.ask(subscribePacket("m/#", 1), "suback");
  const p = await SimClient.connect(leader, "p");
  clock.schedule(1_000, late.deafen(shard));
  await p.ask(publishPacket("m/1", "once", 2), "pubrec");
  const drop = late.parts!.store.operator.dropDatabase("metrics");
  await expect(clock.complete(drop)).rejects.toThrow(" 1 publishes");
});

/** Only `late` does not know the database of the message that waits for `s`, whose window is full. */
async function unknownDatabase(seed: string) {
  const { clock, leader, late } = await start(seed, () => meta);
  const s = await SimClient.connect(late, "s", narrow);
  await s.ask(subscribePacket("#", 1), "suback");
  s.isMute = true;
  const p = await SimClient.connect(leader, "p");
  await p.ask(publishPacket("t", "fills the window", 1), "puback");
  const hear = late.deafen(meta);
  await clock.complete(leader.parts!.store.operator.createDatabase(metrics));
  await clock.advance(3_000);
  await p.ask(publishPacket("m/1", "waits", 1), "puback");
  expect(late.parts!.store.operator.databases()).toHaveLength(3);
  clock.schedule(500, hear);
  return { clock, leader, late, s };
}

test("a purge takes the backlog in a database that the node of its client does not know yet", async () => {
  const { clock, leader, s } = await unknownDatabase("purge");
  const { inspector } = sessionsAt(leader);
  await clock.complete(inspector.purge({ clientId: "s" }, { countMax: 1, dryRun: false }));
  s.drop();
  const back = await SimClient.connect(leader, "s");
  await clock.advance(5_000);
  expect([...s.payloads("m/1"), ...back.payloads("m/1")]).toEqual([]);
});

test("the history of a program has what was acked in such a database", async () => {
  const { clock, late } = await unknownDatabase("history");
  const parts = { store: late.parts!.store, clock, calls: new Calls(), lost: () => undefined };
  expect(await clock.complete(Array.fromAsync(readHistory(parts, "m/#", {})))).toHaveLength(1);
});

test("a program reads the retained message that was acked last", async () => {
  const { clock, shard, idOf, leader, late } = await start(
    "inside",
    (store) => store.state("t").number,
  );
  const p = await SimClient.connect(leader, idOf("p"));
  await retain(p, "t", "old");
  clock.schedule(500, late.deafen(shard));
  await retain(p, "t", "new");
  const { store, broker } = late.parts!;
  const inside = new InsideFace({ store, broker: broker!, clock });
  expect((await clock.complete(inside.retained("t")))?.payload.toString()).toBe("new");
});

test("what takes the place of a large retained message is read when its node has caught up", async () => {
  const started = await start("replaced", (store) => store.state("t").number);
  const { clock, shard, idOf, leader, late } = started;
  const p = await SimClient.connect(leader, idOf("p"));
  await retain(p, "t", "x".repeat(100_000));
  const first = await SimClient.connect(leader, idOf("s"));
  first.isMute = true;
  await first.ask(subscribePacket("t", 1), "publish");
  await clock.advance(1_000);
  first.drop();
  // At QoS 0: the cursor brings neither.
  const put = async (text: string): Promise<void> => {
    p.say(publishPacket("t", text, 0, { retain: true }));
    await clock.advance(1_000);
  };
  await put("old");
  const hear = late.deafen(shard);
  await put("new");
  const second = await SimClient.connect(late, idOf("s"));
  await clock.advance(500);
  hear();
  await clock.advance(5_000);
  expect(second.payloads("t")).toEqual(["new"]);
});

test("retained messages stay owed at such a node where a SUBSCRIBE for them again is refused", async () => {
  const started = await start("refused", (store) => store.stateShards.at(-1)!.number);
  const { clock, shard, idOf, leader, late } = started;
  const many = Array.from({ length: 20 }, (_, at) => `t/${at}`);
  const isEarly = (topic: string) => late.parts!.store.state(topic).number !== shard;
  const added = many.find((topic) => !isEarly(topic))!;
  const p = await SimClient.connect(leader, idOf("p"));
  const hear = late.deafen(shard);
  for (const topic of [...many.filter(isEarly), added]) await retain(p, topic, "kept");
  const first = await SimClient.connect(leader, idOf("s"), narrow);
  first.isMute = true;
  await first.ask(subscribePacket("t/#", 1), "publish");

  const second = await SimClient.connect(late, idOf("s"));
  const state = late.parts!.store.state(idOf("s"));
  const write = state.write.bind(state);
  vi.spyOn(state, "write").mockImplementation((rows, guards, done, admission) => {
    if (!rows.some(({ key }) => key.startsWith("sub"))) write(rows, guards, done, admission);
    else clock.soon(() => done(storeError("STORE_LIMIT_REACHED", "limit"), 0));
  });
  second.say(subscribePacket("t/#", 1));
  await clock.advance(500);
  hear();
  await clock.advance(5_000);
  expect(second.received).toContainEqual(expect.objectContaining({ reasonCodes: [0x97] }));
  expect(second.payloads(added)).toEqual(["kept"]);
});

test("a will that waits for a database without a leader holds up no other, and goes out", async () => {
  const { cluster, clock, leader } = await start(
    "leaderless",
    (store) => store.state("one").number,
  );
  const { store } = leader.parts!;
  await clock.complete(store.operator.createDatabase(metrics));
  const watcher = await SimClient.connect(leader, "watcher", clean);
  await watcher.ask(subscribePacket("state", 1), "suback");
  const connect = (id: string, willDelayS: number) => {
    const will = { topic: "state", payload: Buffer.from(id), qos: 1, retain: false } as const;
    return SimClient.connect(leader, id, { will: { ...will, properties: { willDelayS } } });
  };
  const besideId = [..."abcdefgh"].find((id) => store.state(id) === store.state("one"))!;
  const [one, beside] = [await connect("one", 0), await connect(besideId, 2)];
  const hears = cluster.machines.map((each) => each.deafen(store.shardOf("m/1", "one")));
  // Its writer is open by then.
  vi.spyOn(store, "append").mockImplementationOnce((_, done) =>
    done(storeError("STORE_FATE_UNKNOWN", "retry"), undefined),
  );
  one.drop();
  await clock.advance(20_000);
  beside.drop();
  await clock.advance(4_000);
  expect(watcher.payloads("state")).toEqual([besideId]);
  for (const hear of hears) hear();
  await clock.advance(10_000);
  expect(watcher.payloads("state")).toEqual([besideId, "one"]);
});

test.each([
  ["a barrier", 0],
  ["other groups", 64],
])("a former dealer that waits for %s deals nothing of a group that ended", async (_, count) => {
  const started = await start(
    "deposed",
    (store) => store.stateShards.find((each) => each !== store.state(group))!.number,
  );
  const { cluster, clock, shard, idOf, leader, late } = started;
  cluster.moveLeader(group, late);
  await clock.runUntil(() => cluster.leaderOf(group) === late, 1_000);
  const last = await SimClient.connect(leader, idOf("last"));
  const { store } = leader.parts!;
  const names = Array.from({ length: 2_000 }, (_, at) => `$share/${at}/other`);
  const others = names.filter((name) => store.state(name) === store.state(group)).slice(0, count);
  const first = await SimClient.connect(leader, idOf("first"));
  for (const name of others) await first.ask(subscribePacket(name, 1), "suback");
  first.drop();
  await last.ask(subscribePacket(group, 1), "suback");
  last.drop();
  await clock.advance(100);
  const publisher = await SimClient.connect(leader, idOf("publisher"), clean);
  await publisher.ask(publishPacket("t", "backlog", 1), "puback");
  const member = await SimClient.connect(late, idOf("member"), clean);

  // It begins to end the groups, and is at that when another takes its place.
  late.deafen(shard);
  for (const name of ["first", "last"]) {
    await SimClient.connect(leader, idOf(name), clean);
    await clock.advance(300);
  }
  cluster.moveLeader(group, leader);
  await clock.runUntil(() => leader.stateGroup(group)?.role === "leader", 1_000);
  cluster.cut(late);
  const groups = () => sessionsAt(leader).sharedGroups.list({}, { countMax: 1 }).groups;
  await clock.runUntil(() => groups().length === 0, 4_000);
  member.say(subscribePacket(group, 1));
  await clock.advance(3_000);
  expect(member.payloads("t")).toEqual([]);
});

test("what waits from before a group's start comes, though it has been routed anew", async () => {
  const started = await start("rerouted", (store) => store.state(group).number);
  const { clock, shard, idOf, leader, late } = started;
  const reader = await SimClient.connect(leader, idOf("reader"));
  await reader.ask(subscribePacket("t", 1), "suback");
  const member = await SimClient.connect(late, idOf("member"), clean);
  await member.ask(subscribePacket(group, 1), "suback");
  const hear = late.deafen(shard);
  await reader.ask(publishPacket("t", "m", 1), "puback");
  const durable = await SimClient.connect(leader, idOf("durable"));
  await durable.ask(subscribePacket(group, 1), "suback");
  await clock.complete(leader.parts!.store.operator.createDatabase({ ...metrics, topics: ["t"] }));
  await clock.advance(200);
  hear();
  await clock.advance(2_000);
  expect(member.payloads("t")).toEqual(["m"]);
});

test("a durable member whose node shows a former start loses no turns of others", async () => {
  const started = await start("turns", (store) => store.state(group).number);
  const { clock, shard, idOf, leader, late } = started;
  const last = await SimClient.connect(leader, idOf("last"));
  await last.ask(subscribePacket(group, 1), "suback");
  await last.ask(subscribePacket("t", 1), "suback");
  await clock.advance(1_000);
  const hear = late.deafen(shard);
  await last.ask(unsubscribe, "unsuback");
  await clock.advance(1_000);
  const member = await SimClient.connect(leader, idOf("member"), clean);
  await member.ask(subscribePacket(group, 1), "suback");

  // The leader is slow to make the group anew.
  const state = leader.parts!.store.state(group);
  const write = state.write.bind(state);
  vi.spyOn(state, "write").mockImplementation((...all) => {
    clock.schedule(300, () => write(...all));
  });
  const durable = await SimClient.connect(late, idOf("durable"));
  durable.say(subscribePacket(group, 1));
  await clock.advance(100);
  for (const text of ["1", "2"]) await last.ask(publishPacket("t", text, 1), "puback");
  await clock.advance(2_000);
  hear();
  await clock.advance(2_000);
  expect([...member.payloads("t"), ...durable.payloads("t")].sort()).toEqual(["1", "2"]);
});

test("what waited there for members that have left does not come again in a later group", async () => {
  const started = await start("waited", (store) => store.state(group).number);
  const { clock, shard, idOf, leader, late } = started;
  const first = await SimClient.connect(leader, idOf("first"));
  await first.ask(subscribePacket(group, 1), "suback");
  const member = await SimClient.connect(late, idOf("member"), clean);
  await member.ask(subscribePacket(group, 1), "suback");
  const hear = late.deafen(shard);
  for (const text of ["1", "2"]) await first.ask(publishPacket("t", text, 1), "puback");
  await clock.advance(100);
  expect([...first.payloads("t"), ...member.payloads("t")].sort()).toEqual(["1", "2"]);
  member.drop();
  await first.ask(unsubscribe, "unsuback");
  await clock.advance(1_000);
  expect(sessionsAt(leader).sharedGroups.list({}, { countMax: 1 }).groups).toEqual([]);

  const next = await SimClient.connect(late, idOf("next"), clean);
  await next.ask(subscribePacket(group, 1), "suback");
  hear();
  await clock.advance(2_000);
  expect(next.payloads("t")).toEqual([]);
});

test.each(["all others", "the dealer"])(
  "QoS 2 that waited at a node cut off from %s does not come again behind the end of its group",
  async (cut) => {
    const qos = 2;
    const started = await start("given up", (store) => store.state(group).number);
    const { cluster, clock, shard, idOf, leader, other, late } = started;
    const first = await SimClient.connect(leader, idOf("first"));
    await first.ask(subscribePacket(group, qos), "suback");
    const member = await SimClient.connect(late, idOf("member"), clean);
    await member.ask(subscribePacket(group, qos), "suback");
    const publisher = await SimClient.connect(other, idOf("publisher"), clean);
    const hear = late.deafen(shard);
    const heals = [hear];
    if (cut === "the dealer") {
      heals.push(cluster.cut(late, [leader]));
      await clock.advance(3_000);
    }
    for (const packetId of [1, 2]) {
      publisher.say(publishPacket("t", `${packetId}`, qos, { packetId }));
    }
    const got = () => [...first.payloads("t"), ...member.payloads("t")].sort();
    await clock.runUntil(() => got().length === 2, 20_000);
    await clock.advance(100);
    if (cut === "all others") heals.push(cluster.cut(late));
    first.say(unsubscribe);
    const groups = () => sessionsAt(leader).sharedGroups.list({}, { countMax: 1 }).groups;
    await clock.runUntil(() => groups().length === 0, 30_000);
    await clock.advance(1_000);
    for (const heal of heals) heal();
    await clock.advance(10_000);
    expect(got()).toEqual(["1", "2"]);
    await (await SimClient.connect(other, idOf("keeper"))).ask(subscribePacket("t", 1), "suback");
    publisher.say(publishPacket("t", "3", qos, { packetId: 3 }));
    await clock.advance(1_000);
    expect(got()).toEqual(["1", "2", "3"]);
  },
);
