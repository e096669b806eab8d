import { expect, onTestFinished, test, vi } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import {
  Controller,
  type ControllerParts,
  defaultControllerSettings,
} from "../../../src/cluster/controller.ts";
import type { Site } from "../../../src/cluster/core/roster.ts";
import { applyCommand, emptyRoster, type RosterCommand } from "../../../src/cluster/index.ts";
import { metaGroup } from "../../../src/cluster/raft-logs.ts";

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
    async decree(command: RosterCommand) {
      const { roster, answer } = applyCommand(client.roster, command);
      expect(answer).toMatchObject({ ok: true });
      client.roster = roster;
    },
  };
  void client.decree({ kind: "found", cluster: "plant", version: 4, replicas: 3, sites });
  void client.decree({ kind: "place", shard, nodes: [1, 2, 3, 4] });
  void client.decree({ kind: "evacuate", node: 4 });
  const view = {
    ...{ group: shard, epoch: 1, term: 2, leader: 2, commit: 8, configurationIndex: 9 },
    configuration: { voters: [1, 2, 3], learners: [] },
  };
  const controller = new Controller({
    ...{ clock, logger: silentLogger, roster: client, host: { status: () => [] } },
    ...{ board: { views: () => [view], viewOf: () => view }, founding: undefined },
    ...{ isGone: () => false, isLog: () => true, isOpen: () => true },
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
    board: { isInUse: true, views: () => [], isReady: () => true },
    ...{ isLog: () => false, isOpen: () => false },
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

test("a learner that is evacuated gets no vote in a map that it still needs", async () => {
  const { clock, client, learner, changeMembership } = leading();
  learner.match = 5;
  client.roster.sites = new Map([[4, { state: "evacuating" } as Site]]);
  await clock.advance(5_000);
  expect(changeMembership).not.toHaveBeenCalled();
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

/** Leads `movesMax` maps with node 4 as their learner, and one more shard that lacks node 5. */
async function stepsBesideLearners(fourth: Site["state"], lacking = 2): Promise<unknown[]> {
  const clock = new SimClock();
  const led = Array.from({ length: defaultControllerSettings.movesMax + 1 }, (_, at) => ({
    ...{ group: at + 1, id: 1, role: "leader", state: "up", term: 2, peers: [] },
    ...{ commit: 5, configurationIndex: 5 },
    configuration:
      at + 1 === lacking ? { voters: [1, 4], learners: [] } : { voters: [1], learners: [4] },
  }));
  const wanted = (group: number) =>
    group === lacking ? [1, 5] : fourth === "active" ? [1, 4] : [1];
  const roster = {
    ...emptyRoster,
    sites: new Map([[4, { state: fourth }]]),
    placements: new Map(led.map(({ group }) => [group, wanted(group)])),
  };
  const changeMembership = vi.fn();
  const controller = new Controller({
    ...{
      clock,
      logger: silentLogger,
      isOpen: () => true,
      isLog: (group: number) => group === lacking,
    },
    roster: { group: { node: 1 }, roster, catchUp: async () => undefined },
    host: { status: () => led, group: () => ({ changeMembership }) },
    board: { views: () => led, viewOf: (group: number) => led[group - 1] },
  } as unknown as ControllerParts);
  await clock.advance(500);
  controller.close();
  return changeMembership.mock.calls.flat();
}

test("learners that are being filled count against movesMax, those that are only kept do not", async () => {
  expect(await stepsBesideLearners("active")).toEqual([]);
  expect(await stepsBesideLearners("evacuating")).toEqual([{ op: "learner", node: 5 }]);
});

test("meta waits for no other move: without it a new node opens none of them", async () => {
  expect(await stepsBesideLearners("active", metaGroup)).toEqual([{ op: "learner", node: 5 }]);
});

/** Leads the roster of five, of which node 4 is evacuated, and sees a shard with these voters. */
async function removedFromRoster(voters: number[], fifth: "active" | "left"): Promise<unknown> {
  const clock = new SimClock();
  const peers = [2, 3].map((node) => ({ node, active: true, match: 5 }));
  const status = {
    ...{ group: 0, id: 1, role: "leader", state: "up", term: 2, commit: 5, configurationIndex: 5 },
    ...{ configuration: { voters: [1, 2, 3, 4, 5], learners: [] }, peers },
  };
  const view = { ...status, group: shard, configuration: { voters, learners: [] } };
  const wanted = fifth === "active" ? [1, 2, 3, 5] : [1, 2, 3];
  const roster = {
    ...emptyRoster,
    sites: new Map([
      [4, { state: "evacuating" }],
      [5, { state: fifth }],
    ]),
    placements: new Map([0, shard].map((group) => [group, wanted])),
  };
  const changeMembership = vi.fn();
  const controller = new Controller({
    ...{ clock, logger: silentLogger, isOpen: () => true },
    roster: { group: { node: 1 }, roster, catchUp: async () => undefined },
    host: { status: () => [status], group: () => ({ changeMembership, isAnswering: () => false }) },
    board: { views: () => [view], viewOf: () => view, isReady: () => true },
  } as unknown as ControllerParts);
  await clock.advance(500);
  controller.close();
  return changeMembership.mock.calls[0]?.[0].node;
}

test("an evacuated node stays in the roster while a shard is not known to be without it", async () => {
  expect(await removedFromRoster([], "active")).toBeUndefined();
  expect(await removedFromRoster([1, 2, 3], "active")).toBe(4);
});

test("a forgotten voter of the roster does not wait for one that is evacuated", async () => {
  expect(await removedFromRoster([1, 2, 3, 4], "left")).toBe(5);
});
