// A reader gets in runs what does not lie in a row: some topics of a stream, and streams that take
// turns (docs/decisions/188-picked-runs.md).

import { expect, test, vi } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import type { AppendRequest, DeliverableTtv, TtvRun } from "../../src/store/index.ts";
import { PickedRun } from "../../src/store/pools/picked-run.ts";
import { lookMs, stalledLooks } from "../../src/store/pools/rests.ts";
import { amount } from "../support/amount.ts";
import { append, appendRequest } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

type Seen = Pick<DeliverableTtv, "topic" | "ref" | "qos" | "expiryUs" | "expiryOffset" | "frame">;
type Reading = {
  readonly filters: readonly string[];
  /** Of each run; without it they come one by one. */
  readonly takesMax?: () => number | "full";
  /** For so long it has no room. */
  readonly restMs?: () => number;
};

function lineOf(ttv: Seen, isOwn: boolean, matches: readonly string[]): string {
  const { topic, ref, qos, expiryUs, expiryOffset, frame } = ttv;
  const place = [ref.generation, ref.stream, ref.timeUs];
  return [topic, place, qos, expiryUs, expiryOffset, isOwn, matches.toSorted(), frame].join(" ");
}

function seenAt(run: TtvRun, at: number): Seen {
  return {
    topic: run.topic(at),
    ref: { ...run.ref, stream: run.stream?.(at) ?? run.ref.stream, timeUs: run.timeUs(at) },
    qos: run.qos,
    expiryUs: run.expiryUs(0) && (run.expiryUs(at) || Number.NaN),
    expiryOffset: run.expiryOffset(at),
    frame: run.frames.subarray(run.frameStart(at), run.frameStart(at + 1)),
  };
}

/** All topics `d/N/x` share a stream, others have their own. Each part but the last is on disk. */
async function backlog(...parts: Array<readonly AppendRequest[]>) {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const seen = Array.from({ length: 20 }, (_, at) => appendRequest(`d/seen${at}/seen`, ""));
  for (const part of [seen, ...parts]) {
    await m.clock.complete(store.checkpoint());
    await m.clock.complete(Promise.all(part.map((one) => append(store, one))));
  }
  return async ({ filters, takesMax, restMs = () => 0 }: Reading) => {
    const lines: string[] = [];
    let [offers, untaken] = [0, 0];
    const offer = (ttv: DeliverableTtv, matches: readonly string[]): boolean => {
      offers++;
      return lines.push(lineOf(ttv, ttv.publisher === "own", matches)) > 0;
    };
    const offerRun = (run: TtvRun, matches: readonly string[]): number | "full" => {
      const room = takesMax === undefined || run.hasAnyOf("own") ? 0 : takesMax();
      if (room === "full") m.clock.schedule(restMs(), () => subscriber.wake());
      if (room === "full" || room === 0) return room;
      const count = Math.min(run.count, room);
      for (let at = 0; at < count; at++) lines.push(lineOf(seenAt(run, at), false, matches));
      offers++;
      untaken += run.count - count;
      return count;
    };
    const subscriber = store.subscribe({
      filters: filters.map((filter) => ({ filter, start: new Map(), context: filter })),
      positions: new Map(),
      port: { offer, offerRun, moved: () => undefined, missed: () => undefined },
    });
    subscriber.wake();
    await m.clock.runUntil(() => subscriber.atTail, 3_600_000);
    return { lines, offers, untaken };
  };
}

function drawRequest(random: SeededRandom, at: number, ownShare: number): AppendRequest {
  const root = random.chance(ownShare) ? random.pick(["e", "f", "g"]) : "d";
  const sizeBytes = random.chance(0.03) ? random.pick([9000, 33_000]) : 8 + random.below(300);
  return appendRequest(`${root}/${random.below(4)}/x`, `${at}`.padEnd(sizeBytes), {
    publisher: random.chance(0.01) ? "own" : "other",
    qos: random.chance(0.02) ? 2 : 1,
    ...(at % 100 > 70 && { expiryUs: 2 ** 52 + at, expiryOffset: at % 3 }),
  });
}

