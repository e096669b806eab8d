// Orders of an operator at one node of a simulated cluster, for a session that another node resumes.

import { afterEach, describe, expect, test, vi } from "vitest";
import { sleep } from "../../src/base/index.ts";
import { Claiming } from "../../src/session/claiming.ts";
import type { SessionInspector } from "../../src/session/index.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const narrow = { properties: { sessionExpiryS: 3600, receiveMaximum: 1 } };
const { resume } = Claiming.prototype;

let cluster: MqttCluster | undefined;
afterEach(() => {
  cluster?.end();
  vi.restoreAllMocks();
});

type Order = (inspector: SessionInspector) => Promise<unknown>;

/** `s` has "1" in flight and "2" waiting, and comes from `a` to `b`; `c` is given the order. */
async function resumeBeside(order: Order, state: string, moment: string) {
  cluster = new MqttCluster("orders");
  await cluster.start();
  const { clock } = cluster;
  const first = await SimClient.connect(cluster.machine("a"), "s", narrow);
  first.isMute = true;
  await first.ask(subscribePacket("t", 1), "suback");
  const writer = await SimClient.connect(cluster.machine("a"), "writer");
  // So that "t" is stored to the end.
  await writer.ask(subscribePacket("t", 1), "suback");
  for (const text of ["1", "2"]) await writer.ask(publishPacket("t", text, 1), "puback");
  if (state === "away") first.drop();
  await clock.advance(500);
  const { inspector } = cluster.machine("c").parts!.broker!.sessions;
  let ordered: Promise<unknown> | undefined;
  const give = async (): Promise<void> => {
    await sleep(clock, 20);
    ordered = order(inspector);
    await sleep(clock, 100);
  };
  vi.spyOn(Claiming.prototype, "resume").mockImplementationOnce(async function (
    this: Claiming,
    ...call
  ) {
    if (moment === "before") await give();
    const resumed = await resume.apply(this, call);
    if (moment === "behind") await give();
    return resumed;
  });
  const second = await SimClient.connect(cluster.machine("b"), "s", narrow);
  await clock.advance(500);
  await expect(clock.complete(ordered!)).resolves.toBeTruthy();
  expect(second.received[0]).toMatchObject({ sessionPresent: true });
  await writer.ask(publishPacket("t", "3", 1), "puback");
  await clock.advance(500);
  return second.payloads("t");
}

describe.each([
  ["away", "before"],
  ["connected", "before"],
  ["away", "behind"],
])("of a session that was %s, right %s the claim that resumes it", (state, moment) => {
  test("a purge holds", async () => {
    const purge: Order = (it) => it.purge({ clientId: "s" }, { countMax: 1, dryRun: false });
    expect(await resumeBeside(purge, state, moment)).not.toContain("2");
  });

  test("the removal of a filter holds", async () => {
    const remove: Order = (it) => it.removeSubscription("s", "t");
    expect(await resumeBeside(remove, state, moment)).not.toContain("3");
  });
});
