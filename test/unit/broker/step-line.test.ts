import { expect, test } from "vitest";
import { StepLine, wouldOvertake } from "../../../src/broker/step-line.ts";
import { WaitingRun } from "../../../src/broker/waiting-run.ts";
import { decodeContextDefault, encodePacket, RunReader } from "../../../src/mqtt/index.ts";
import { publishPacket } from "../../support/sim-client.ts";

const oneWay = {};

function lineUp(line: StepLine, topics: string[], state: "done" | "deciding"): WaitingRun {
  const bytes = Buffer.concat(topics.map((topic) => encodePacket(publishPacket(topic, "", 1), 5)));
  const reader = new RunReader();
  const frames = reader.read(bytes, 0, bytes.length, decodeContextDefault, undefined)!;
  reader.extend(frames, bytes.length, decodeContextDefault, { wayOf: () => oneWay });
  const run = new WaitingRun(frames, "p", 1, state);
  line.add(run);
  line.noteTopics(run);
  return run;
}

test("of a run that is wanted after all, nothing is stored ahead of unstored ones of its topic", () => {
  const line = new StepLine();
  lineUp(line, ["a", "a"], "done");
  const parts = line.partsOf(lineUp(line, ["b", "a", "b"], "deciding"));
  expect([line.messages, line.deciding]).toEqual([5, 3]);
  for (const part of parts) {
    part.plan = { retained: undefined, append: { keep: true, evidence: undefined } };
  }
  expect(parts.map(wouldOvertake)).toEqual([false, true, false]);
  line.drop(1);
  expect(parts.map(wouldOvertake)).toEqual([false, false, false]);
});
