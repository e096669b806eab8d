// Pages of shards that lie at other nodes: their size, and who waits for one.

import { expect, test, vi } from "vitest";
import type { DeliverableTtv } from "../../../src/store/api.ts";
import { PageQueue } from "../../../src/store/far/page-queue.ts";
import { RecentTtvs } from "../../../src/store/far/recent.ts";
import { bytesKeptAlive } from "../../support/heap-size.ts";

test("the names of publishers count towards the size of a page", () => {
  const recent = new RecentTtvs(0);
  const ttv = { topic: "t", publisher: "p".repeat(60_000), frame: Buffer.alloc(1) };
  for (let timeUs = 1; timeUs <= 10; timeUs++) recent.add({ ...ttv, timeUs } as DeliverableTtv);
  expect(recent.page(0, 10).ttvs.length).toBe(4);
});

test("recent TTVs keep little memory alive beside their own, whatever is copied between them", () => {
  const recent = new RecentTtvs(0);
  const texts = Array.from({ length: 1000 }, (_, n) => `${n}`.padEnd(100));
  for (const [at, text] of texts.entries()) {
    const frame = Buffer.from(text + " ".repeat(3900)).subarray(0, text.length);
    recent.add({ topic: "t", publisher: "p", timeUs: at + 1, frame } as DeliverableTtv);
  }
  const frames = recent.page(0, texts.length).ttvs.map(({ frame }) => frame);
  expect(frames.map(String)).toEqual(texts);
  expect(bytesKeptAlive(frames)).toBeLessThan(140_000);
});

test("closed cursors leave the queue while no page comes, and their readers are woken once", () => {
  const queue = new PageQueue();
  const [fill, wake] = [vi.fn(() => new Promise<void>(() => undefined)), vi.fn()];
  const cursors = Array.from({ length: 20 }, () => ({ isClosed: false }));
  for (const cursor of cursors) queue.add({ cursor, fill, wake });
  for (const cursor of cursors.slice(10)) cursor.isClosed = true;
  queue.dropClosed();
  queue.dropClosed();
  expect([fill.mock.calls.length, wake.mock.calls.length]).toEqual([8, 10]);
});
