// Orders of an operator at a member that has yet to apply what was acked, and at several at once.

import { afterEach, expect, test, vi } from "vitest";
import type { InputOf } from "../../src/admin/contract.ts";
import type { Caller } from "../../src/admin/guard.ts";
import { messageHandlers } from "../../src/admin/handlers/messages.ts";
import { sessionHandlers } from "../../src/admin/handlers/sessions.ts";
import { storageHandlers } from "../../src/admin/handlers/storage.ts";
import { type TaskRun, workOff } from "../../src/admin/task-work.ts";
import { Totals } from "../../src/admin/totals.ts";
import { isCodedError, SeededRandom } from "../../src/base/index.ts";
import { hashPassword, StoredRules, StoredUsers } from "../../src/broker/index.ts";
import { runningPartsOf } from "../../src/node/admin/running.ts";
import { adminSettings } from "../support/admin-world.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

const hashes = await Promise.all(
  [1, 2, 3].map((seed) => hashPassword(Buffer.from("word"), new SeededRandom(seed))),
);
const securityOf = (machine: MqttMachine) => machine.node!.security;

async function start(seed: string) {
  cluster = new MqttCluster(seed);
  await cluster.start();
  const [a, b, c] = cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
  return { clock: cluster.clock, a, b, c };
}

const partsOf = (machine: MqttMachine) =>
  runningPartsOf({ ...machine.parts!, security: securityOf(machine), clock: machine.clock });

function ordersAt(machine: MqttMachine) {
  const { clock } = machine;
  const parts = partsOf(machine);
  const [running, totals] = [() => parts, new Totals(clock)];
  const tasks = { cancelEvacuations: async () => undefined };
  const handlers = {
    ...sessionHandlers(running, { clock, tasks, totals }),
    ...messageHandlers(running, clock, totals, adminSettings.publishLimits),
    ...storageHandlers(running),
  };
  return <K extends keyof typeof handlers>(name: K, input: Partial<InputOf<K>>) =>
    again(clock, async () => handlers[name](input as never, {} as Caller, () => false));
}

/** Said again while the member answers that it is behind. */
async function again(clock: MqttCluster["clock"], order: () => Promise<unknown>) {
  for (let tries = 1; ; tries++) {
    try {
      return await clock.complete(order());
    } catch (error) {
      if (tries === 10 || !isCodedError(error) || error.kind !== "retry") throw error;
    }
  }
}

/** `s` is away with a filter. `c` has missed what is done `meanwhile`, and is back in this moment. */
async function missed(meanwhile: (a: MqttMachine, publisher: SimClient) => Promise<unknown>) {
  const { clock, a, c } = await start("behind");
  const s = await SimClient.connect(a, "s");
  await s.ask(subscribePacket("t", 1), "suback");
  s.drop();
  await clock.advance(1_000);
  const heal = cluster.cut(c);
  await clock.advance(10_000);
  await meanwhile(a, await SimClient.connect(a, "p"));
  heal();
  return { clock, a, c, order: ordersAt(c) };
}

/** Behind so much else that its shard is the last to catch up. */
async function oneMessage(a: MqttMachine, p: SimClient): Promise<void> {
  const other = await SimClient.connect(a, "other");
  await other.ask(subscribePacket("bulk", 1), "suback");
  other.drop();
  for (let n = 0; n < 600; n++) await p.ask(publishPacket("bulk", "x".repeat(50_000), 1), "puback");
  await p.ask(publishPacket("t", "m", 1), "puback");
  cluster.machine("c").crawl(2, 50);
}

async function waitingAt(machine: MqttMachine): Promise<string[]> {
  const s = await SimClient.connect(machine, "s");
  await machine.clock.advance(5_000);
  return s.payloads("t");
}

test("a session is not ended as one without a backlog for what the member has yet to apply", async () => {
  const { a, order } = await missed(oneMessage);
  const body = { clientIdPrefix: "s", backlog: false, dryRun: false };
  expect(await order("endSessions", { body })).toMatchObject({ clientIds: [] });
  expect(await waitingAt(a)).toEqual(["m"]);
});

test("a purge drops all that was acked before", async () => {
  const { a, order } = await missed(oneMessage);
  await order("purgeSessions", { body: { clientId: "s", dryRun: false } });
  expect(await waitingAt(a)).toEqual([]);
});

test("so it does for a client that is connected to the member that lags", async () => {
  const { clock, a, c } = await start("served behind");
  const properties = { sessionExpiryS: 3_600, receiveMaximum: 1 };
  const s = await SimClient.connect(c, "s", { properties });
  await s.ask(subscribePacket("t", 1), "suback");
  s.isMute = true;
  const p = await SimClient.connect(a, "p");
  await p.ask(publishPacket("t", "fills the window", 1), "puback");
  await s.has("publish");
  const heal = cluster.cut(c);
  await oneMessage(a, p);
  heal();
  await ordersAt(a)("purgeSessions", { body: { clientId: "s", dryRun: false } });
  await clock.advance(5_000);
  expect(await waitingAt(a)).not.toContain("m");
});

test("a drop takes a generation that was sealed meanwhile", async () => {
  const { clock, a, c } = await missed(async (at, publisher) => {
    await oneMessage(at, publisher);
    await at.clock.complete(at.parts!.store.operator.rotate());
  });
  const stored = { kind: "drop", options: { untilUs: clock.wallUs(), force: true }, report: {} };
  const run = { stored, store: partsOf(c), clock, onProgress: vi.fn(), save: vi.fn() };
  await again(clock, () => workOff({ ...run, isStopped: () => false } as unknown as TaskRun));
  expect(await waitingAt(a)).toEqual([]);
});

