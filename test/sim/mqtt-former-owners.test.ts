// Sessions of a cluster whose rows say something else than their node knows (docs/decisions/099).

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { sessionErrors } from "../../src/session/errors.ts";
import type { Groups } from "../../src/session/groups/member.ts";
import type { SessionRegistry } from "../../src/session/index.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const inMemory = { cleanStart: true, properties: {} } as const;
const brief = { properties: { sessionExpiryS: 1 } } as const;

let cluster: MqttCluster;
let here: MqttMachine;
let there: MqttMachine;

beforeEach(async () => {
  cluster = new MqttCluster("former owners", { mqtt: { restartGrace: "1s" } });
  await cluster.start();
  [here, there] = [cluster.machine("a"), cluster.machine("b")];
});
afterEach(() => cluster.end());

const until = (done: () => boolean) => cluster.clock.runUntil(done, 50_000);
const sessionsAt = (machine: MqttMachine) => machine.parts!.broker!.sessions as SessionRegistry;

test("a claim of evidence that comes behind the end of its session does not stay", async () => {
  const reader = await SimClient.connect(there, "reader");
  await reader.ask(subscribePacket("t", 2), "suback");
  const { evidence } = here.parts!.store;
  const open = evidence.open.bind(evidence);
  let goOn: (() => void) | undefined;
  const opens = vi.spyOn(evidence, "open").mockImplementationOnce(async (...all) => {
    await new Promise<void>((resolve) => {
      goOn = resolve;
    });
    return open(...all);
  });
  const late = await SimClient.begin(here, "one");
  late.say(publishPacket("t", "late", 2));
  await until(() => goOn !== undefined);
  await SimClient.connect(there, "one", inMemory);
  goOn?.();
  await cluster.clock.advance(1_000);
  expect(reader.payloads("t")).toEqual([]);
  // A claim that had stayed would refuse this older one.
  const { incarnation } = opens.mock.calls[0]![1];
  await cluster.clock.complete(open("one", { incarnation, ownerEpoch: 1 }));
});

test("an idle client whose session has ended while its node was cut off is told", async () => {
  // Keys hold only the hash of an id that is this long.
  const one = await SimClient.connect(here, "long".repeat(200), brief);
  await one.ask(subscribePacket("t", 1), "suback");
  await cluster.clock.advance(500);
  const heal = cluster.cut(here);
  await until(() => sessionsAt(there).counts().durable === 0);
  heal();
  await until(() => one.received.at(-1)?.type === "disconnect");
  expect(one.received.at(-1)).toMatchObject({ reasonCode: 0x8e });
});

test("a session whose takeover at its own node has failed expires", async () => {
  await SimClient.connect(here, "one", brief);
  const groups = sessionsAt(here).sharedGroups as unknown as Groups;
  vi.spyOn(groups, "resolve").mockRejectedValueOnce(sessionErrors.groupUnsettled({ waitedMs: 1 }));
  const again = await SimClient.connect(here, "one", brief);
  expect(again.received[0]).toMatchObject({ reasonCode: 0x88 });
  await until(() => sessionsAt(there).counts().durable === 0);
});

test("a node knows which ids were released elsewhere while a former owner was still open", async () => {
  const { clock } = cluster;
  const one = await SimClient.connect(here, "one");
  const { evidence } = here.parts!.store;
  vi.spyOn(evidence, "close").mockImplementationOnce(() => undefined);
  await one.ask(publishPacket("t", "first", 2, { packetId: 5 }), "pubrec");
  const two = await SimClient.connect(there, "one");
  await two.ask({ type: "pubrel", packetId: 5, reasonCode: 0, properties: {} }, "pubcomp");
  const three = await SimClient.connect(here, "one");
  await three.ask(publishPacket("t", "second", 2, { packetId: 5, retain: true }), "pubrec");
  const retained = await clock.complete(sessionsAt(here).retained.get("t"));
  expect(Buffer.from(retained?.frame ?? []).toString()).toContain("second");
});
