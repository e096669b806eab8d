// The order of a topic whose route changes (docs/decisions/119-order-across-routes.md).

import { expect, test } from "vitest";
import { groupSettingsDefault, type LocalStore, type TtvRun } from "../../../src/store/index.ts";
import { amount } from "../../support/amount.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { type MachineOptions, StoreMachine } from "../../support/store-machine.ts";

const metrics = { name: "metrics", shards: 1, topics: ["m/#"] };
const claim = { incarnation: 7, ownerEpoch: 9 };

class RunReader extends Reader {
  offerRun(run: TtvRun): number | "full" {
    const count = Math.min(this.room, run.count);
    this.room -= count;
    for (let at = 0; at < count; at++) {
      const value = run.frames.toString("utf8", run.frameStart(at), run.frameStart(at + 1));
      const ref = { ...run.ref, timeUs: run.timeUs(at) };
      this.received.push({ ...ref, ref, value, topic: run.topic(at), filters: [] });
    }
    return count || "full";
  }
}

const read = (store: LocalStore, room = 1e6) =>
  new RunReader(store, ["#"], new Map(), { room, acrossRoutes: true });

async function start(settings: MachineOptions["store"] = {}, seed = 5) {
  const m = new StoreMachine({ seed, store: { shards: 1, ...settings } });
  const { store } = await m.boot();
  const sent: string[] = [];
  const next = (publisher = "p"): string => {
    sent.push(`${publisher}${sent.length}`.padEnd(8));
    return sent.at(-1)!;
  };
  const sendRun = (to: LocalStore, count: number, publisher = "p"): void => {
    const topics = Array<string>(count).fill("m/1");
    const bytes = Buffer.from(topics.map(() => next(publisher)).join(""));
    const starts = Array.from({ length: count + 1 }, (_, at) => 8 * at);
    to.appendRun({ publisher, form: "raw", qos: 1, topics, bytes, starts }, () => undefined);
  };
  const send = async (to = store): Promise<void> => {
    sendRun(to, 100);
    await m.clock.advance(50);
  };
  /** One at a time: each shard has its turn in between. */
  const drain = async (reader: Reader): Promise<string[]> => {
    for (let left = 2_000; left > 0 && !reader.subscriber.atTail; left--) {
      reader.room++;
      reader.subscriber.wake();
      await m.clock.advance(5);
    }
    return reader.values;
  };
  return { m, store, sent, next, sendRun, send, drain };
}

test("a backlog keeps its order over a database that is made, and topics that go and come back", async () => {
  const { m, store, sent, send, drain } = await start();
  const slow = read(store, 1);
  await send();
  await m.clock.complete(store.operator.createDatabase(metrics));
  await send();
  for (const topics of [[], ["m/+"], []]) {
    await m.clock.complete(store.operator.alterDatabase("metrics", { topics }));
    await send();
  }
  expect(await drain(slow)).toEqual(sent);
  m.crash();
  const back = read((await m.boot()).store);
  await m.clock.advance(100);
  expect(back.values).toEqual(sent);
});

test("a route that the configuration changes behind a kill keeps the order", async () => {
  const { m, sent, send, drain } = await start();
  await send();
  m.kill();
  const { store } = await m.clock.complete(m.open({ databases: [metrics] }));
  await m.clock.complete(store.start());
  await send(store);
  expect(await drain(read(store, 0))).toEqual(sent);
});

test("a topic that a drop hands to a third database keeps the order", async () => {
  const { m, store, sent, send, drain } = await start();
  await send();
  for (const name of ["one", "two"]) {
    await m.clock.complete(store.operator.createDatabase({ ...metrics, name }));
  }
  await m.clock.complete(store.operator.dropDatabase("one"));
  await send();
  expect(await drain(read(store, 0))).toEqual(sent);
});

test("what comes live waits for the backlog of another database, until that is dropped", async () => {
  const { m, store, sent, send } = await start({ databases: [metrics] });
  const reader = read(store, 0);
  await send();
  await m.clock.complete(store.operator.alterDatabase("metrics", { topics: [] }));
  reader.room = 1e6;
  await send();
  expect(reader.values).toEqual([]);
  await m.clock.complete(store.operator.dropDatabase("metrics", { force: true }));
  await m.clock.advance(100);
  expect(reader.values).toEqual(sent.slice(100));
});

test("no database waits for a backlog that is newer than the routes", async () => {
  const { m, store, send } = await start({ databases: [metrics] });
  const reader = read(store, 0);
  await m.clock.advance(10);
  await send();
  reader.room = 1;
  await m.clock.complete(append(store, appendRequest("other", "live")));
  expect(reader.values).toEqual(["live"]);
});

test("appends that are on their way while routes change keep their order, for any reader", async () => {
  for (let seed = 1; seed <= amount(12, 60, 400); seed++) {
    const paced = { flushIntervalMs: 3 * (seed % 2), idleFlushIntervalMs: 3 * (seed % 2) };
    const groups = [groupSettingsDefault, { ...groupSettingsDefault, name: "paced", ...paced }];
    const databases = [
      { ...metrics, shards: 3, group: "paced" },
      { name: "other", shards: 1 },
    ];
    const { m, store, sent, next, sendRun } = await start({ shards: 2, groups, databases }, seed);
    await m.clock.complete(store.evidence.open("p", claim));
    const [live, slow] = [read(store), read(store, 0)];
    const below = (count: number): number => m.random.below(count);
    let cancel = (): void => undefined;
    const tick = (): void => {
      const evidence = { ...claim, packetId: sent.length + 1 };
      if (below(3) === 0) void append(store, appendRequest("m/1", next(), { qos: 2, evidence }));
      // Long ones take commit time ahead of the clock, where shards give equal times.
      else sendRun(store, below(40) === 0 ? 400 : 2, "pqr"[below(3)]);
      slow.room = below(30);
      if (below(3) === 0) slow.subscriber.wake();
      cancel = m.clock.schedule(0.1, tick);
    };
    tick();
    for (let left = 10; left > 0; left--) {
      const topics = below(2) === 0 ? [] : ["m/#"];
      await m.clock.complete(store.operator.alterDatabase(databases[below(2)]!.name, { topics }));
    }
    cancel();
    await m.clock.advance(100);
    await m.clock.complete(store.checkpoint());
    slow.room = 1e6;
    slow.subscriber.wake();
    const late = read(store);
    await m.clock.advance(2_000);
    const byPublisher = (all: string[]) => all.toSorted((a, b) => a[0]!.localeCompare(b[0]!));
    for (const [name, { values }] of Object.entries({ live, slow, late })) {
      expect(byPublisher(values), `seed ${seed}, ${name}`).toEqual(byPublisher(sent));
    }
  }
});

test("equal times in two databases do not wait for each other", async () => {
  const { m, store } = await start({ databases: [metrics] });
  const both = ["m/1", "other"].map((topic) => append(store, appendRequest(topic, topic)));
  await m.clock.complete(Promise.all(both));
  m.kill();
  const reader = read((await m.boot()).store);
  await m.clock.advance(100);
  expect(reader.values.sort()).toEqual(["m/1", "other"]);
  expect(reader.received[0]!.timeUs).toBe(reader.received[1]!.timeUs);
});