test("a purge that has read an older cursor does not undo another", async () => {
  const { clock, a, c } = await missed(async (at, publisher) => {
    await oneMessage(at, publisher);
    await ordersAt(at)("purgeSessions", { body: { clientId: "s", dryRun: false } });
  });
  const { inspector } = c.parts!.broker!.sessions;
  await clock.complete(inspector.purge({ clientId: "s" }, { countMax: 1, dryRun: false }));
  expect(await waitingAt(a)).toEqual([]);
});

test("a session that was made meanwhile is found", async () => {
  const { order } = await missed(async () => undefined);
  expect(await order("endSessions", { body: { clientId: "p", dryRun: false } })).toMatchObject({
    clientIds: ["p"],
  });
});

test("so is a subscription", async () => {
  const { order } = await missed(async (_, p) => {
    await p.ask(subscribePacket("u", 1), "suback");
    p.drop();
  });
  const input = { params: { clientId: "p" }, query: { filter: "u" } };
  expect(await order("removeSubscription", input)).toEqual({ done: true });
});

test("so is a retained message", async () => {
  const { order } = await missed((_, p) =>
    p.ask({ ...publishPacket("r", "m", 1), retain: true }, "puback"),
  );
  expect(await order("deleteRetained", { body: { filter: "#", dryRun: false } })).toMatchObject({
    topics: ["r"],
  });
});

test("so is a hold", async () => {
  const { order } = await missed((a) => a.clock.complete(a.parts!.store.operator.hold("h")));
  expect(await order("releaseHold", { params: { hold: "h" }, query: {} })).toEqual({ done: true });
});

test.each(["rotateDatabase", "dropGenerations", "putHold"] as const)(
  "so is a database by %s",
  async (name) => {
    const { order } = await missed(({ clock, parts }) =>
      clock.complete(parts!.store.operator.createDatabase({ name: "late", shards: 1 })),
    );
    const input = {
      params: { database: "late", hold: "h" },
      body: { database: "late", untilUs: 1 },
    };
    await expect(order(name, input as never)).resolves.toBeDefined();
  },
);

test("so is a user: it is not added twice, and can be removed", async () => {
  for (const isRemoved of [false, true]) {
    const { clock, c } = await missed((a) =>
      a.clock.complete(securityOf(a).users.put("mia", hashes[0]!, 1)),
    );
    const { users } = securityOf(c);
    const change = isRemoved ? users.remove("mia") : users.put("mia", hashes[1]!, 2, "new");
    expect(await clock.complete(change)).toBe(isRemoved);
    if (!isRemoved) cluster.end();
  }
});

test("a user whose record cannot be read any more is out, and the log says so", async () => {
  const { clock, a, c } = await start("unreadable");
  await clock.complete(securityOf(a).users.put("mia", hashes[0]!, 1));
  const { meta } = a.parts!.store;
  const [row] = await clock.complete(meta.list("user", { countMax: 1 }));
  await clock.complete(meta.transact(async (tx) => tx.put(row!.key, Buffer.from("{}"))));
  await clock.advance(500);
  expect(securityOf(c).users.find("mia")).toBeUndefined();
  expect(c.events.map(({ event }) => event)).toContain("node.user_unreadable");
});

test("users and rules that are written at all nodes at once end alike at each", async () => {
  const { clock, a } = await start("at once");
  // One more at a node: its writes are applied in one go with those of that node.
  const { meta } = a.parts!.store;
  const twin = { users: new StoredUsers(meta, () => undefined), rules: new StoredRules(meta) };
  const events = { changed: vi.fn(), kept: vi.fn(), doubted: vi.fn() };
  await clock.complete(Promise.all([twin.users.load(vi.fn()), twin.rules.load(events)]));
  const all = [...cluster.machines.map(securityOf), twin];
  for (let round = 0; round < 30; round++) {
    await clock.complete(securityOf(a).users.put("mia", hashes[0]!, 1));
    const writers = round % 2 === 0 ? all : [securityOf(a), twin];
    const changes = writers.flatMap(({ users, rules }, at) => [
      at === round % 3 ? users.remove("mia") : users.put("mia", hashes[at % 3]!, 1),
      rules.replace(`everyone\ntopic read r${round}/${at}\n`),
    ]);
    await clock.complete(Promise.all(changes));
    await clock.advance(500);
    const views = all.map(({ users, rules }) => `${users.find("mia")} ${rules.text}`);
    expect(new Set(views).size, `round ${round}`).toBe(1);
  }
});

test("of those that add one user at once, one does; a change holds at its node when it is answered", async () => {
  const { clock } = await start("one adds");
  const add = async (machine: MqttMachine, at: number) => {
    const { users } = securityOf(machine);
    return (await users.put("mia", hashes[at]!, 1, "new")) && users.find("mia") === hashes[at];
  };
  const added = await clock.complete(Promise.all(cluster.machines.map(add)));
  expect(added.filter(Boolean)).toHaveLength(1);
  for (const { users } of cluster.machines.map(securityOf)) {
    const found = users.put("mia", hashes[0]!, 1).then(() => users.find("mia"));
    expect(await clock.complete(found)).toBe(hashes[0]);
    expect(await clock.complete(users.remove("mia").then(() => users.find("mia")))).toBeUndefined();
  }
});
