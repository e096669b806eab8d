import { expect, test, vi } from "vitest";
import { type ByteConnection, SimClock } from "../../../src/base/index.ts";
import { createBrokerCounters } from "../../../src/broker/counters.ts";
import { OutboundTotal } from "../../../src/broker/outbound-total.ts";
import {
  ConnectionOutput,
  createChunkPool,
  smallTurnWritesMax,
  WriteTurn,
} from "../../../src/broker/write-path.ts";

const nothing = (): void => undefined;
const crowdCount = 2 * smallTurnWritesMax + 10;
const [first, last] = [0, crowdCount - 1];

/** A crowd, each of which has been told "news"; one more connection stands by. */
function toldCrowd() {
  const clock = new SimClock();
  const planned: Array<() => void> = [];
  vi.spyOn(clock, "soon").mockImplementation((task) => void planned.push(task));
  const counters = createBrokerCounters();
  const total = new OutboundTotal(2 ** 30, { clock, counters, log: { warn: nothing } });
  const turn = new WriteTurn({ clock, pool: createChunkPool(), total, counters });
  const written: Array<[number, string]> = [];
  const outputs = Array.from({ length: crowdCount + 1 }, (_, index) => {
    const transport: ByteConnection = {
      ...{ remote: "device:1", unsentBytes: 0 },
      ...{ pause: nothing, resume: nothing, end: nothing, destroy: nothing },
      write: (bytes) => void written.push([index, Buffer.from(bytes).toString()]),
    };
    return new ConnectionOutput(turn, transport, 1e6, nothing);
  });
  const say = (index: number, text: string) => outputs[index]!.buffer.write(Buffer.from(text));
  for (let index = 0; index < crowdCount; index++) say(index, "news");
  /** Returns what it has written. */
  const runTurn = () => {
    for (const task of planned.splice(0)) task();
    return written.splice(0);
  };
  return { counters, outputs, planned, say, runTurn };
}

test("a small message for a crowd leaves over several turns, in order, and once", () => {
  const { counters, planned, runTurn } = toldCrowd();
  const turns = [runTurn(), runTurn(), runTurn()];
  expect(turns.map(({ length }) => length)).toEqual([smallTurnWritesMax, smallTurnWritesMax, 10]);
  expect(turns.flat()).toEqual(Array.from({ length: crowdCount }, (_, index) => [index, "news"]));
  expect([planned.length, counters.writeTurnsCut]).toEqual([0, 2]);
});

test("others are answered before the rest of the crowd", () => {
  const { say, runTurn } = toldCrowd();
  runTurn();
  say(crowdCount, "pong");
  expect(runTurn()[0]).toEqual([crowdCount, "pong"]);
});

test("a second message joins the first where that waits, and starves nobody", () => {
  const { say, runTurn } = toldCrowd();
  const heard = new Map<number, string>();
  for (let count = 0; count < 3; count++) {
    for (const [index, text] of runTurn()) heard.set(index, (heard.get(index) ?? "") + text);
    for (let index = 0; index < crowdCount; index++) say(index, "+");
  }
  expect([heard.get(first), heard.get(last)]).toEqual(["news++", "news++"]);
});

test("nothing piles up for one that waits", () => {
  const { say, runTurn } = toldCrowd();
  runTurn();
  const more = "x".repeat(1024);
  say(last, more);
  expect(runTurn().at(-1)).toEqual([last, `news${more}`]);
});

test("one that ends while it waits gets what it was told", () => {
  const { outputs, runTurn } = toldCrowd();
  runTurn();
  outputs[last]!.finish();
  const rest = [...runTurn(), ...runTurn()];
  expect(rest.filter(([index]) => index === last)).toEqual([[last, "news"]]);
});
