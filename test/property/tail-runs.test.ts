// Readers at the tail get what is appended in runs, each once and in order: whether they take runs or
// messages, and with room for all of it or little.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import type { AppendRun, LocalStore, TtvRun } from "../../src/store/index.ts";
import { amount } from "../support/amount.ts";
import { Reader } from "../support/store-calls.ts";
import { StoreMachine } from "../support/store-machine.ts";

/** Takes as much of a run as it has room for. */
class RunReader extends Reader {
  inRuns = 0;

  offerRun(run: TtvRun, matches: readonly string[]): number {
    const count = Math.min(this.room, run.count);
    for (let at = 0; at < count; at++) {
      const [from, timeUs] = [run.frameStart(at), run.timeUs(at)];
      const frame = run.frames.subarray(from, from + run.frameBytes(at));
      const { form, qos, retain, ref } = run;
      const ttv = {
        topic: run.topic(at),
        timeUs,
        form,
        qos,
        retain,
        frame,
        ref: { ...ref, timeUs },
      };
      super.offer({ ...ttv, publisher: "p", expiryUs: 0, expiryOffset: 0 }, matches);
    }
    this.inRuns += count;
    return count;
  }
}

const filters = ["a/1", "a/+", "#", "b/#"] as const;
const readers = fc.array(
  fc.record({
    takesRuns: fc.boolean(),
    filters: fc.uniqueArray(fc.constantFrom(...filters), { minLength: 1, maxLength: 3 }),
    room: fc.constantFrom(0, 1, 7, 300, 100_000),
  }),
  { minLength: 1, maxLength: 4 },
);
/** Topics of a run, with how often each follows itself. */
const runs = fc.array(
  fc.array(
    fc.tuple(
      fc.constantFrom("a/1", "a/2", "b/1", "b/x/y", "c"),
      fc.oneof(fc.integer({ min: 1, max: 5 }), fc.integer({ min: 1, max: 400 })),
      fc.constantFrom(0, 3, 200, 9_000),
    ),
    { minLength: 1, maxLength: 6 },
  ),
  { minLength: 1, maxLength: 4 },
);

type Appended = { topic: string; value: string; timeUs: number };

async function append(m: StoreMachine, store: LocalStore, parts: [string, number, number][]) {
  const sent: Array<Omit<Appended, "timeUs">> = parts.flatMap(([topic, times, padding], part) =>
    Array.from({ length: padding > 1000 ? Math.min(times, 9) : times }, (_, at) => {
      return { topic, value: `${part}.${at}${"x".repeat(padding)}` };
    }),
  );
  const frames = sent.map(({ value }) => Buffer.from(value));
  const starts = [0];
  for (const frame of frames) starts.push((starts.at(-1) ?? 0) + frame.length);
  const topics = sent.map(({ topic }) => topic);
  const run: AppendRun = {
    ...{ publisher: "p", form: "raw", qos: 1, topics, starts },
    bytes: Buffer.concat(frames),
  };
  const stored: Appended[] = [];
  await m.clock.complete(
    new Promise<void>((resolve) => {
      store.appendRun(run, (error, { from, count, timeUs }) => {
        expect(error).toBeUndefined();
        for (let at = 0; at < count; at++) {
          stored.push({ ...(sent[from + at] as Appended), timeUs: timeUs + at });
        }
        if (stored.length === sent.length) resolve();
      });
    }),
  );
  return stored;
}

test("what is appended in runs reaches every reader at the tail once and in order", async () => {
  let inRuns = 0;
  await fc.assert(
    fc.asyncProperty(runs, readers, async (batches, wanted) => {
      const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
      const { store } = await m.clock.complete(m.open());
      await m.clock.complete(store.start());
      const all: Appended[] = [];
      const asked = wanted.map((each) => {
        const Kind = each.takesRuns ? RunReader : Reader;
        return { ...each, reader: new Kind(store, each.filters, new Map(), { room: each.room }) };
      });
      await m.clock.advance(20);
      for (const parts of batches) {
        all.push(...(await append(m, store, parts)));
        for (const { reader } of asked) {
          reader.room = Math.max(reader.room, 0) + 100_000;
          reader.subscriber.wake();
        }
        await m.clock.advance(20);
        for (const { reader, room } of asked) reader.room = room;
      }
      for (const { reader } of asked) {
        reader.room = 1_000_000;
        reader.subscriber.wake();
      }
      await m.clock.runUntil(() => asked.every(({ reader }) => reader.subscriber.atTail));
      for (const { reader, filters: own } of asked) {
        const due = all.flatMap(({ topic, value, timeUs }) => {
          const matched = own.filter((filter) => matches(filter, topic));
          return matched.length === 0 ? [] : [[topic, value, timeUs, matched.sort().join(" ")]];
        });
        const got = reader.received.map(({ topic, value, timeUs, filters: matched }) => [
          ...[topic, value, timeUs, matched.sort().join(" ")],
        ]);
        expect(got).toEqual(due);
        if (reader instanceof RunReader) inRuns += reader.inRuns;
      }
      await m.clock.complete(store.close());
    }),
    { numRuns: Number(process.env.FLAGSTONE_TAIL_RUNS ?? amount(15, 40)), endOnFailure: true },
  );
  expect(inRuns).toBeGreaterThan(0);
});

function matches(filter: string, topic: string): boolean {
  if (filter === "#" || filter === topic) return true;
  if (filter === "b/#") return topic.startsWith("b/");
  return filter === "a/+" && topic.startsWith("a/");
}
