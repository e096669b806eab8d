// Clients that are sent from one node of a cluster to the others (docs/operating/cluster.md).

import { afterEach, expect, test } from "vitest";
import type { Broker } from "../../src/broker/index.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import type { StoreMember } from "../../src/node/assemble.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster | undefined;
afterEach(() => cluster?.end());

type Machines = [MqttMachine, MqttMachine, MqttMachine];

async function start(seed: string, config: object = {}): Promise<Machines> {
  cluster = new MqttCluster(seed, config);
  await cluster.start();
  return [...cluster.machines] as Machines;
}

function brokerOf({ parts }: MqttMachine): Broker {
  if (parts?.broker === undefined) throw new Error("it does not serve");
  return parts.broker;
}

function memberOf({ parts }: MqttMachine): StoreMember {
  if (parts?.member === undefined) throw new Error("it is no member");
  return parts.member;
}

/** The last word of the broker: its reason, and where to go. */
function lastWord({ received }: SimClient): readonly [number, string | undefined] | undefined {
  const said = received.at(-1) as Packet;
  if (said.type !== "disconnect" && said.type !== "connack") return undefined;
  return [said.reasonCode, said.properties.serverReference];
}

function willOf(text: string) {
  const will = { topic: "will", payload: Buffer.from(text), qos: 1, retain: false } as const;
  return { will: { ...will, properties: {} } };
}

test("clients are sent to the node with the fewest, and nobody is let in meanwhile", async () => {
  const [first, second, third] = await start("to the fewest");
  for (const name of ["x", "y"]) await SimClient.connect(second, name);
  const clients: SimClient[] = [];
  for (let number = 0; number < 6; number++) {
    clients.push(await SimClient.connect(first, `client ${number}`));
  }
  const broker = brokerOf(first);
  await first.clock.complete(broker.shutDoor(false));
  const late = await SimClient.connect(first, "late");
  // The third had none, and counts with one from then on.
  expect(lastWord(late)).toEqual([0x9c, "c.example:1883"]);
  expect(broker.moveSome(4)).toBe(4);
  const words = () => clients.map(lastWord).filter(([code] = [0, ""]) => code === 0x9c);
  await first.clock.runUntil(() => words().length === 4);
  const places = words().map((word) => word?.[1]);
  expect(places.filter((place) => place === "c.example:1883")).toHaveLength(2);
  expect(places.filter((place) => place === "b.example:1883")).toHaveLength(2);
  // Those that were refused or sent away have closed.
  await first.clock.advance(10_000);
  const view = await first.clock.complete(memberOf(third).port.look());
  const shown = view.sites.map(({ clients: count, takesClients }) => [count, takesClients]);
  expect(shown).toEqual([
    [2, false],
    [2, true],
    [0, true],
  ]);
  broker.openDoor();
  const again = await SimClient.connect(first, "again");
  expect(lastWord(again)).toEqual([0, undefined]);
});

test("the session of a client that was sent away goes on at another node, and its will does not go out", async () => {
  const [first, second, third] = await start("its session goes on");
  const watch = await SimClient.connect(third, "watch");
  await watch.ask(subscribePacket("will", 1), "suback");
  const comes = await SimClient.connect(first, "comes", willOf("of one that came"));
  await comes.ask(subscribePacket("t", 1), "suback");
  await SimClient.connect(first, "stays away", willOf("gone"));
  const broker = brokerOf(first);
  await first.clock.complete(broker.shutDoor(false));
  broker.moveSome(10);
  await comes.has("disconnect");
  const writer = await SimClient.connect(second, "writer");
  await writer.ask(publishPacket("t", "meanwhile", 1), "puback");
  const again = await SimClient.connect(second, "comes", willOf("of one that came"));
  expect(again.received[0]).toMatchObject({ sessionPresent: true });
  await first.clock.runUntil(() => again.payloads("t").length === 1);
  await first.clock.advance(15_000);
  expect(watch.payloads("will")).toEqual([]);
  await first.clock.advance(20_000);
  expect(watch.payloads("will")).toEqual(["gone"]);
});

