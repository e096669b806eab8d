// A member that has the messages and not yet the change of rules or users that came before them.

import { afterEach, expect, test, vi } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { type Hooks, hashPassword } from "../../src/broker/index.ts";
import { leaseMs } from "../../src/node/cluster/rules-lease.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

const hash = await hashPassword(Buffer.from("word"), new SeededRandom(1));
const open = "everyone\ntopic readwrite #\n";
const closedTo = (clientId: string) => `${open}client ${clientId}\ntopic deny t/x\n`;
const clean = { cleanStart: true, properties: {} };

const metaOf = ({ parts }: MqttMachine) => parts!.member!.host.group(parts!.store.meta.number)!;
const eventsOf = ({ events }: MqttMachine) =>
  events.map(({ event }) => event).filter((event) => event.startsWith("cluster.rules_"));

/** `c` does not lead `meta`. */
async function start(rules: string, hooks: readonly Hooks[] = []) {
  cluster = new MqttCluster("rules behind", { authorization: { sources: ["rules"] } });
  for (const machine of cluster.machines) machine.hooks = hooks;
  await cluster.start();
  const { clock, machines } = cluster;
  const [a, b, c] = machines as [MqttMachine, MqttMachine, MqttMachine];
  await clock.advance(30_000);
  const leader = machines.find((each) => metaOf(each).leader === metaOf(each).node)!;
  if (leader === c) metaOf(c).transfer(metaOf(a).node);
  await clock.advance(1_000);
  const replace = (text: string) => clock.complete(a.node!.security.replaceRules(text));
  await replace(rules);
  return { clock, a, b, c, replace };
}

/** It hears nothing of `meta`, and everything else, until the result is called. */
function lag(machine: MqttMachine): () => void {
  const deaf = vi.spyOn(metaOf(machine), "receive").mockImplementation(() => undefined);
  return () => deaf.mockRestore();
}

test.each([
  { who: "a durable session", filter: "t/#", qos: 1 },
  { who: "a durable session at QoS 2", filter: "t/#", qos: 2 },
  { who: "a durable member of a group", filter: "$share/g/t/#", qos: 1 },
] as const)("$who gets what it was granted before, however late", async ({ filter, qos }) => {
  const { clock, a, c, replace } = await start(closedTo("s"));
  const s = await SimClient.connect(c, "s");
  await s.ask(subscribePacket(filter, qos), "suback");
  const p = await SimClient.connect(a, "p");
  const catchUp = lag(c);
  await replace(open);
  await p.ask(publishPacket("t/x", "granted", qos), qos === 1 ? "puback" : "pubrec");
  await clock.advance(10_000);
  expect(c.parts?.rulesAlarms?.()).toMatchObject([{ name: "rules_unconfirmed" }]);
  catchUp();
  await clock.advance(5_000);
  expect(s.payloads("t/x")).toEqual(["granted"]);
  expect(c.parts?.rulesAlarms?.()).toEqual([]);
  expect(eventsOf(c)).toEqual(["cluster.rules_unconfirmed", "cluster.rules_confirmed"]);
});

test.each([0, 1] as const)(
  "so does a member in memory of a stored group, at QoS %i",
  async (qos) => {
    const { clock, a, c, replace } = await start(closedTo("s"));
    const away = await SimClient.connect(a, "away");
    await away.ask(subscribePacket("$share/g/t/#", 1), "suback");
    away.drop();
    const s = await SimClient.connect(c, "s", clean);
    await s.ask(subscribePacket("$share/g/t/#", qos), "suback");
    const catchUp = lag(c);
    await replace(open);
    await (await SimClient.connect(a, "p")).ask(publishPacket("t/x", "granted", 1), "puback");
    await clock.advance(10_000);
    catchUp();
    await clock.advance(5_000);
    expect(s.payloads("t/x")).toEqual(["granted"]);
  },
);

test.each([1, 50])("of %i messages a durable session gets none that was revoked", async (count) => {
  const { clock, a, c, replace } = await start(open);
  const s = await SimClient.connect(c, "s");
  await s.ask(subscribePacket("t/#", 1), "suback");
  const p = await SimClient.connect(a, "p");
  const catchUp = lag(c);
  await replace(closedTo("s"));
  p.say(
    ...Array.from({ length: count }, (_, n) => publishPacket("t/x", "", 1, { packetId: n + 2 })),
  );
  await p.ask(publishPacket("t/y", "behind", 1), "puback");
  await clock.advance(10_000);
  catchUp();
  await clock.advance(5_000);
  expect([s.payloads("t/x"), s.payloads("t/y")]).toEqual([[], ["behind"]]);
});

test("a publisher is not denied by rules that may be stale, which an older client takes for an ack", async () => {
  const { clock, c, replace } = await start(closedTo("p"));
  const p = await SimClient.connect(c, "p", clean);
  const answer = () => p.ask(publishPacket("t/x", "m", 1), "puback");
  expect(await answer()).toMatchObject({ reasonCode: 0x87 });
  const catchUp = lag(c);
  await replace(open);
  expect(await answer()).toMatchObject({ reasonCode: 0x83 });
  const closed = await p.ask(publishPacket("$SYS/x", "m", 1), "puback");
  expect(closed).toMatchObject({ reasonCode: 0x87 });
  catchUp();
  await clock.advance(2_000);
  expect(await answer()).toMatchObject({ reasonCode: 0x10 });
});

