// Shared groups with durable members at several nodes, on simulated machines (docs/decisions/096).

import { beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { Rights } from "../../src/broker/access.ts";
import type { ConnectPacket } from "../../src/mqtt/index.ts";
import { InsideFace } from "../../src/node/embed/inside.ts";
import { decodeAssigned, encodeAssigned, encodeUntold } from "../../src/session/core/records.ts";
import type { Qos } from "../../src/session/index.ts";
import { groupKeys, sessionKeys } from "../../src/session/keys.ts";
import { storeError } from "../support/fake-store.ts";
import { group, sessionsAt, startGroupCluster } from "../support/group-cluster.ts";
import type { MqttCluster, MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const inMemory = { cleanStart: true, properties: {} } as const;

let cluster: MqttCluster;
/** Leads the shard of the group at first. */
let dealer: MqttMachine;
/** Has the writer. */
let near: MqttMachine;
let far: MqttMachine;
let writer: SimClient;
let published: string[];

beforeEach(async () => {
  ({ cluster, dealer, near, far } = await startGroupCluster("shared", "8s"));
  writer = await SimClient.connect(near, "writer", inMemory);
  published = [];
});

async function join(at: MqttMachine, id: string, qos: Qos, more: Partial<ConnectPacket> = {}) {
  const client = await SimClient.connect(at, id, more);
  const suback = await client.ask(subscribePacket(group, qos), "suback");
  expect(suback).toMatchObject({ reasonCodes: [qos] });
  return client;
}

function nextPublish(qos: 0 | 1 | 2) {
  const text = `${published.length}`.padStart(3, "0");
  const packetId = published.push(text);
  return publishPacket("t", text, qos, qos === 0 ? {} : { packetId });
}

async function publish(count: number, qos: 1 | 2 = 2): Promise<void> {
  for (let left = count; left > 0; left--) {
    const ack = await writer.ask(nextPublish(qos), qos === 1 ? "puback" : "pubrec");
    expect(ack).toMatchObject({ reasonCode: 0 });
  }
}

const got = (...clients: SimClient[]) => clients.flatMap((client) => client.payloads("t"));
const until = (done: () => boolean) => cluster.clock.runUntil(done, 40_000);
const groupsAt = (at: MqttMachine) => sessionsAt(at).sharedGroups.list({}, { countMax: 9 }).groups;

async function expectEachOnce(...clients: SimClient[]): Promise<void> {
  await until(() => got(...clients).length >= published.length);
  await cluster.clock.advance(2_500);
  expect(got(...clients).sort()).toEqual(published);
}

/** Rounds to `far` go wrong from the next one with a message on; the logs are not touched. */
function spoilRounds(lost: "round" | "report") {
  const { channel } = dealer.parts!.member!;
  const ask = channel.ask.bind(channel);
  const to = far.parts!.member!.channel.node;
  let isSpoiled = false;
  return vi.spyOn(channel, "ask").mockImplementation(async (node, kind, bytes, timeoutMs) => {
    if (node !== to || kind !== "group.round") return ask(node, kind, bytes, timeoutMs);
    if (!isSpoiled) {
      isSpoiled = Buffer.from(bytes).includes("writer");
      if (!isSpoiled) return ask(node, kind, bytes, timeoutMs);
      if (lost === "report") await ask(node, kind, bytes, timeoutMs);
    }
    throw new Error("lost");
  });
}

test("members at all nodes take turns, durable or in memory, and every node shows the group", async () => {
  const members = [
    await join(dealer, "one", 2),
    await join(near, "two", 1),
    await join(far, "three", 2, inMemory),
  ];
  await publish(6);
  // QoS 0 does not wait for a member that is binding a message.
  await until(() => got(...members).length === 6);
  for (let left = 3; left > 0; left--) writer.say(nextPublish(0));
  await expectEachOnce(...members);
  expect(members.map((member) => got(member).length)).toEqual([3, 3, 3]);
  for (const machine of cluster.machines) {
    const figures = { durable: true, connectedMembers: 3, durableMembers: 2, backlog: false };
    expect(groupsAt(machine)).toMatchObject([figures]);
  }
});

test("the backlog outlives its dealer, and goes in order to the first member that is back", async () => {
  (await join(dealer, "one", 2)).drop();
  (await join(near, "two", 2)).drop();
  await publish(5);
  dealer.die("power");
  await publish(5);
  const back = await SimClient.connect(far, "one");
  await expectEachOnce(back);
  expect(got(back)).toEqual(published);
});

test("a new dealer gives QoS 1 to a member at QoS 0 where no other is there, and drops QoS 2", async () => {
  (await join(near, "away", 2)).drop();
  await publish(2, 1);
  await publish(1, 2);
  await publish(1, 1);
  // The dealer reserves for what waits.
  await cluster.clock.advance(1_000);
  dealer.die("power");
  const low = await join(far, "low", 0, inMemory);
  await until(() => got(low).length === 3);
  expect(got(low)).toEqual(["000", "001", "003"]);
  const dropped = [near, far].map((at) => sessionsAt(at).counters.groupMessagesDropped);
  expect(dropped.sort()).toEqual([0, 1]);
});

test("QoS 1 that was not acked at a node that dies goes to another member, with DUP", async () => {
  const mute = await join(far, "mute", 1);
  mute.isMute = true;
  await publish(2, 1);
  const other = await join(near, "other", 1);
  expect(got(mute)).toEqual(published);
  far.die("power");
  await expectEachOnce(other);
  expect(other.received.at(-1)).toMatchObject({ dup: true });
});

// DUP speaks of one client's PUBLISH (3.3.1.1), and this one has had no other.
test("QoS 1 that a cut-off node sends late is a first attempt, though another member has had it", async () => {
  const late = await join(far, "late", 2);
  // Its session cannot bind the first, and the second waits behind that.
  const shard = far.parts!.store.state("late");
  const write = shard.write.bind(shard);
  const held: Array<Parameters<typeof write>> = [];
  const holding = vi.spyOn(shard, "write").mockImplementation((...call) => void held.push(call));
  writer.say(nextPublish(2), nextPublish(1));
  await cluster.clock.advance(200);
  const heal = cluster.cut(far, [dealer]);
  const other = await join(near, "other", 2);
  await until(() => got(other).length > 0);
  expect(got(late)).toEqual([]);
  heal();
  holding.mockRestore();
  for (const call of held) write(...call);
  await until(() => got(late).length === 2);
  const dups = (client: SimClient) =>
    client.received.flatMap((one) => (one.type === "publish" && one.qos === 1 ? [one.dup] : []));
  expect([dups(other), dups(late)]).toEqual([[true], [false]]);
});

test("what waits for a member whose window stays full goes to another", async () => {
  const properties = { sessionExpiryS: 60, receiveMaximum: 2 };
  const slow = await join(far, "slow", 2, { properties });
  const other = await join(near, "other", 2);
  await publish(12);
  await expectEachOnce(slow, other);
  expect(got(slow)).toHaveLength(2);
});

test("what is too large for a member at one node goes to a member at another", async () => {
  const properties = { sessionExpiryS: 60, maximumPacketSize: 100 };
  await join(far, "small", 1, { properties });
  const other = await join(near, "other", 1);
  published.push("x".repeat(200));
  writer.say(publishPacket("t", published[0]!, 1));
  await expectEachOnce(other);
});

test("QoS 2 that a member may have bound goes to another only when its owner is fenced", async () => {
  await join(far, "one", 2);
  const other = await join(near, "other", 2);
  spoilRounds("round");
  await publish(1);
  await cluster.clock.advance(2_000);
  expect(got(other)).toEqual([]);
  far.die("kill");
  await expectEachOnce(other);
});

test.each(["completes it at another node", "discards its session"])(
  "QoS 2 of which the dealer has not heard goes to nobody else when its member %s",
  async (how) => {
    const one = await join(far, "one", 2);
    const other = await join(near, "other", 2);
    spoilRounds("report");
    // For a while the dealer cannot read the session either.
    const shard = dealer.parts!.store.state("one");
    const blind = vi.spyOn(shard, "barrier").mockRejectedValue(new Error("no quorum"));
    cluster.clock.schedule(1_500, () => blind.mockRestore());
    await publish(1);
    await one.has("pubrel");
    const again = await SimClient.connect(near, "one", how.startsWith("disc") ? inMemory : {});
    expect(again.received[0]).toMatchObject({ reasonCode: 0 });
    again.say({ type: "pubcomp", packetId: 1, reasonCode: 0, properties: {} });
    await expectEachOnce(one, again, other);
  },
);

test.each(["round", "report"] as const)(
  "QoS 2 for a member in memory comes once though the %s is lost and the dealer dies",
  async (lost) => {
    const one = await join(far, "one", 2, inMemory);
    (await join(near, "other", 2)).drop();
    await cluster.clock.advance(100);
    spoilRounds(lost);
    await publish(1);
    await cluster.clock.advance(100);
    expect(got(one)).toHaveLength(lost === "round" ? 0 : 1);
    dealer.die("kill");
    await publish(1);
    await expectEachOnce(one);
  },
);

test("QoS 2 in the hands of a member in memory ends with its node, and is counted", async () => {
  (await join(near, "other", 2)).drop();
  const one = await join(far, "one", 2, inMemory);
  await publish(1);
  await one.has("publish");
  const other = await SimClient.connect(near, "other");
  far.die("kill");
  await until(() => [dealer, near].some((at) => sessionsAt(at).counters.groupMessagesDropped > 0));
  await expectEachOnce(one, other);
  expect(groupsAt(near)).toMatchObject([{ inFlight: 0 }]);
});

test("rounds of a former dealer that come late are refused", async () => {
  const rounds = spoilRounds("round");
  await join(near, "other", 2).then((other) => other.drop());
  const one = await join(far, "one", 2, inMemory);
  await publish(1);
  await cluster.clock.advance(100);
  const late = rounds.mock.calls.filter(([, kind]) => kind === "group.round");
  cluster.moveLeader(group, near);
  await one.has("publish");
  rounds.mockRestore();
  for (const round of late) {
    await cluster.clock.complete(dealer.parts!.member!.channel.ask(...round));
  }
  await expectEachOnce(one);
});

test("a group that becomes durable under traffic deals each message once", async () => {
  // Somebody else has them stored all along.
  await (await SimClient.connect(near, "reader")).ask(subscribePacket("t", 1), "suback");
  const one = await join(far, "one", 2, inMemory);
  const two = await SimClient.connect(near, "two");
  // Its replica hears of the group late.
  const heal = cluster.cut(far, [dealer]);
  cluster.clock.schedule(400, heal);
  two.say(subscribePacket(group, 2));
  for (let left = 40; left > 0; left--) {
    writer.say(nextPublish(2));
    await cluster.clock.advance(left > 10 ? 2 : 50);
  }
  await expectEachOnce(one, two);
});

test("rows as a node by itself leaves them are dealt from: no start, and no holder", async () => {
  const one = await join(far, "one", 2);
  spoilRounds("round");
  await publish(1);
  await cluster.clock.advance(100);
  await publish(2);
  const keys = groupKeys(group);
  const rewritten = near.parts!.store.state(group).transact(async (rows) => {
    const [row] = await rows.list(keys.outPrefix, 1);
    const { holder: _, ...record } = decodeAssigned(row!.value);
    rows.put(row!.key, encodeAssigned(record));
    rows.delete(keys.start);
  });
  await cluster.clock.complete(rewritten);
  dealer.die("kill");
  await expectEachOnce(one);
});

test("a group ends with its last member, leaves no row, and begins anew at the tail", async () => {
  const one = await join(far, "one", 1);
  one.isMute = true;
  await publish(2, 1);
  // Of the time when its node was by itself.
  const state = near.parts!.store.state(group);
  const untold = state.transact(async (tx) => tx.put(groupKeys(group).untold, encodeUntold(5)));
  await cluster.clock.complete(untold);
  await SimClient.connect(near, "one", inMemory);
  await until(() => cluster.machines.every((machine) => groupsAt(machine).length === 0));
  const rows = state.list("group/", { countMax: 9 });
  expect(await cluster.clock.complete(rows)).toEqual([]);
  expect(await writer.ask(nextPublish(1), "puback")).toMatchObject({ reasonCode: 0x10 });
  published = [];
  const two = await join(far, "two", 1);
  await publish(1, 1);
  await expectEachOnce(two);
});

test("a loop at another node than the dealer's hears what its group loses, once", async () => {
  const { clock } = cluster;
  const { operator } = dealer.parts!.store;
  await clock.complete(operator.createDatabase({ name: "d", shards: 1, topics: ["t"] }));
  await clock.advance(3_000);
  const inside = new InsideFace({ store: far.parts!.store, clock, broker: far.parts!.broker! });
  const join = () => clock.complete(inside.subscribe(group, { name: "n" }));
  await clock.complete((await join()).close());
  await publish(5, 1);
  await clock.advance(1_000);
  await clock.complete(operator.dropDatabase("d", { force: true }));
  const messages = await join();
  await clock.advance(10_000);
  expect(messages.lostCount).toBe(5);
});

test("a group that is ending does not end under a new member", async () => {
  const one = await join(far, "one", 1);
  const shard = dealer.parts!.store.state(group);
  const write = shard.write.bind(shard);
  let goOn: (() => void) | undefined;
  const slow = vi.spyOn(shard, "write").mockImplementation((...all) => {
    goOn = () => write(...all);
  });
  one.say({ type: "unsubscribe", packetId: 2, filters: [group], properties: {} });
  await until(() => goOn !== undefined);
  slow.mockRestore();
  const two = await join(near, "two", 1);
  await publish(2, 1);
  goOn?.();
  await expectEachOnce(two);
});

test.each([[["cursor"]], [["ids"]], [["cursor", "start"]]] as const)(
  "damaged rows do not stop a group, and its backlog comes: %j",
  async (rows) => {
    await (await SimClient.connect(near, "reader")).ask(subscribePacket("t", 1), "suback");
    await publish(1, 1);
    // Nothing else says that this one was there before the group.
    if (rows.length === 1) published = [];
    (await join(far, "one", 1)).drop();
    await cluster.clock.advance(100);
    await publish(2, 1);
    await cluster.clock.advance(100);
    const keys = groupKeys(group);
    const shard = near.parts!.store.state(group);
    const damaged = shard.transact(async (all) => {
      for (const key of [keys.out(99), ...rows.map((row) => keys[row])]) all.put(key, Buffer.of(1));
    });
    await cluster.clock.complete(damaged);
    dealer.die("kill");
    await until(() => cluster.leaderOf(group) !== undefined);
    await publish(1, 1);
    const one = await SimClient.connect(far, "one");
    await until(() => got(one).length > 0);
    expect(one.received[1]).toMatchObject({ dup: true });
    await publish(1, 1);
    // What is not stored does not wait behind that either.
    writer.say(nextPublish(0));
    await expectEachOnce(one);
    expect(sessionsAt(cluster.leaderOf(group)!).counters.recordsCorrupt).toBe(rows.length + 1);
    expect(await cluster.clock.complete(shard.get(keys.out(99)))).toBeUndefined();
  },
);

test("a subscription whose group cannot be made is refused and gone, and its neighbour stands", async () => {
  const shard = far.parts!.store.state(group);
  const write = shard.write.bind(shard);
  vi.spyOn(shard, "write").mockImplementation((writes, guards, done) => {
    if (!writes[0]!.key.startsWith("group/")) return write(writes, guards, done);
    done(storeError("STORE_QUOTA_EXCEEDED", "limit"), 0);
  });
  const one = await SimClient.connect(far, "one");
  const filters = [group, "u"].flatMap((filter) => subscribePacket(filter, 1).filters);
  const suback = await one.ask({ ...subscribePacket("", 1), filters }, "suback");
  const keys = sessionKeys("one");
  const rows = far.parts!.store.state("one").list(keys.subPrefix, { countMax: 9 });
  expect(await cluster.clock.complete(rows)).toMatchObject([{ key: keys.sub("u") }]);
  expect(suback).toMatchObject({ reasonCodes: [0x97, 1] });
  await until(() => cluster.machines.every((machine) => groupsAt(machine).length === 0));
});

test.each(["comes back", "stays away"])(
  "what only a member at a lost node can take waits for a while: it %s",
  async (how) => {
    const properties = { sessionExpiryS: 60, maximumPacketSize: 100 };
    const small = await join(near, "small", 1, { properties });
    const large = await join(far, "large", 1);
    const rounds = spoilRounds("round");
    const text = "x".repeat(200);
    await writer.ask(publishPacket("t", text, 1), "puback");
    await cluster.clock.advance(1_000);
    await publish(1, 1);
    if (how === "comes back") {
      published.push(text);
      rounds.mockRestore();
    }
    await expectEachOnce(small, large);
    expect(sessionsAt(dealer).counters.tooLargeDropped).toBe(how === "comes back" ? 0 : 1);
  },
);

test.each([1, 2] as const)("what no member may get at QoS %i is not too large", async (qos) => {
  await join(far, "one", qos);
  const may = vi.spyOn(Rights.prototype, "may").mockImplementation((to) => to !== "receive");
  onTestFinished(() => may.mockRestore());
  await publish(1, qos);
  await cluster.clock.advance(2_000);
  expect(sessionsAt(dealer).counters).toMatchObject({ tooLargeDropped: 0, deniedDropped: 1 });
});

test("QoS 2 does not wait for ever for a member whose end its living node could not write", async () => {
  const one = await join(far, "one", 2);
  const other = await join(near, "other", 2);
  const writes = vi.spyOn(far.parts!.store.state("one"), "write");
  writes.mockImplementation((_writes, _guards, done) => {
    cluster.clock.schedule(1, () => done(storeError("STORE_FATE_UNKNOWN", "retry"), 0));
  });
  await publish(1);
  await cluster.clock.advance(50);
  one.drop();
  await until(() => sessionsAt(far).counts().connected === 0);
  writes.mockRestore();
  await expectEachOnce(other);
});

test("a member that lost its node gets what was on its way to it before anything later", async () => {
  await join(far, "one", 2);
  spoilRounds("round");
  await publish(2);
  await cluster.clock.advance(100);
  far.die("kill");
  await cluster.clock.advance(2_500);
  await publish(2);
  const back = await SimClient.connect(near, "one");
  await expectEachOnce(back);
  expect(got(back)).toEqual(published);
});

/** Its only durable member discards its session. */
async function leaveForGood(): Promise<void> {
  await SimClient.connect(near, "one", inMemory);
}

test("a member in memory that joins while the end of its group is held up misses nothing", async () => {
  await join(near, "one", 1);
  const { store } = dealer.parts!;
  const other = store.stateShards.find((shard) => shard !== store.state(group))!;
  await leaveForGood();
  const slow = vi.spyOn(other, "barrier").mockImplementationOnce(() => sleep(cluster.clock, 3_000));
  await until(() => slow.mock.calls.length > 0);
  const late = await join(far, "late", 1, inMemory);
  await publish(2, 1);
  await expectEachOnce(late);
});

test("a member in memory of which the dealer hears too late misses nothing behind its SUBACK", async () => {
  await join(near, "one", 1);
  const { channel } = dealer.parts!.member!;
  const ask = channel.ask.bind(channel);
  vi.spyOn(channel, "ask").mockImplementation(async (node, kind, bytes, timeoutMs) => {
    const answer = await ask(node, kind, bytes, timeoutMs);
    if (Buffer.from(answer).includes("late")) await sleep(cluster.clock, 1_000);
    return answer;
  });
  const late = await join(far, "late", 1, inMemory);
  await leaveForGood();
  await publish(2, 1);
  await expectEachOnce(late);
});

test("a group does not end while its last member is at a node that is cut off for a moment", async () => {
  await join(near, "one", 1);
  const last = await join(far, "last", 1, inMemory);
  await leaveForGood();
  const heal = cluster.cut(far);
  await publish(2, 1);
  await cluster.clock.advance(4_000);
  heal();
  await until(() => new Set(got(last)).size === 2);
  expect([...new Set(got(last))]).toEqual(published);
});

test("the groups of a member with one slot take turns, at the pace of its acks", async () => {
  const topics = [..."abcdefgh"];
  const away = await SimClient.connect(far, "one");
  for (const topic of topics) await away.ask(subscribePacket(`$share/g/${topic}`, 1), "suback");
  away.drop();
  for (let n = 0; n < 160; n++) await writer.ask(publishPacket(topics[n % 8]!, "m", 1), "puback");
  const properties = { sessionExpiryS: 3600, receiveMaximum: 1 };
  const back = await SimClient.connect(far, "one", { properties });
  const counts = () => topics.map((topic) => back.payloads(topic).length);
  await cluster.clock.runUntil(() => counts().includes(20), 5_000);
  expect(Math.min(...counts())).toBeGreaterThan(10);
});

/** The groups that `dealer` deals answer later than the others. */
function delayRounds(delayMs: number): void {
  const { channel } = dealer.parts!.member!;
  const ask = channel.ask.bind(channel);
  vi.spyOn(channel, "ask").mockImplementation(async (node, kind, bytes, timeoutMs) => {
    if (kind === "group.round") await sleep(cluster.clock, delayMs);
    return ask(node, kind, bytes, timeoutMs);
  });
}

/** One member with a backlog in each of so many groups. It acks its oldest when it is told to. */
async function joinSlowly(groups: number, messages: number, receiveMaximum: number, qos: 1 | 2) {
  const topics = Array.from({ length: groups }, (_, n) => `t${n}`);
  const away = await SimClient.connect(far, "slow");
  for (const topic of topics) await away.ask(subscribePacket(`$share/g/${topic}`, qos), "suback");
  away.drop();
  let packetId = 0;
  for (let n = 0; n < messages; n++) {
    const packets = topics.map((topic) =>
      publishPacket(topic, `${n}`, qos, { packetId: ++packetId }),
    );
    writer.say(...packets);
    await cluster.clock.advance(50);
  }
  const properties = { sessionExpiryS: 3600, receiveMaximum };
  const slow = await SimClient.begin(far, "slow", { properties });
  const unacked: number[] = [];
  slow.isMute = true;
  slow.onPacket = (packet) => {
    if (packet.type === "publish") unacked.push(packet.packetId);
    if (packet.type === "pubrel") slow.say({ ...packet, type: "pubcomp" });
  };
  await cluster.clock.advance(1_000);
  const ack = async (thenMs: number): Promise<void> => {
    const type = qos === 1 ? "puback" : "pubrec";
    for (const id of unacked.splice(0, 1)) {
      slow.say({ type, packetId: id, reasonCode: 0, properties: {} });
    }
    await cluster.clock.advance(thenMs);
  };
  return { slow, topics, ack };
}

test.each([
  [50, 10, 50, 1],
  [12, 1, 1_000, 1],
  [12, 4, 1_000, 2],
] as const)(
  "each of %i groups gets its turn at a member with %i slots and an ack in %i ms, at QoS %i",
  async (groups, slots, ackMs, qos) => {
    const { slow, topics, ack } = await joinSlowly(groups, 20, slots, qos);
    delayRounds(20);
    for (let n = 0; n < 2 * groups; n++) await ack(ackMs);
    expect(topics.filter((topic) => slow.payloads(topic).length === 0)).toEqual([]);
  },
);

test("what waits for its turn at a slow member goes to another, and the slow one goes on", async () => {
  const { slow, topics, ack } = await joinSlowly(6, 5, 1, 1);
  await ack(1_000);
  const other = await SimClient.connect(near, "other");
  for (const topic of topics) await other.ask(subscribePacket(`$share/g/${topic}`, 1), "suback");
  await cluster.clock.advance(1_000);
  const all = () => topics.flatMap((topic) => [slow, other].flatMap((one) => one.payloads(topic)));
  expect(all()).toHaveLength(30);
  // The group whose turn it is has nothing left.
  await slow.ask(subscribePacket("t", 1), "suback");
  await ack(10);
  await publish(1, 1);
  await cluster.clock.advance(300);
  expect(got(slow)).toEqual(published);
  expect(sessionsAt(far).counters.groupTurnsMissed).toBe(1);
});

test("a slow member's own backlog and its groups take turns", async () => {
  const { slow, topics, ack } = await joinSlowly(4, 20, 2, 1);
  await slow.ask(subscribePacket("t", 1), "suback");
  writer.say(...Array.from({ length: 40 }, () => nextPublish(1)));
  await cluster.clock.advance(1_000);
  for (let n = 0; n < 32; n++) await ack(50);
  expect(got(slow)).toEqual(published.slice(0, got(slow).length));
  expect(got(slow).length).toBeGreaterThan(12);
  expect(Math.min(...topics.map((topic) => slow.payloads(topic).length))).toBeGreaterThan(2);
});