const filterSets = [["d/1/x"], ["+/1/+"], ["#"], ["e/#", "+/2/#"], ["+/0/x", "+/0/+"]];

test("picked runs hold what is offered one by one", { timeout: 600_000 }, async () => {
  using passing = vi.spyOn(PickedRun.prototype, "pass");
  for (let seed = 0; seed < amount(6, 30, 1000); seed++) {
    const random = new SeededRandom(seed);
    const ownShare = random.pick([0.05, 0.5, 0.9]);
    const drawPart = () =>
      Array.from({ length: random.below(400) }, (_, at) => drawRequest(random, at, ownShare));
    const read = await backlog(drawPart(), drawPart(), drawPart());
    for (const filters of filterSets) {
      const slow = await read({ filters });
      const fast = await read({
        filters,
        takesMax: () => random.pick([0, 1, 5, "full", 999, 999, 999, 999, 999, 999] as const),
        restMs: () => (random.chance(0.2) ? lookMs * random.pick([2, stalledLooks + 2]) : 1),
      });
      expect(fast.lines, `seed ${seed}, ${filters}`).toEqual(slow.lines);
    }
  }
  expect(passing).toHaveBeenCalled();
});

const inTurn = (root: string) =>
  Array.from({ length: 3 * 64 }, (_, at) => appendRequest(`${root}/${at % 3}/x`, "v"));

test.each([
  ["a third of a stream in memory", "d/1/x", [inTurn("d")], [64, 1]],
  ["a third of a stream on disk", "d/1/x", [inTurn("d"), []], [64, 1]],
  ["three streams in turn", "e/#", [inTurn("e"), []], [192, 9]],
])("few runs hold %s", async (_, filter, parts, [count, offersMax]) => {
  const read = await backlog(...parts);
  const { lines, offers } = await read({ filters: [filter], takesMax: () => 999 });
  expect(lines).toHaveLength(count as number);
  expect(offers).toBeLessThanOrEqual(offersMax as number);
});

test("little is picked in vain for a reader that takes one at a time", async () => {
  const read = await backlog(inTurn("d"));
  const { lines, untaken } = await read({ filters: ["d/1/x"], takesMax: () => 1 });
  expect(lines).toHaveLength(64);
  expect(untaken).toBeLessThanOrEqual(2 * 64);
});

test("a reader that has had little room gets long runs again", async () => {
  const read = await backlog(inTurn("d"));
  const rooms = [1];
  const { offers } = await read({ filters: ["d/1/x"], takesMax: () => rooms.pop() ?? 999 });
  expect(offers).toBe([1, 1, 2, 4, 8, 16, 32].length);
});

test("a long row behind a short one goes as it lies, without a copy", async () => {
  using passing = vi.spyOn(PickedRun.prototype, "pass");
  const row = (length: number, at: number) =>
    Array.from({ length }, () => appendRequest(`e/${at % 2}/x`, "v"));
  const read = await backlog([20, 20, 2, 40, 40].flatMap(row), []);
  const { lines, offers } = await read({ filters: ["e/#"], takesMax: () => 999 });
  expect([lines.length, offers]).toEqual([122, 5]);
  expect(passing).not.toHaveBeenCalled();
});

test("short runs that are taken whole do not make those of a small window long", async () => {
  // Eight of each forty change their QoS one after the other.
  const request = (at: number) =>
    appendRequest(`d/${at % 2}/x`, "v", { qos: at % 80 < 16 && at % 4 === 1 ? 2 : 1 });
  const read = await backlog(Array.from({ length: 800 }, (_, at) => request(at)));
  const { lines, untaken } = await read({ filters: ["d/1/x"], takesMax: () => 8 });
  expect(lines).toHaveLength(400);
  expect(untaken).toBeLessThan(150);
});
