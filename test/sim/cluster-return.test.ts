// Nodes that were taken for lost come back behind the recovery of their shard at the third replica
// (docs/decisions/105-placement.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { Shard } from "../../src/store/shard.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { nodeOf, portOf } from "../support/cluster-three.ts";
import { SpreadFive } from "../support/spread-five.ts";

/** Two replicas had acked "lost" without the third, which is recovered. All three are down. */
async function recovered(seed: string) {
  const five = await (await new SpreadFive(seed).start()).spread();
  const { shard } = five;
  const [far] = five.strangers() as [ClusterMachine];
  const [one, two, last] = five.holders() as [ClusterMachine, ClusterMachine, ClusterMachine];
  await five.append(far, "kept");
  await five.clock.advance(1_000);
  last.end("kill");
  for (let lost = 0; lost < 20; lost++) await five.append(far, "lost");
  await five.clock.advance(3_000);
  const nodes = [one, two].map((each) => nodeOf(each).node);
  await five.complete(nodeOf(one).store.checkpoint());
  for (const each of [one, two]) each.end("power");
  await five.recover(last, [shard]);
  const start = async (...machines: ClusterMachine[]): Promise<void> => {
    for (const each of machines) each.start();
    await five.until(() => machines.every(({ node }) => node !== undefined));
  };
  return { five, shard, far, one, two, last, nodes, start };
}

test("a node whose last writes a recovery has lost writes again, behind one of unknown fate", async () => {
  const { five, far, last, start } = await recovered("gap");
  await start(last);
  await five.clock.advance(20_000);
  await expect(five.append(far, "first")).rejects.toMatchObject({ code: "STORE_FATE_UNKNOWN" });
  await five.append(far, "after");
  expect(await five.values(far)).toEqual(["kept", "after"]);
});

test.each(["with it", "later"])(
  "lost replicas that return beside the recovered one, %s, give up what they had and vote again",
  async (when) => {
    const { five, shard, one, two, last, start } = await recovered(when);
    if (when === "later") await start(last).then(() => five.clock.advance(20_000));
    await five.start();
    const groups = () => [one, two, last].map((each) => nodeOf(each).host.group(shard)?.status());
    await five.until(() =>
      groups().every((each) => each?.epoch === 2 && each.configuration.voters.length === 3),
    );
    await five.append(one, "after");
    last.end("power");
    await five.append(two, "without the recovered");
    await start(last);
    for (const each of five.machines) {
      expect(await five.values(each)).toEqual(["kept", "after", "without the recovered"]);
    }
  },
);

test("a power cut between giving up its log and its state does not take that state into the new epoch", async () => {
  const { five, shard, one, last, start } = await recovered("cut while clearing");
  await start(last);
  await five.clock.advance(20_000);
  await five.append(last, "after");
  const cut = vi.spyOn(Shard.prototype, "adopt").mockImplementationOnce(() => {
    one.end("power");
    return new Promise(() => undefined);
  });
  onTestFinished(() => cut.mockRestore());
  one.start();
  await five.until(() => cut.mock.calls.length > 0);
  await five.clock.advance(5_000);
  await start(one);
  const group = () => nodeOf(one).host.group(shard)?.status();
  await five.until(() => group()?.epoch === 2 && group()?.configuration.voters.length === 2);
  // Until then it reads the replica of the other.
  await five.clock.advance(10_000);
  expect(await five.values(one)).toEqual(["kept", "after"]);
  const hashAt = (each: ClusterMachine) => nodeOf(each).store.operator.logicalHash(shard);
  expect(await five.complete(hashAt(one))).toBe(await five.complete(hashAt(last)));
});

test("lost replicas that were forgotten ack nothing, also while the recovered one is down", async () => {
  const { five, far, one, two, last, nodes, start } = await recovered("forgotten");
  await start(last);
  for (const node of nodes) await five.complete(portOf(far, five.clock).steer("forget", node));
  await five.settle();
  await five.append(last, "after");
  last.end("kill");
  for (const each of [one, two]) each.start();
  await five.clock.advance(30_000);
  expect([one.node, two.node]).toEqual([undefined, undefined]);
  expect(await five.values(far)).toEqual(["kept", "after"]);
});
