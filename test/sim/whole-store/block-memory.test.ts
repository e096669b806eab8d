// Written blocks leave their memory to later ones (docs/decisions/014-append-runs.md).

import { expect, onTestFinished, test, vi } from "vitest";
import type { DeliverableTtv } from "../../../src/store/index.ts";
import { OpenBlock } from "../../../src/store/layout/open-block.ts";
import { collectGarbage } from "../../support/heap-size.ts";
import { append, appendRequest, Reader } from "../../support/store-calls.ts";
import { StoreMachine } from "../../support/store-machine.ts";

type Kept = Pick<DeliverableTtv, "frame" | "expiryUs" | "expiryOffset">;

const frameBytes = 1024;
const blockTtvs = 64;

async function start() {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 } });
  const { store } = await m.boot();
  const sent: string[] = [];
  const next = (): string => sent[sent.push(String(sent.length).padEnd(frameBytes)) - 1]!;
  const sendRuns = async (runs: number, count = blockTtvs): Promise<void> => {
    for (let left = runs; left > 0; left--) {
      const topics = Array<string>(count).fill("t");
      const bytes = Buffer.from(topics.map(next).join(""));
      const starts = Array.from({ length: count + 1 }, (_, at) => frameBytes * at);
      const run = { publisher: "p", form: "raw", qos: 1, topics, bytes, starts } as const;
      await m.clock.complete(new Promise((resolve) => store.appendRun(run, resolve)));
    }
  };
  /** With views of wherever they lie now. */
  const readAll = async (): Promise<Kept[]> => {
    const reader = new Reader(store, ["t"], new Map(), { room: 0 });
    const kept: Kept[] = [];
    reader.offer = ({ frame, expiryUs, expiryOffset }) =>
      kept.push({ frame, expiryUs, expiryOffset }) > 0;
    reader.subscriber.wake();
    while (!reader.subscriber.atTail) await m.clock.advance(1);
    reader.subscriber.close();
    return kept;
  };
  return { m, store, sent, next, sendRuns, readAll };
}

const numbersOf = (ttvs: Kept[]) => ttvs.map(({ frame }) => Number(String(frame)));

test("steady writing needs new memory for few of its blocks, and a pause lets that go", async () => {
  const { m, sent, sendRuns, readAll } = await start();
  const vacate = vi.spyOn(OpenBlock.prototype, "vacate");
  onTestFinished(() => vacate.mockRestore());
  const made = async (): Promise<number> => {
    await m.clock.advance(1000);
    return new Set(vacate.mock.results.map(({ value }) => value.frames)).size;
  };
  await sendRuns(100);
  const count = await made();
  expect(count).toBeLessThan(25);
  await sendRuns(1);
  expect(await made()).toBe(count + 1);
  expect(numbersOf(await readAll())).toEqual(sent.map(Number));
});

test("memory that no later block takes does not pile up while writing goes on", async () => {
  const m = new StoreMachine({ seed: 1, store: { shards: 1 }, segmentBytes: 8 * 1024 * 1024 });
  const { store } = await m.boot();
  const vacate = vi.spyOn(OpenBlock.prototype, "vacate");
  // Each block expects what the one before held, which is of another size.
  for (let n = 0; n < 200; n++) {
    const value = "x".repeat(n % 2 === 0 ? 1 : blockTtvs * frameBytes);
    store.append(appendRequest("t", value), () => undefined);
  }
  await m.clock.runUntil(() => vacate.mock.calls.length > 180);
  const left = [...new Set(vacate.mock.results.map(({ value }) => value.frames))].map(
    (frames) => new WeakRef(frames),
  );
  vacate.mockRestore();
  await collectGarbage();
  expect(left.length).toBeGreaterThan(100);
  expect(left.filter((frames) => frames.deref() !== undefined).length).toBeLessThan(40);
  await m.clock.complete(store.close());
});

test("what a reader got out of blocks that were not written yet stays as it is", async () => {
  const { sent, sendRuns, readAll } = await start();
  await sendRuns(5, 50);
  const [kept, wanted] = [await readAll(), sent.map(Number)];
  await sendRuns(40);
  expect(numbersOf(kept)).toEqual(wanted);
});

test("no TTV expires for one that had its place in memory", async () => {
  const { m, store, next, sendRuns, readAll } = await start();
  const expiry = { expiryUs: m.clock.wallUs() + 1e9, expiryOffset: 8 };
  const expiring = () => append(store, appendRequest("t", next(), expiry));
  await m.clock.complete(Promise.all(Array.from({ length: blockTtvs }, expiring)));
  await sendRuns(20);
  const marked = (await readAll()).filter((ttv) => ttv.expiryUs + ttv.expiryOffset > 0);
  expect(marked.length).toBe(blockTtvs);
});
