// `sessions end` by backlog: a session is ended for what is certain, whichever node is asked.

import { afterEach, expect, onTestFinished, test, vi } from "vitest";
import { Dispatch } from "../../src/session/dispatch.ts";
import { sessionErrors } from "../../src/session/errors.ts";
import { TableEntry } from "../../src/session/inspect/entry.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

/** `s` is connected to `a`. */
async function start(filter: string) {
  cluster = new MqttCluster("ends");
  await cluster.start();
  const [a, , c] = cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
  const s = await SimClient.connect(a, "s");
  await s.ask(subscribePacket(filter, 1), "suback");
  const p = await SimClient.connect(a, "p");
  const publish = () => p.ask(publishPacket("t", "m", 1), "puback");
  return { clock: cluster.clock, a, c, s, publish };
}

async function isEnded(at: MqttMachine, backlog: boolean, dryRun = true): Promise<boolean> {
  const { inspector } = at.parts!.broker!.sessions;
  const ending = inspector.end({ clientId: "s", backlog }, { countMax: 1, dryRun });
  return (await at.clock.complete(ending)).clientIds.length > 0;
}

test("one that has all is ended as without a backlog", async () => {
  const { clock, a, publish } = await start("t");
  await publish();
  await clock.advance(2_000);
  expect(await isEnded(a, false, false)).toBe(true);
});

test("not one at another node of which it is unknown", async () => {
  const { clock, a, c } = await start("t");
  await clock.advance(2_000);
  // As behind a claim that comes between the reading and the look.
  const learned = vi.spyOn(TableEntry.prototype, "learned").mockReturnValue();
  onTestFinished(() => learned.mockRestore());
  for (const [at, clientIds] of [
    [a, ["s"]],
    [c, []],
  ] as const) {
    const { inspector } = at.parts!.broker!.sessions;
    const ending = inspector.end({ clientId: "s", dropped: false }, { countMax: 1, dryRun: true });
    expect(await clock.complete(ending)).toMatchObject({ clientIds });
  }
});

test("nor with a message in flight, nor as the member of a shared group", async () => {
  for (const filter of ["t", "$share/g/t"]) {
    if (filter !== "t") cluster.end();
    const { clock, a, c, s, publish } = await start(filter);
    s.isMute = true;
    if (filter !== "t") s.drop();
    await clock.advance(1_000);
    await publish();
    await clock.advance(2_000);
    expect([await isEnded(a, false), await isEnded(c, false)], filter).toEqual([false, false]);
  }
});

test("one that keeps up is not ended for a cursor that trails, one that is stuck is", async () => {
  const { clock, c, s, publish } = await start("t");
  for (let n = 0; n < 10; n++) {
    await publish();
    await clock.advance(10);
    expect(await isEnded(c, true)).toBe(false);
    await clock.advance(500);
  }
  s.isMute = true;
  await publish();
  await clock.advance(6_000);
  expect(await isEnded(c, true, false)).toBe(true);
});

test("nor one that is away for a guess", async () => {
  const { clock, c, s, publish } = await start("t");
  s.drop();
  await clock.advance(2_000);
  vi.spyOn(c.parts!.store.interest, "anyWaits").mockReturnValue(true);
  expect(await isEnded(c, true)).toBe(false);
  await publish();
  await clock.advance(100);
  expect(await isEnded(c, true, false)).toBe(true);
});

test("nor one at the asked node whose reader is behind with nothing to read", async () => {
  const { clock, a } = await start("t");
  await clock.advance(2_000);
  const isAtTail = vi.spyOn(Dispatch.prototype, "isAtTail", "get").mockReturnValue(false);
  onTestFinished(() => isAtTail.mockRestore());
  const { inspector } = a.parts!.broker!.sessions;
  const listed = await clock.complete(inspector.list({ backlog: true }, { countMax: 1 }));
  expect(listed.sessions).toHaveLength(1);
  expect(await isEnded(a, true)).toBe(false);
});

test("nor for the age of a retained message that it was just sent", async () => {
  const { clock, a, c, s, publish } = await start("t");
  const q = await SimClient.connect(a, "q");
  await q.ask(publishPacket("old", "m", 1, { retain: true }), "puback");
  await clock.advance(10_000);
  s.isMute = true;
  await s.ask(subscribePacket("old", 1), "suback");
  await clock.advance(500);
  await publish();
  await clock.advance(2_000);
  expect(await isEnded(c, true)).toBe(false);
});

test("one whose backlog cannot be read is spared, and fails nobody else", async () => {
  const { clock, a, s, publish } = await start("t");
  s.drop();
  await clock.advance(1_000);
  await publish();
  const damage = sessionErrors.recordCorrupt({ record: "cursor", reason: "damaged" });
  vi.spyOn(a.parts!.broker!.sessions.inspector, "peek").mockRejectedValueOnce(damage);
  expect([await isEnded(a, true), await isEnded(a, true)]).toEqual([false, true]);
});