test("a will is not dropped by them", async () => {
  const { clock, a, c, replace } = await start(open);
  const s = await SimClient.connect(a, "s");
  await s.ask(subscribePacket("t/#", 1), "suback");
  const will = { topic: "t/x", payload: Buffer.from("gone"), qos: 1, retain: false } as const;
  const p = await SimClient.connect(c, "p", { will: { ...will, properties: {} } });
  await replace(closedTo("p"));
  const catchUp = lag(c);
  await replace(open);
  p.drop();
  await clock.advance(3_000);
  catchUp();
  await clock.advance(30_000);
  expect(s.payloads("t/x")).toEqual(["gone"]);
});

test("what is promised to nobody goes on without a majority", async () => {
  const { clock, c } = await start(open);
  const [s, durable] = [await SimClient.connect(c, "s", clean), await SimClient.connect(c, "d")];
  for (const each of [s, durable]) await each.ask(subscribePacket("t/#", 1), "suback");
  cluster.cut(c);
  await clock.advance(2 * leaseMs);
  s.say(publishPacket("t/x", "live", 0));
  await clock.advance(100);
  expect([s.payloads("t/x"), durable.payloads("t/x")]).toEqual([["live"], ["live"]]);
});

test("a group that is not stored does not wait, since it could not keep what comes", async () => {
  const { clock, a, c, replace } = await start(open);
  const s = await SimClient.connect(c, "s", clean);
  await s.ask(subscribePacket("$share/g/t/#", 1), "suback");
  lag(c);
  await replace(closedTo("another"));
  await (await SimClient.connect(a, "p")).ask(publishPacket("t/x", "live", 1), "puback");
  await clock.advance(100);
  expect(s.payloads("t/x")).toEqual(["live"]);
});

test("what waits does not keep QoS 0 from a client behind a hook", async () => {
  const { clock, a, c, replace } = await start(open, [{ authorizeForward: async () => true }]);
  const s = await SimClient.connect(c, "s");
  await s.ask(subscribePacket("t/#", 1), "suback");
  const p = await SimClient.connect(a, "p");
  lag(c);
  await replace(closedTo("another"));
  await p.ask(publishPacket("t/x", "waits", 1), "puback");
  await clock.advance(1_000);
  p.say(publishPacket("t/x", "live", 0));
  await clock.advance(100);
  expect(s.payloads("t/x")).toEqual(["live"]);
});

test("a member that cannot catch up goes on while its rules are the latest", async () => {
  const { clock, a, c } = await start(open);
  const s = await SimClient.connect(c, "s");
  await s.ask(subscribePacket("t/#", 1), "suback");
  lag(c);
  await clock.complete(a.node!.security.users.put("mia", hash, 1));
  await clock.advance(4 * leaseMs);
  await (await SimClient.connect(a, "p")).ask(publishPacket("t/x", "m", 1), "puback");
  await clock.advance(100);
  expect([s.payloads("t/x"), eventsOf(c)]).toEqual([["m"], []]);
});

test("but not where they were changed and changed back: it has yet to apply those between", async () => {
  const { clock, c, replace } = await start(open);
  lag(c);
  await replace(closedTo("s"));
  await replace(open);
  await clock.advance(leaseMs);
  expect(eventsOf(c)).toEqual(["cluster.rules_unconfirmed"]);
});

test("a change is acknowledged when every member has it, and no later", async () => {
  const { clock, a, c } = await start(open);
  const [here, there] = [a.node!.security, c.node!.security];
  const changes = [
    [() => here.replaceRules(""), () => there.rules.text === ""],
    [() => here.users.put("mia", hash, 1), () => there.users.find("mia") === hash],
    [() => here.users.remove("mia"), () => there.users.find("mia") === undefined],
  ] as const;
  for (const [change, holds] of changes) {
    const sinceMs = clock.elapsedMs();
    clock.schedule(500, lag(c));
    expect(await clock.complete(change().then(holds))).toBe(true);
    expect(clock.elapsedMs() - sinceMs).toBeLessThan(1_500);
  }
});

test("with a member down a change of rules outlasts its lease, and one of users does not wait", async () => {
  const { clock, a, c, replace } = await start(open);
  c.die("kill");
  await clock.advance(10_000);
  const sinceMs = clock.elapsedMs();
  await clock.complete(a.node!.security.users.put("mia", hash, 1));
  expect(clock.elapsedMs() - sinceMs).toBeLessThan(500);
  await replace("");
  expect(clock.elapsedMs() - sinceMs).toBeGreaterThan(leaseMs);
  expect(clock.elapsedMs() - sinceMs).toBeLessThan(leaseMs + 1_500);
});
