// The moves of the roster as tasks of the operator's surface: the same at every node
// (docs/decisions/106-moves.md). A site that has joined and not yet taken part has no move: its task
// `join-N` is made of its state alone.

import { adminErrors, type MovesPort, type Task } from "../../admin/index.ts";
import { type Clock, formatAddress } from "../../base/index.ts";
import {
  type ClusterNode,
  checkShrinking,
  checkStaying,
  clusterErrors,
  isFilling,
  isSettled,
  isUnderWay,
  type Move,
  opposite,
  type Site,
} from "../../cluster/index.ts";

type Member = Pick<ClusterNode, "roster" | "board" | "store">;

export function movesPort(member: Member, clock: Clock): MovesPort {
  const { roster } = member;
  const nowMs = (): number => Math.floor(clock.wallUs() / 1_000);
  const find = (id: string): Move => {
    const move = roster.roster.moves.find((each) => idOf(each) === id);
    if (move === undefined) throw adminErrors.thingMissing({ thing: "task", name: id });
    return move;
  };
  const joins = (): Task[] => joiningSites(member).map((site) => joinOf(site, member, nowMs()));
  const steer: MovesPort["steer"] = async (id, verb, bytesPerSecond = 0) => {
    await roster.catchUp();
    const site = joiningSites(member).find((each) => joinIdOf(each) === id);
    if (site !== undefined) return steerJoin(site, verb, member, nowMs());
    if (verb === "cancel") await checkCancel(member, find(id));
    const value = verb === "throttle" ? bytesPerSecond : nowMs();
    await roster.change({ kind: "steer", move: find(id).number, verb, value });
    await roster.catchUp();
    return taskOf(find(id), member, nowMs());
  };
  return {
    list: () => {
      const moves = roster.roster.moves.map((move) => taskOf(move, member, nowMs()));
      return [...moves, ...joins()].toReversed();
    },
    get: (id) => joins().find((task) => task.id === id) ?? taskOf(find(id), member, nowMs()),
    steer,
  };
}

/** An evacuation undoes a join, and `stay` undoes it. @throws as `checkShrinking`. */
async function checkCancel(member: Member, move: Move): Promise<void> {
  const back = opposite(move, member.roster.roster);
  if (!isUnderWay(move) || typeof back === "string") return;
  if (back.kind === "stay") await checkStaying(member, back.node);
  if (back.kind === "evacuate") await checkShrinking(member, { kind: back.kind, node: back.node });
}

function idOf({ number }: Move): string {
  return `move-${number}`;
}

function taskOf(move: Move, member: Member, nowMs: number): Task {
  const { cause, node, state, shards, bytesPerSecondMax } = move;
  const left = isUnderWay(move) ? leftOf(shards, member) : [];
  const done = state === "cancelled" ? 0 : shards.length - left.length;
  const startedMs = move.startedMs || nowMs;
  const perMs = state === "running" && nowMs > startedMs ? done / (nowMs - startedMs) : 0;
  const about = node === 0 ? cause : `${cause} of node ${node}`;
  return {
    id: idOf(move),
    kind: "move",
    state,
    options: {
      cause,
      ...(node > 0 && { node }),
      ...(bytesPerSecondMax > 0 && { bytesPerSecondMax }),
    },
    phase: `${about}: ${state === "running" ? phaseOf(move, left, member) : state}`,
    startedMs,
    endedMs: isUnderWay(move) ? undefined : move.endedMs || startedMs,
    done,
    total: shards.length,
    unit: "shards",
    ratePerS: Math.round(perMs * 10_000) / 10,
    etaMs: perMs > 0 ? Math.round(left.length / perMs) : undefined,
    report: { shards: [...shards], left },
  };
}

/** Never spread, a shard that is filled keeps a node that goes until all are: it counts as done. */
function leftOf(shards: readonly number[], member: Member): number[] {
  const { roster, board } = member;
  const filling = shards.filter((shard) => {
    const view = board.isInUse ? undefined : board.viewOf(shard);
    return view !== undefined && isFilling(view, roster.roster.placements.get(shard) ?? []);
  });
  return filling.length > 0 ? filling : shards.filter((shard) => !stands(shard, member));
}

function stands(shard: number, { roster, board }: Member): boolean {
  const [view, wanted] = [board.viewOf(shard), roster.roster.placements.get(shard)];
  return wanted === undefined || (view !== undefined && isSettled(view, wanted));
}

/** What one of its shards is at. */
function phaseOf({ startedMs }: Move, left: readonly number[], { board }: Member): string {
  if (startedMs === 0) return "placing";
  for (const shard of left) {
    const [learner] = board.viewOf(shard)?.configuration.learners ?? [];
    if (learner !== undefined) return `node ${learner} gets shard ${shard}`;
  }
  return left.length === 0 ? "ending" : `changing the voters of shard ${left[0]}`;
}

// ---------------------------------------------------------------- joins before their moves

function joiningSites({ roster }: Member): Site[] {
  return [...roster.roster.sites.values()].filter(({ state }) => state === "joining");
}

function joinIdOf({ node }: Site): string {
  return `join-${node}`;
}

/** The roster does not say since when. */
function joinOf(site: Site, member: Member, nowMs: number): Task {
  return {
    id: joinIdOf(site),
    kind: "move",
    state: "running",
    options: { cause: "join", node: site.node },
    phase: `join of node ${site.node}: ${awaitedOf(site, member)}`,
    startedMs: nowMs,
    done: 0,
    total: 0,
    unit: "shards",
    ratePerS: 0,
  };
}

/** The roster takes one learner at a time. */
function awaitedOf({ node, name, address }: Site, { roster }: Member): string {
  const [learner = node] = roster.group.status().configuration.learners;
  const first = roster.roster.sites.get(learner);
  if (learner !== node && first?.state === "joining") return `waits behind ${joinIdOf(first)}`;
  return `waits for ${name} to start at ${formatAddress(address)}; if it runs, see its log`;
}

/** Taken back as its move would be, which it may have become meanwhile. @throws as `checkShrinking`. */
async function steerJoin(site: Site, verb: string, member: Member, nowMs: number): Promise<Task> {
  const { node } = site;
  if (verb !== "cancel") {
    const fault = `nothing is sent to node ${node} yet`;
    const reason = `${fault}: ${verb} its move once it has started, or cancel ${joinIdOf(site)}`;
    throw clusterErrors.refused({ reason });
  }
  const back = { kind: "evacuate", node } as const;
  await checkShrinking(member, back);
  await member.roster.change(back);
  await member.roster.catchUp();
  const phase = `join of node ${node}: cancelled`;
  return { ...joinOf(site, member, nowMs), state: "cancelled", phase, endedMs: nowMs };
}
