// Wills on a simulated cluster: of sessions in memory (docs/decisions/103-wills-that-outlive-a-node.md),
// and delayed ones of durable sessions.

import { afterEach, expect, test, vi } from "vitest";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const graceMs = 4_000;
/** Silence is noticed, a leader is elected, and the grace passes. */
const deadMs = graceMs + 5_000;
const clean = { cleanStart: true, properties: {} } as const;

let cluster: MqttCluster;
afterEach(() => cluster.end());

/** `home` leads the shard of the client `one`: its rows are looked after by a new leader. */
async function start(seed: string) {
  cluster = new MqttCluster(seed, { mqtt: { restartGrace: `${graceMs}ms` } });
  await cluster.start();
  await cluster.clock.runUntil(() => cluster.leaderOf("one") !== undefined);
  const home = cluster.leaderOf("one")!;
  const [other, third] = cluster.machines.filter((each) => each !== home);
  const watcher = await SimClient.connect(third!, "watcher", clean);
  await watcher.ask(subscribePacket("state/#", 1), "suback");
  const seen = (clientId = "one") => watcher.payloads(`state/${clientId}`);
  return { home, other: other!, seen, clock: cluster.clock };
}

function mortal(machine: MqttMachine, clientId = "one", text = "gone"): Promise<SimClient> {
  const content = { topic: `state/${clientId}`, payload: Buffer.from(text), properties: {} };
  const will = { ...content, qos: 1, retain: true } as const;
  return SimClient.connect(machine, clientId, { ...clean, will });
}

async function rows({ parts, clock }: MqttMachine): Promise<string[]> {
  const lists = parts!.store.stateShards.flatMap((shard) =>
    ["will/", "fire/"].map((prefix) => shard.list(prefix, { countMax: 10 })),
  );
  return (await clock.complete(Promise.all(lists))).flat().map(({ key }) => key);
}

test.each(["stays away", "starts again"])(
  "a node dies and %s: one will for each death, none for who said goodbye",
  async (then) => {
    const { home, other, seen, clock } = await start(then);
    (await mortal(home, "polite")).say({ type: "disconnect", reasonCode: 0, properties: {} });
    (await mortal(home, "early")).drop();
    await mortal(other, "elsewhere");
    // Leaders are still made even: a question that is lost to that is asked again in a second.
    await clock.runUntil(() => seen("early").length > 0, 1_500);
    expect(seen("early")).toEqual(["gone"]);
    await mortal(home);
    home.die("power");
    if (then === "starts again") home.begin();
    await clock.advance(deadMs);
    const all = ["one", "early", "polite", "elsewhere"].map((clientId) => seen(clientId));
    expect(all).toEqual([["gone"], ["gone"], [], []]);
    expect(await rows(other)).toEqual([expect.stringContaining("will/elsewhere/")]);
  },
);

test("the will of a client that comes to another node at once goes out before what it says there", async () => {
  const { home, other, seen, clock } = await start("comes back");
  await mortal(home);
  home.die("power");
  const again = await mortal(other, "one", "gone again");
  await again.ask(publishPacket("state/one", "here", 1, { retain: true }), "puback");
  await clock.advance(deadMs);
  expect(seen()).toEqual(["gone", "here"]);
});

test("clients that come back just while the leader publishes their wills have the last word", async () => {
  const { home, other, seen, clock } = await start("race");
  const ids = Array.from({ length: 40 }, (_, at) => `c${at}`);
  for (const id of ids) await mortal(home, id);
  home.die("power");
  const watcher = { applied: vi.fn(), replaced: () => undefined };
  for (const shard of other.parts!.store.stateShards) shard.watch("fire/", watcher);
  await clock.runUntil(() => watcher.applied.mock.calls.length > 0);
  const alive = cluster.machines.filter(({ isAlive }) => isAlive);
  for (const [at, id] of ids.entries()) {
    const client = await SimClient.begin(alive[at % 2]!, id, clean);
    client.say(publishPacket(`state/${id}`, "here", 1, { retain: true }));
  }
  // Shards of messages may be without a leader for longer than a CONNECT waits for another node.
  await clock.advance(deadMs);
  expect(ids.map((id) => seen(id))).toEqual(ids.map(() => ["gone", "here"]));
});

test("a client that hurries from node to node has a will for each connection without goodbye, in order", async () => {
  const { seen, clock } = await start("hurries");
  const expected: string[] = [];
  for (let turn = 0; turn < 12; turn++) {
    const client = await mortal(cluster.machines[(turn >> 1) % 3]!, "one", `gone ${turn}`);
    await client.ask(publishPacket("state/one", `here ${turn}`, 1), "puback");
    expected.push(`here ${turn}`);
    if (turn % 3 === 1) client.drop();
    if (turn % 3 === 2) client.say({ type: "disconnect", reasonCode: 0, properties: {} });
    else expected.push(`gone ${turn}`);
    await clock.advance(1);
  }
  await clock.advance(200);
  expect(seen()).toEqual(expected);
});

