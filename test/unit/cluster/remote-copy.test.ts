// Pages of another replica over a link that is slow, loses questions, or is faster than allowed.

import { expect, test } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import { Copies } from "../../../src/cluster/copies.ts";
import { createClusterCounters } from "../../../src/cluster/counters.ts";
import { defaultCopySettings, RemoteCopy } from "../../../src/cluster/remote-copy.ts";
import type { CopySource, WantedBlock } from "../../../src/store/index.ts";

const mib = 2 ** 20;
const row = [Buffer.alloc(0), Buffer.alloc(mib / 4)] as const;

/** Answers leave one after the other, each taking `pageMs`. */
function linkOf(pageMs: number, isLost: (question: number) => boolean, settings = {}) {
  const clock = new SimClock();
  let [lastId, questions, freeMs] = [0, 0, 0];
  const source: RemoteCopy = new RemoteCopy({
    clock,
    settings: { ...defaultCopySettings, ...settings },
    node: 2,
    nextId: () => ++lastId,
    send: (id) => {
      if (isLost(++questions)) return;
      freeMs = Math.max(freeMs, clock.elapsedMs()) + pageMs;
      const answer = { kind: "rows", rows: [row], isEnd: false } as const;
      clock.schedule(freeMs - clock.elapsedMs(), () => source.receive(id, answer));
    },
  });
  const copy = async (pages: number) => {
    for (let page = 0; page < pages; page++) await clock.complete(source.map(undefined));
    return { questions, tookMs: clock.elapsedMs() };
  };
  return copy;
}

test("a copy gets on where a page takes longer than an answer should, and few come twice", async () => {
  const { questions } = await linkOf(2_500, () => false)(100);
  expect(questions).toBeLessThan(105);
});

test("a copy gets on where a page takes 25 s: a try that was given up makes the next more patient", async () => {
  const clock = new SimClock();
  const parts = { clock, logger: silentLogger, counters: createClusterCounters() };
  const page = async () => ({ rows: [row], isEnd: false });
  const giver: Copies = new Copies({
    ...parts,
    supplyOf: () => ({ map: page }) as unknown as CopySource,
    send: (shard, _, bytes) => void clock.schedule(25_000, () => taker.receive(shard, 2, bytes)),
  });
  const taker: Copies = new Copies({
    ...parts,
    supplyOf: () => undefined,
    send: (shard, _, bytes) => void giver.receive(shard, 1, bytes),
  });
  const tries: boolean[] = [];
  for (let count = 0; count < 3; count++) {
    const source = taker.from(5, 2);
    const pages = source.map(undefined).then(() => source.map(undefined));
    tries.push(await clock.complete(pages.then(() => true).catch(() => false)));
  }
  expect(tries).toEqual([false, false, true]);
});

test("nothing more is taken of a replica that was cleared since its first answer", async () => {
  let [lastId, incarnation] = [0, 1];
  const source: RemoteCopy = new RemoteCopy({
    ...{ clock: new SimClock(), settings: defaultCopySettings, node: 2, nextId: () => ++lastId },
    send: (id) => source.receive(id, { kind: "rows", rows: [], isEnd: true }, incarnation++),
  });
  await source.facts();
  await expect(source.map(undefined)).rejects.toMatchObject({ code: "STORE_COPY_GONE" });
});

test("a replica that was started anew while it was busy has not said that it lacks a block", async () => {
  const clock = new SimClock();
  const answers = [{ kind: "busy" }, { kind: "block", bytes: Buffer.alloc(1) }] as const;
  let lastId = 0;
  const source: RemoteCopy = new RemoteCopy({
    ...{ clock, settings: defaultCopySettings, node: 2, nextId: () => ++lastId },
    send: (id) => source.receive(id, answers[id - 1]!, id),
  });
  const asking = clock.complete(source.block({} as WantedBlock));
  await expect(asking).rejects.toMatchObject({ code: "STORE_COPY_GONE" });
});

test("a question that is lost is asked again", async () => {
  const { questions, tookMs } = await linkOf(1, (question) => question === 5)(10);
  expect(questions).toBe(11);
  expect(tookMs).toBeLessThan(1_100);
});

test("a replica that stays silent is given up", async () => {
  await expect(linkOf(1, () => true)(1)).rejects.toMatchObject({ code: "STORE_COPY_GONE" });
});

test("no more is copied in a second than is allowed", async () => {
  const { tookMs } = await linkOf(1, () => false, { bytesPerSecondMax: mib })(41);
  expect(tookMs).toBeGreaterThanOrEqual(10_000);
});
