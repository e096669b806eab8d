// Moves: what the roster keeps of each command that sends shards to other sites, so that an operator
// can watch and steer it at any node (docs/decisions/106-moves.md).
//
// Keeps: a move only names and holds back what placements say; none of it is needed for shards to get
// there. One that is cancelled is taken back by the opposite command, which is a move of its own.

import type { Move, Roster, RosterCommand, SteerMove } from "./roster-state.ts";

/** Kept in the roster; those that have ended go first. */
export const movesMax = 32;

export function isUnderWay({ state }: Move): boolean {
  return state === "running" || state === "paused";
}

/** No replica of it is begun: every move that it belongs to is paused. */
export function isHeldBack({ moves }: Roster, shard: number): boolean {
  const own = moves.filter((move) => isUnderWay(move) && move.shards.includes(shard));
  return own.length > 0 && own.every(({ state }) => state === "paused");
}

/** The lowest throttle of the moves that it belongs to; undefined where none has one. */
export function copyRateOf({ moves }: Roster, shard: number): number | undefined {
  const rates = moves
    .filter((move) => isUnderWay(move) && move.bytesPerSecondMax > 0 && move.shards.includes(shard))
    .map(({ bytesPerSecondMax }) => bytesPerSecondMax);
  return rates.length === 0 ? undefined : Math.min(...rates);
}

/** The moves behind a command that has made `after` of `before`. */
export function movesAfter(before: Roster, after: Roster, command: RosterCommand): readonly Move[] {
  const { moves } = after;
  if (command.kind === "place") {
    const { shard } = command;
    if (!before.placements.has(shard)) return moves;
    const takes = (move: Move) => isUnderWay(move) && move.startedMs === 0;
    return moves.map((move) =>
      takes(move) && !move.shards.includes(shard)
        ? { ...move, shards: [...move.shards, shard] }
        : move,
    );
  }
  const cause = causeOf(before, after, command);
  if (cause === undefined) return moves;
  const node = "node" in command ? command.node : 0;
  const { replicas, spread } = before;
  const move: Move = {
    number: (moves.at(-1)?.number ?? 0) + 1,
    cause,
    node,
    state: "running",
    startedMs: 0,
    endedMs: 0,
    bytesPerSecondMax: 0,
    shards: [],
    before: { replicas, isSpread: spread === "on", zone: before.sites.get(node)?.zone ?? "" },
  };
  const kept = moves.map((each) => overtaken(each, move));
  if (kept.length >= movesMax) {
    const ended = kept.findIndex((each) => !isUnderWay(each));
    kept.splice(Math.max(0, ended), 1);
  }
  return [...kept, move];
}

function causeOf(before: Roster, after: Roster, command: RosterCommand): Move["cause"] | undefined {
  const isSpread = after.spread === "on";
  if (command.kind === "replicas" || command.kind === "spread") {
    const isOther = isSpread !== (before.spread === "on");
    return isOther || (isSpread && after.replicas !== before.replicas) ? "replicas" : undefined;
  }
  if (!("node" in command)) return undefined;
  const [was, is] = [before.sites.get(command.node), after.sites.get(command.node)];
  if (command.kind === "moved") return isSpread && was?.zone !== is?.zone ? "zone" : undefined;
  if (was?.state === is?.state || command.kind === "leave") return undefined;
  return command.kind === "activate" ? "join" : command.kind;
}

/** An evacuation ends with a `stay`; nothing holds back what a lost site had. */
function overtaken(move: Move, later: Move): Move {
  if (!isUnderWay(move) || move.node !== later.node) return move;
  if (later.cause === "stay" && move.cause === "evacuate") return { ...move, state: "cancelled" };
  return later.cause === "forget" ? { ...move, state: "running" } : move;
}

/** What becomes of it; a sentence where that cannot be. */
export function steered(move: Move, { verb, value }: SteerMove): Move | string {
  if (!isUnderWay(move)) {
    const isRepeat = verb === "begin" || verb === "end";
    if (isRepeat || (verb === "cancel" && move.state === "cancelled")) return move;
    return `move ${move.number} is ${move.state}: there is nothing to ${verb}`;
  }
  switch (verb) {
    case "begin":
      return { ...move, startedMs: move.startedMs || value };
    case "throttle":
      return { ...move, bytesPerSecondMax: value };
    case "pause":
    case "resume":
      return { ...move, state: verb === "pause" ? "paused" : "running" };
    default:
      return { ...move, state: verb === "end" ? "done" : "cancelled", endedMs: value };
  }
}

/** What takes it back; a sentence where nothing does. */
export function opposite({ cause, node, before }: Move, roster: Roster): RosterCommand | string {
  if (cause === "join" || cause === "stay") return { kind: "evacuate", node };
  if (cause === "evacuate") return { kind: "stay", node };
  if (cause === "replicas") {
    return { kind: "spread", count: before.replicas, isSpread: before.isSpread };
  }
  const address = roster.sites.get(node)?.address;
  if (cause === "zone" && address !== undefined) {
    return { kind: "moved", node, address, zone: before.zone };
  }
  return `node ${node} is forgotten, and never comes back: pause or throttle this move instead`;
}
