// A member that catches up: what it has applied is not all that was acked.

import { afterEach, expect, test, vi } from "vitest";
import { readHistory } from "../../src/admin/history.ts";
import { sleep } from "../../src/base/index.ts";
import { runningPartsOf } from "../../src/node/admin/running.ts";
import type { SecurityFace } from "../../src/node/assemble.ts";
import { Calls } from "../../src/node/embed/calls.ts";
import { readHistory as readInside } from "../../src/node/embed/history.ts";
import { MqttCluster, type MqttMachine } from "../support/mqtt-cluster.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

const count = 600;
let cluster: MqttCluster;
afterEach(() => cluster.end());

/** `s` is away, and `c` has been cut off until this moment from what waits for it. */
async function lagging(config: object = {}) {
  cluster = new MqttCluster("lagging", config);
  await cluster.start();
  const { clock } = cluster;
  const [a, b, c] = cluster.machines as [MqttMachine, MqttMachine, MqttMachine];
  const s = await SimClient.connect(a, "s");
  await s.ask(subscribePacket("t", 1), "suback");
  s.drop();
  const heal = cluster.cut(c);
  await clock.advance(10_000);
  const p = await SimClient.connect(a, "p");
  for (let n = 0; n < count; n++) {
    await p.ask(publishPacket("t", String(n).padStart(50_000), 1), "puback");
  }
  c.crawl(2, 50);
  heal();
  return { clock, a, b, c };
}

function historyAt({ parts, clock }: MqttMachine) {
  const { store } = runningPartsOf({ ...parts!, security: {} as SecurityFace, clock });
  const range = { filter: "t", fromUs: 0, toUs: Number.MAX_SAFE_INTEGER, after: undefined };
  const page = { countMax: 1000, bytesMax: 2 ** 30, show: () => 0 };
  return clock.complete(readHistory(store, clock, { ...range, ...page }));
}

test("its history has all that was acked before, or is refused", async () => {
  const { clock, a, b, c } = await lagging();
  let page = await historyAt(c).catch(() => undefined);
  for (let tries = 0; page === undefined && tries < 10; tries++) {
    page = await historyAt(c).catch(() => undefined);
  }
  expect(page?.messages).toHaveLength(count);
  for (const each of [a, b]) each.die("kill");
  await clock.advance(5_000);
  await expect(historyAt(c)).rejects.toMatchObject({ code: "ADMIN_NO_MAJORITY" });
});

test("so is the history of a program inside it", async () => {
  const { clock, c } = await lagging();
  const parts = { store: c.parts!.store, clock, calls: new Calls(), lost: () => undefined };
  const read = async (): Promise<number> => {
    let found = 0;
    for await (const _ of readInside(parts, "t", {})) found++;
    return found;
  };
  let found: number | undefined;
  for (let tries = 0; found === undefined && tries < 10; tries++) {
    found = await clock.complete(read()).catch(() => undefined);
  }
  expect(found).toBe(count);
});

test("backlogMax counts what it has yet to apply", async () => {
  const { clock, c } = await lagging({ sessions: { backlogMax: 3 } });
  const s = await SimClient.connect(c, "s");
  await clock.advance(30_000);
  expect(s.payloads("t").map(Number)).toEqual([count - 3, count - 2, count - 1]);
});

test("a shard whose barrier fails does not keep a returning client from its backlog", async () => {
  const { clock, a } = await lagging({ sessions: { backlogMax: 1 } });
  const { store } = a.parts!;
  const barrier = store.barrier.bind(store);
  vi.spyOn(store, "barrier").mockImplementation((shard) =>
    shard === store.logShards[0]
      ? sleep(clock, 1_000).then(() => Promise.reject(new Error("no quorum")))
      : barrier(shard),
  );
  const s = await SimClient.connect(a, "s");
  await clock.advance(5_000);
  expect(s.payloads("t").map(Number)).toEqual([count - 1]);
});
