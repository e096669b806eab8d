// What a look at a stopped member tells of replicas that are old or would not start, and what is
// refused before anything changes (docs/operating/cluster.md).

import { expect, onTestFinished, test, vi } from "vitest";
import { storeErrors } from "../../src/store/errors.ts";
import { Shard } from "../../src/store/shard.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf, surveyAt } from "../support/cluster-three.ts";
import { SpreadFive } from "../support/spread-five.ts";

test("no shard is recovered by itself where shards were never spread: nobody would follow", async () => {
  const three = new ClusterThree("never spread");
  const { c } = three;
  await three.start();
  await three.append(c, "t", "1");
  c.end("kill");
  const before = await three.survey(c);
  await expect(three.recover(c, [3])).rejects.toMatchObject({
    code: "CLUSTER_RECOVERY_REFUSED",
    message: expect.stringMatching(/never spread.*without --shard/),
  });
  expect(await three.survey(c)).toEqual(before);
});

test("a shard is recovered by itself where the order to spread is in the roster's snapshot alone", async () => {
  const five = await (await new SpreadFive("snapshot").start()).spread();
  const [{ shard }, [last]] = [five, five.holders() as [ClusterMachine]];
  const { group } = nodeOf(last).roster;
  expect(group.snapshotAt(group.appliedIndex)).toBe(true);
  await five.clock.advance(1_000);
  expect(await five.recover(last, [shard])).toMatch(/ as epoch 2$/);
});

/** The third replica was away while the log was cut; `adopt` is what becomes of its copy. */
async function copying(seed: string, adopt: Shard["adopt"]) {
  const five = await (await new SpreadFive(seed).start()).spread();
  const { shard } = five;
  const [leader, second, last] = five.holders() as [ClusterMachine, ClusterMachine, ClusterMachine];
  await five.append(leader, "old");
  await five.clock.advance(1_000);
  last.end("kill");
  for (let round = 0; round < 10; round++) {
    await five.append(leader, `${round}`);
    await five.clock.advance(500);
    for (const each of [leader, second]) await five.complete(nodeOf(each).store.checkpoint());
  }
  const adopting = vi.spyOn(Shard.prototype, "adopt").mockImplementation(adopt);
  onTestFinished(() => adopting.mockRestore());
  await five.start();
  await five.clock.advance(5_000);
  adopting.mockRestore();
  for (const each of five.machines) each.end("kill");
  return { five, shard, last };
}

test("a replica that was being sent a copy is called old, also in the words, until it is recovered", async () => {
  const gone = () => Promise.reject(storeErrors.copyGone({ what: "its state" }));
  const { five, shard, last } = await copying("half copied", gone);
  for (const shards of [undefined, [shard]]) {
    const { replicas, confirmation, fault } = await surveyAt(last, five.world, shards);
    expect(replicas.filter(({ old }) => old !== undefined)).toMatchObject([
      { group: shard, old: expect.stringMatching(/^it was being sent a copy/) },
    ]);
    expect(confirmation).toMatch(/, with old replicas of groups 3$/);
    expect(fault).toBeUndefined();
  }
  await five.recover(last, [shard]);
  expect((await surveyAt(last, five.world)).confirmation).not.toContain("old");
});

test("a replica that has switched to a copy which its log does not reach is refused", async () => {
  const { adopt } = Shard.prototype;
  const { five, shard, last } = await copying("switched", async function (this: Shard, ...given) {
    await adopt.apply(this, given);
    await new Promise(() => undefined);
  });
  for (const shards of [undefined, [shard]]) {
    await expect(five.recover(last, shards)).rejects.toThrow("group 3 would not start");
  }
});

test("a replica that was told that its group goes on without it is called old", async () => {
  const three = new ClusterThree("taken out");
  const { a, c, clock } = three;
  await three.start();
  c.end("kill");
  await clock.complete(nodeOf(a).roster.change({ kind: "replicas", count: 1 }));
  await clock.complete(nodeOf(a).roster.change({ kind: "evacuate", node: 3 }));
  const votersOf = () => nodeOf(a).host.group(3)?.status().configuration.voters;
  await three.until(() => votersOf()?.length === 2);
  // Taken back, and held there: the node is a member, and in no shard of messages.
  await clock.complete(nodeOf(a).roster.change({ kind: "stay", node: 3 }));
  for (const each of [a, three.b]) nodeOf(each).controller.close();
  await three.append(a, "t", "without it");
  c.start();
  await clock.advance(10_000);
  c.end("kill");
  const { replicas, confirmation } = await three.survey(c);
  expect(replicas.find(({ group }) => group === 3)?.old).toBe("its group has gone on without it");
  expect(confirmation).toMatch(/, with old replicas of groups [\d ]*3/);
});

test("a replica that went down while its shard was being moved away is called old", async () => {
  const five = await new SpreadFive("moving").start();
  await five.order({ kind: "spread", count: 3, isSpread: true });
  await five.until(() => five.strangers().length === 2);
  const [{ shard }, [far]] = [five, five.strangers() as [ClusterMachine]];
  far.end("kill");
  const { replicas } = await surveyAt(far, five.world, [shard]);
  expect(replicas[0]?.old).toMatch(/^it was being moved to nodes \d \d \d/);
});

/** A node whose replica was moved away is stopped where `hold` keeps it from clearing that. */
async function movedAway(seed: string, hold: (machine: ClusterMachine) => void) {
  const five = await new SpreadFive(seed).start();
  const { shard } = five;
  await five.append(five.machines[0]!, "1");
  await five.complete(Promise.all(five.open.map(({ store }) => store.checkpoint())));
  for (const each of five.machines) hold(each);
  onTestFinished(() => void vi.restoreAllMocks());
  await five.order({ kind: "spread", count: 3, isSpread: true });
  await five.clock.advance(20_000);
  const [far] = five.strangers() as [ClusterMachine];
  far.end("kill");
  return { five, shard, far };
}

test("a replica that was taken out and not yet cleared is called old", async () => {
  const { five, shard, far } = await movedAway("moved", (each) => {
    vi.spyOn(nodeOf(each).logs, "clear").mockResolvedValue(false);
  });
  const { replicas, confirmation } = await surveyAt(far, five.world, [shard]);
  expect(replicas).toMatchObject([{ old: "its group has gone on without it" }]);
  expect(confirmation).toContain("with old replicas of groups 3");
});

test("a replica that has given up its log and not yet its state is refused", async () => {
  const { five, far } = await movedAway("half cleared", () => {
    vi.spyOn(Shard.prototype, "adopt").mockReturnValue(new Promise(() => undefined));
  });
  await expect(five.recover(far)).rejects.toThrow("group 3 would not start");
});