test("a node that stops hands its leaderships over, then sends its clients to the others", async () => {
  const [first, second, third] = await start("stop");
  const clients: SimClient[] = [];
  for (let number = 0; number < 4; number++) {
    clients.push(await SimClient.connect(first, `client ${number}`));
  }
  const leads = async () => (await memberOf(first).port.look()).sites[0]?.leads;
  expect(await first.clock.complete(leads())).toBeGreaterThan(0);
  const closed = first.node?.close();
  await first.clock.runUntil(() =>
    clients.some(({ received }) => received.at(-1)?.type === "disconnect"),
  );
  expect(await first.clock.complete(leads())).toBe(0);
  await first.clock.complete(closed as Promise<void>);
  const places = clients.map(lastWord);
  expect(places.map((word) => word?.[0])).toEqual([0x9c, 0x9c, 0x9c, 0x9c]);
  expect(places.map((word) => word?.[1]).sort()).toEqual([
    "b.example:1883",
    "b.example:1883",
    "c.example:1883",
    "c.example:1883",
  ]);
  first.die("kill");
  for (const machine of [second, third]) expect(memberOf(machine).leaderless()).toEqual([]);
});

test("a member that stops delivers what waits in memory, and takes publishes until a client's turn", async () => {
  const [first] = await start("stop and deliver", { cluster: { moveRate: 1 } });
  const reader = await SimClient.connect(first, "reader", { properties: { receiveMaximum: 1 } });
  await reader.ask(subscribePacket("t", 1), "suback");
  reader.isMute = true;
  const writer = await SimClient.connect(first, "writer");
  await writer.ask(publishPacket("t", "1", 1), "puback");
  const closed = brokerOf(first).close();
  await writer.ask(publishPacket("t", "2", 1), "puback");
  reader.isMute = false;
  reader.say({ type: "puback", packetId: 1, reasonCode: 0, properties: {} });
  await first.clock.complete(closed);
  expect(reader.payloads("t")).toEqual(["1", "2"]);
});

test("a store node that stops has handed its leaderships over: nobody waits for an election", async () => {
  const [first, ...others] = await start("store node", { cluster: { storeOnly: true } });
  expect(first.parts?.broker).toBeUndefined();
  const view = await first.clock.complete(memberOf(first).port.look());
  const groups = view.groups.map(({ group }) => group);
  const ledBy = (machine: MqttMachine) =>
    groups.filter((group) => memberOf(machine).host.group(group)?.status().role === "leader");
  await first.clock.runUntil(() => ledBy(first).length > 0, 60_000);
  await first.stop();
  // Far less than an election waits.
  await first.clock.advance(100);
  expect(others.flatMap(ledBy)).toHaveLength(groups.length);
});

test.each([
  ["15s", 1_900],
  ["500ms", 400],
])(
  "with a drainTime of %s a stop spreads 20 clients at 10 a second over %i ms",
  async (drainTime, spreadMs) => {
    const [first] = await start("drain", { cluster: { moveRate: 10, drainTime } });
    const sentMs: number[] = [];
    for (let number = 0; number < 20; number++) {
      const client = await SimClient.connect(first, `client ${number}`);
      client.onPacket = () => sentMs.push(first.clock.elapsedMs());
    }
    await first.stop();
    expect(sentMs).toHaveLength(20);
    expect(sentMs.at(-1)! - sentMs[0]!).toBeCloseTo(spreadMs, -2);
  },
);

test("clients of a node that is evacuated are sent away for good, at a rate, until it stays", async () => {
  const [first, second] = await start("evacuated", { cluster: { moveRate: 4 } });
  const clients: SimClient[] = [];
  for (let number = 0; number < 4; number++) {
    clients.push(await SimClient.connect(first, `client ${number}`));
  }
  const { port } = memberOf(second);
  await first.clock.complete(port.setReplicas(1));
  await first.clock.complete(port.steer("evacuate", 1));
  const gone = () => clients.filter((client) => lastWord(client)?.[0] === 0x9d).length;
  await first.clock.runUntil(() => gone() > 0);
  await first.clock.advance(250);
  expect(gone()).toBeLessThan(4);
  await first.clock.runUntil(() => gone() === 4);
});

test("a node that is forgotten while it runs sends its clients away, and lets nobody in again", async () => {
  const [first, second] = await start("forgotten");
  const client = await SimClient.connect(first, "client", { properties: {} });
  const { port } = memberOf(second);
  await first.clock.complete(port.setReplicas(1));
  await first.clock.complete(port.steer("forget", 1));
  await first.clock.advance(3_000);
  expect(lastWord(client)?.[0]).toBe(0x9d);
  // As `clients admit` does.
  brokerOf(first).openDoor();
  expect((await SimClient.connect(first, "late", { properties: {} })).received).toMatchObject([
    { type: "connack", reasonCode: 0x9d },
  ]);
});