test("a node that was taken for dead ends the connections whose wills are out, and repeats none", async () => {
  const { home, other, seen, clock } = await start("cut off");
  const [stays, goes] = [await mortal(home), await mortal(home, "two")];
  const heal = cluster.cut(home);
  goes.drop();
  await clock.advance(deadMs);
  expect([seen(), seen("two")]).toEqual([["gone"], ["gone"]]);
  heal();
  await clock.advance(deadMs);
  expect(stays.received.at(-1)).toMatchObject({ type: "disconnect", reasonCode: 0x8e });
  expect([seen(), seen("two"), await rows(other)]).toEqual([["gone"], ["gone"], []]);
});

test("a node that is stopped leaves no will behind", async () => {
  const { home, other, seen, clock } = await start("stops");
  await mortal(home);
  await home.stop();
  await clock.advance(200);
  expect([seen(), await rows(other)]).toEqual([[], []]);
});

test.each(["its connection", "its node"])(
  "a client loses %s, and the leader dies: its will waits for its delay, and not for who is back elsewhere",
  async (lost) => {
    const { home, other, seen, clock } = await start(`delay ${lost}`);
    const delayMs = 20_000;
    const delayed = (machine: MqttMachine, clientId: string): Promise<SimClient> => {
      const content = { topic: `state/${clientId}`, payload: Buffer.from("gone") };
      const properties = { willDelayS: delayMs / 1_000 };
      const will = { ...content, qos: 1, retain: false, properties } as const;
      return SimClient.connect(machine, clientId, { will });
    };
    const at = lost === "its node" ? home : other;
    const clients = [await delayed(at, "one"), await delayed(at, "back")];
    const lostMs = clock.elapsedMs();
    const until = (ms: number) => clock.advance(lostMs + ms - clock.elapsedMs());
    if (at !== home) for (const client of clients) client.drop();
    await until(200);
    home.die("power");
    await until(deadMs);
    await delayed(cluster.machines.find((each) => each !== home && each !== at)!, "back");
    // A node was seen last at a look, and looks are a second apart.
    await until(delayMs - 1_100);
    expect(seen()).toEqual([]);
    // Silence is noticed after 2 s; the grace is part of the delay, not added to it.
    await until(delayMs + 3_500);
    expect(seen()).toEqual(["gone"]);
    home.begin();
    await clock.advance(delayMs + deadMs);
    expect([seen(), seen("back")]).toEqual([["gone"], []]);
  },
);

test.each(["its node", "another"])(
  "a client that is let in without a majority has the last retained word; it was at %s",
  async (where) => {
    const { home, other, clock } = await start(`no majority ${where}`);
    const before = await mortal(where === "its node" ? home : other);
    const lost = cluster.machines.filter((each) => each !== home);
    await clock.advance(100);
    for (const machine of lost) machine.die("kill");
    before.drop();
    await clock.advance(500);
    const again = await mortal(home, "one", "gone again");
    again.say(publishPacket("state/one", "here", 1, { retain: true }));
    await clock.advance(2_000);
    await cluster.start();
    await clock.advance(2 * deadMs);
    expect(again.received.at(-1)).toMatchObject({ type: "puback" });
    const late = await SimClient.connect(other, "late", clean);
    await late.ask(subscribePacket("state/one", 1), "suback");
    await clock.advance(500);
    expect(late.payloads("state/one")).toEqual(["here"]);
  },
);

test("a will without a row that waits out a cut is stored once, and sent once", async () => {
  const { home, other, seen, clock } = await start("rowless");
  const durable = await SimClient.connect(other, "durable");
  await durable.ask(subscribePacket("state/#", 1), "suback");
  await clock.advance(500);
  const mend = cluster.cut(home);
  await clock.advance(5_000);
  const will = { topic: "state/one", payload: Buffer.from("gone"), properties: {} };
  const how = { ...clean, will: { ...will, qos: 1, retain: false } } as const;
  (await SimClient.connect(home, "one", how)).drop();
  await clock.advance(60_000);
  mend();
  await clock.advance(60_000);
  expect([durable.payloads("state/one"), seen()]).toEqual([["gone"], ["gone"]]);
});

test("a will without a row that turns out to be wanted behind a cut is stored once", async () => {
  const { home, other, clock } = await start("wanted late");
  let mend = cluster.cut(home);
  await clock.advance(5_000);
  const durable = await SimClient.connect(other, "durable");
  await durable.ask(subscribePacket("state/#", 1), "suback");
  const will = { topic: "state/one", payload: Buffer.from("gone"), properties: {} };
  const how = { ...clean, will: { ...will, qos: 1, retain: false } } as const;
  (await SimClient.connect(home, "one", how)).drop();
  await clock.advance(100);
  const append = vi.spyOn(home.parts!.store, "append");
  mend();
  await clock.runUntil(() => append.mock.calls.length > 0);
  mend = cluster.cut(home);
  await clock.advance(20_000);
  mend();
  await clock.advance(30_000);
  expect(durable.payloads("state/one")).toEqual(["gone"]);
});
