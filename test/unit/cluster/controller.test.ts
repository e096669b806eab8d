import { expect, onTestFinished, test, vi } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { Controller, type ControllerParts } from "../../../src/cluster/controller.ts";
import { applyCommand, emptyRoster, type RosterCommand } from "../../../src/cluster/index.ts";

const shard = 1;

/** The leader of a roster whose node 4 is evacuated. It leads no shard, and sees one without node 4. */
function rig() {
  const clock = new SimClock();
  const sites = [1, 2, 3, 4].map((node) => ({
    ...{ node, name: `n${node}`, siteId: `s${node}`, diskId: `d${node}` },
    ...{ zone: "", address: { path: `/n${node}` } },
  }));
  const client = {
    group: { role: "leader", node: 1 },
    roster: emptyRoster,
    async change(command: RosterCommand) {
      const { roster, answer } = applyCommand(client.roster, command);
      expect(answer).toMatchObject({ ok: true });
      client.roster = roster;
    },
  };
  void client.change({ kind: "found", cluster: "plant", version: 4, replicas: 3, sites });
  void client.change({ kind: "place", shard, nodes: [1, 2, 3, 4] });
  void client.change({ kind: "evacuate", node: 4 });
  const view = {
    ...{ group: shard, epoch: 1, term: 2, leader: 2, commit: 8, configurationIndex: 9 },
    configuration: { voters: [1, 2, 3], learners: [] },
  };
  const controller = new Controller({
    ...{ clock, logger: silentLogger, roster: client, host: { status: () => [] } },
    ...{ board: { views: () => [view], viewOf: () => view }, founding: undefined },
    ...{ isGone: () => false, isLog: () => true },
  } as unknown as ControllerParts);
  return { clock, client, view, controller };
}

test("an evacuated site leaves, and its move ends, only when its removal is committed", async () => {
  const { clock, client, view, controller } = rig();
  const told = () => [client.roster.sites.get(4)?.state, client.roster.moves.at(-1)?.endedMs !== 0];
  await clock.advance(5_000);
  expect(told()).toEqual(["evacuating", false]);
  view.commit = 9;
  await clock.advance(5_000);
  expect(told()).toEqual(["left", true]);
  controller.close();
});

/** Follows the roster, and leads a shard whose learner, node 4, shall vote. */
function leading() {
  const clock = new SimClock();
  const learner = { node: 4, active: true, match: 0 };
  const status = {
    ...{ group: shard, id: 2, role: "leader", state: "up", term: 2 },
    ...{ commit: 5, configurationIndex: 5 },
    ...{ configuration: { voters: [1, 2, 3], learners: [4] }, peers: [learner] },
  };
  const changeMembership = vi.fn();
  const client = {
    group: { role: "follower", node: 2 },
    roster: { ...emptyRoster, placements: new Map([[shard, [1, 2, 3, 4]]]) },
    catchUp: async (): Promise<void> => undefined,
  };
  const controller = new Controller({
    ...{ clock, logger: silentLogger, roster: client },
    host: { status: () => [{ ...status }], group: () => ({ changeMembership }) },
    board: { views: () => [], isReady: () => true },
  } as unknown as ControllerParts);
  onTestFinished(() => controller.close());
  return { clock, client, learner, status, changeMembership };
}

test("a learner that has stored nothing gets no vote, however short the log is", async () => {
  const { clock, learner, changeMembership } = leading();
  await clock.advance(5_000);
  expect(changeMembership).not.toHaveBeenCalled();
  learner.match = 5;
  await clock.advance(500);
  expect(changeMembership).toHaveBeenCalledWith({ op: "promote", node: 4 });
});

test("a step is chosen by the roster as it is behind a read", async () => {
  const { clock, client, learner, changeMembership } = leading();
  learner.match = 5;
  client.catchUp = async () => void client.roster.placements.set(shard, [1, 2, 3]);
  await clock.advance(500);
  expect(changeMembership.mock.calls).toEqual([[{ op: "remove", node: 4 }]]);
});

test("a read that began before another led the shard allows no step", async () => {
  const { clock, client, learner, status, changeMembership } = leading();
  learner.match = 5;
  client.catchUp = async () => void status.term++;
  await clock.advance(5_000);
  expect(changeMembership).not.toHaveBeenCalled();
});
