// Whom the leader of a state shard takes for dead, and whom not (src/session/across/sweeps.ts).

import { afterEach, expect, test, vi } from "vitest";
import { Closing } from "../../src/session/closing.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { SimClient, subscribePacket } from "../support/sim-client.ts";

const clean = { cleanStart: true, properties: {} } as const;
/** Leaders look each second. */
const phasesMs = [0, 250, 500, 750];

let cluster: MqttCluster;
afterEach(() => {
  vi.restoreAllMocks();
  cluster.end();
});

async function start(seed: string, restartGrace: string) {
  cluster = new MqttCluster(seed, { mqtt: { restartGrace } });
  await cluster.start();
  // Leaders are made even.
  await cluster.clock.advance(15_000);
  const leader = cluster.leaderOf("one")!;
  const [other, third] = cluster.machines.filter((each) => each !== leader);
  const watcher = await SimClient.connect(third!, "watcher", clean);
  await watcher.ask(subscribePacket("wills", 1), "suback");
  return { leader, other: other!, wills: () => watcher.payloads("wills"), clock: cluster.clock };
}

function mortal(machine: MqttMachine, how: object = {}): Promise<SimClient> {
  const content = { topic: "wills", payload: Buffer.from("gone"), properties: {} };
  return SimClient.connect(machine, "one", { ...how, will: { ...content, qos: 1, retain: false } });
}

/** It misses the others at once, before it stops leading. */
function cutLoudly(machine: MqttMachine): () => void {
  const mend = cluster.cut(machine);
  cluster.network.reset((link) => Object.values(link).includes(machine.name));
  return mend;
}

test.each(phasesMs)("a start that ends between two looks has its grace: at %i ms", async (ms) => {
  const { other, wills, clock } = await start("brief", "10s");
  other.die("power");
  await clock.advance(6_000 + ms);
  await cluster.start();
  await mortal(other);
  await other.stop();
  await clock.advance(9_000);
  expect(wills()).toEqual([]);
  await clock.advance(8_000);
  expect(wills()).toEqual(["gone"]);
});

test.each(phasesMs)("a leader that is cut off takes nobody for dead: at %i ms", async (ms) => {
  const { leader, other, wills, clock } = await start("cut", "0");
  const client = await mortal(other);
  await clock.advance(ms);
  const mend = cutLoudly(leader);
  await clock.advance(8_000);
  mend();
  await clock.advance(10_000);
  expect([wills(), client.received]).toMatchObject([[], [{ type: "connack" }]]);
});

test("a leader that is cut off amid the dead does not go on to the living", async () => {
  const { leader, other, wills, clock } = await start("amid", "10s");
  const names = Array.from({ length: 50 }, (_, at) => `dead ${at}`);
  const dead = names.find((name) => leader.stateGroup(name) === leader.stateGroup("one"));
  await SimClient.connect(other, dead!);
  other.die("power");
  await cluster.start();
  // Who is cut off must not be the node of the living.
  cluster.moveLeader("one", leader);
  await clock.runUntil(() => cluster.leaderOf("one") === leader);
  vi.spyOn(leader.stateGroup("one")!, "transfer").mockReturnValue();
  const client = await mortal(other, clean);
  let mend: (() => void) | undefined;
  const { settle } = Closing.prototype;
  vi.spyOn(Closing.prototype, "settle").mockImplementationOnce(function (this: Closing, ...given) {
    mend = cluster.cut(cluster.leaderOf("one")!);
    return settle.apply(this, given);
  });
  await clock.runUntil(() => mend !== undefined);
  // Its write is given up meanwhile, and the next would still be waiting.
  await clock.advance(20_000);
  mend!();
  await clock.advance(10_000);
  expect([wills(), client.received]).toMatchObject([[], [{ type: "connack" }]]);
});

test.each([400, 700, 1_000, 1_300])(
  "a leader that outlasts a cut of %i ms ends nobody",
  async (ms) => {
    const { other, wills, clock } = await start("outlast", "0");
    const client = await mortal(other);
    for (const phaseMs of phasesMs) {
      const leader = cluster.leaderOf("one")!;
      if (leader === other) break;
      const mend = cutLoudly(leader);
      await clock.advance(ms);
      mend();
      await clock.advance(5_000 + phaseMs);
    }
    expect([wills(), client.received]).toMatchObject([[], [{ type: "connack" }]]);
  },
);

test("a node that is reached only for moments, between two looks, has been seen", async () => {
  const { leader, other, wills, clock } = await start("moments", "10s");
  const client = await mortal(other);
  for (let round = 0; round < 6; round++) {
    const mend = cutLoudly(other);
    await clock.advance(4_000);
    mend();
    await clock.runUntil(() => leader.peers.length === 2);
  }
  await clock.advance(10_000);
  expect([wills(), client.received]).toMatchObject([[], [{ type: "connack" }]]);
});
