// `layoutOptions.patterns` that change from one start to the next.

import { expect, test } from "vitest";
import { ltsSettingsDefault } from "../../../src/store/core/lts.ts";
import type { LocalStore } from "../../../src/store/index.ts";
import { parseTopicFilter } from "../../../src/topic/index.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { type Process, StoreMachine } from "../../support/store-machine.ts";

const topics = ["metrics/one/cpu", "orders/1", "metrics/two/cpu"];
const declared = ["metrics/+/cpu"];

async function boot(m: StoreMachine, patterns: string[]): Promise<Process> {
  const lts = { ...ltsSettingsDefault, patterns: patterns.map((each) => parseTopicFilter(each)) };
  const process = await m.clock.complete(m.open({ lts }), 600_000);
  await m.clock.complete(process.store.start(), 600_000);
  return process;
}

async function fill(m: StoreMachine, store: LocalStore): Promise<void> {
  for (const topic of topics) await m.clock.complete(append(store, appendRequest(topic, topic)));
}

async function readAll(m: StoreMachine, store: LocalStore): Promise<string[]> {
  const reader = new Reader(store, ["#"], new Map(store.logShards.map((shard) => [shard, 0])));
  await m.clock.runUntil(() => reader.subscriber.atTail);
  await m.clock.advance(10);
  return reader.values;
}

test.each([
  { before: [], after: declared },
  { before: declared, after: [] },
])("what was logged under $before is replayed under $after", async ({ before, after }) => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  await fill(m, (await boot(m, before)).store);
  m.kill();
  expect(await readAll(m, (await boot(m, after)).store)).toEqual(topics);
});

test("a pattern that comes to a generation without topics is used, and stored with it", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const first = await boot(m, []);
  await m.clock.complete(first.store.rotate());
  await m.stop(first);
  const second = await boot(m, declared);
  await fill(m, second.store);
  await m.clock.complete(second.store.checkpoint());
  await m.stop(second);
  const { store } = await boot(m, declared);
  expect(await readAll(m, store)).toEqual(topics);
  const streams = await m.clock.complete(store.operator.streams(store.logShards[0]!, 2));
  expect(streams).toHaveLength(2);
});

test("what a generation inherits fits the least entry of a log, however long its topics", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 }, log: { recordBytesMax: 2 ** 20 } });
  const { store } = await boot(m, ["+"]);
  for (let n = 0; n < 30; n++) {
    const topic = `any/${n % 6}/${n}${"語".repeat(20_000)}`;
    await m.clock.complete(append(store, appendRequest(topic, "")));
  }
  await m.clock.complete(store.rotate());
  await fill(m, store);
});

test("a first message that leaves its entry no room for the patterns is refused", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 }, log: { recordBytesMax: 2 ** 20 } });
  const { store } = await boot(m, [`${"long".repeat(500)}/+`]);
  const large = () =>
    m.clock.complete(append(store, appendRequest("t", "x".repeat(2 ** 20 - 999))));
  await expect(large()).rejects.toMatchObject({ code: "STORE_ENTRY_TOO_LARGE" });
  const bytes = Buffer.alloc(2 ** 20 - 999);
  const run = { publisher: "p", form: "raw", qos: 1, topics: ["t"], bytes } as const;
  const told = new Promise((done) => store.appendRun({ ...run, starts: [0, bytes.length] }, done));
  expect(await m.clock.complete(told)).toMatchObject({ code: "STORE_ENTRY_TOO_LARGE" });
  await fill(m, store);
  await large();
});
