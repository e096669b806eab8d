import { beforeAll, expect, test } from "vitest";
import { type HistoryPosition, readHistory } from "../../../src/admin/history.ts";
import { messageView } from "../../../src/admin/message-view.ts";
import { SimClock, sleep } from "../../../src/base/index.ts";
import { BrokerWorld } from "../../support/broker-world.ts";
import { publishing } from "../../support/raw-mqtt.ts";

const payloadBytes = 100 * 1024;
const count = 40;
let world: BrokerWorld;

beforeAll(async () => {
  world = await BrokerWorld.start();
  const s = await world.connect("s", { properties: { sessionExpiryS: 36_000 } });
  s.subscribe("a/#", { qos: 1 });
  await world.advance(200);
  s.drop();
  const large = new Map<string, Awaited<ReturnType<typeof world.connect>>>();
  for (const name of ["p", "q", "r"]) large.set(name, await world.connect(name));
  // In turn: a page has messages of several shards, and ends by its own size.
  for (let number = 1; number <= count / 4; number++) {
    for (const [name, p] of large) {
      p.say(publishing("a/1", `${name}${number}`.padStart(payloadBytes), { id: number }));
      await world.advance(50);
    }
  }
  const p = await world.connect("small");
  for (let number = 1; number <= count / 4; number++) {
    p.say(publishing("a/2", `small${number}`, { id: number }));
    await world.advance(50);
  }
});

type Read = { readonly bytesMax: number; readonly countMax?: number };

async function pagesOf({ bytesMax, countMax = 1000 }: Read, show: "beginning" | "whole") {
  const { clock, store } = world;
  const pages = [];
  let after: HistoryPosition | undefined;
  do {
    const range = { filter: "a/#", fromUs: 0, toUs: Number.MAX_SAFE_INTEGER, after };
    const page = await clock.complete(
      readHistory(store.inner as never, clock, {
        ...{ ...range, countMax, bytesMax },
        show: (ttv) => messageView(ttv, show),
      }),
    );
    pages.push(page.messages);
    after = page.next;
  } while (after !== undefined);
  return pages.filter((page) => page.length > 0);
}

const textsOf = (pages: Awaited<ReturnType<typeof pagesOf>>): string[] =>
  pages.flat().map(({ payload = "" }) => payload.trim());

test("whole payloads come in pages of bounded bytes, each message once", async () => {
  const bytesMax = 5 * payloadBytes;
  const pages = await pagesOf({ bytesMax }, "whole");
  const texts = textsOf(pages);
  expect(texts).toHaveLength(count);
  expect(new Set(texts).size).toBe(count);
  expect(pages.flat().some(({ isCut }) => isCut === true)).toBe(false);
  const times = pages.flat().map(({ timeUs }) => timeUs);
  expect(times).toEqual([...times].sort((a, b) => a - b));
  for (const page of pages) {
    const sizeBytes = page.reduce((sum, message) => sum + message.payloadBytes, 0);
    expect(sizeBytes).toBeLessThanOrEqual(bytesMax);
  }
});

test("one message is a page, however small the page may be", async () => {
  const pages = await pagesOf({ bytesMax: 1 }, "whole");
  expect(pages).toHaveLength(count);
  expect(new Set(textsOf(pages)).size).toBe(count);
});

test("in lists a payload is cut at 64 KiB, and says so", async () => {
  const [message] = (await pagesOf({ bytesMax: 1, countMax: 1 }, "beginning")).flat();
  expect(message).toMatchObject({ payloadBytes, isCut: true });
  expect(message?.payload).toHaveLength(64 * 1024);
});

test("a page of several shards ends by the bytes of all of them, and the next goes on behind it", async () => {
  const clock = new SimClock();
  const ttvs = Array.from({ length: 6 }, (_, index) => ({
    ...{ timeUs: index + 1, frame: Buffer.alloc(10), ref: { shard: 1 + (index % 2) } },
  }));
  const store = {
    logShards: [1, 2],
    tail: () => new Map([1, 2].map((shard) => [shard, 6])),
    subscribe: ({
      positions,
      port,
    }: {
      positions: Map<number, number>;
      port: { offer: (ttv: unknown) => boolean };
    }) => {
      const wanted = ttvs.filter(({ timeUs, ref }) => timeUs > (positions.get(ref.shard) ?? 0));
      clock.soon(() => void wanted.every((ttv) => port.offer(ttv)));
      return { atTail: true, close: () => undefined };
    },
  };
  const read = (after?: HistoryPosition) =>
    clock.complete(
      readHistory(store as never, clock, {
        ...{ filter: "#", fromUs: 0, toUs: 6, after, countMax: 100, bytesMax: 40 },
        show: ({ timeUs }) => timeUs,
      }),
    );
  const first = await read();
  expect(first.messages).toEqual([1, 2, 3, 4]);
  expect((await read(first.next)).messages).toEqual([5, 6]);
});

test("only what is on the page is shown, however many shards have a large message", async () => {
  let shown = 0;
  await world.clock.complete(
    readHistory(world.store.inner as never, world.clock, {
      ...{ filter: "a/#", fromUs: 0, toUs: Number.MAX_SAFE_INTEGER, after: undefined },
      ...{ countMax: 1000, bytesMax: 1, show: () => shown++ },
    }),
  );
  expect(shown).toBe(1);
});

/** Shard 1 is quiet and 2 busy; the test applies their times. */
function twoShards(busy: number[], allApplied?: () => Promise<unknown>) {
  const clock = new SimClock();
  const times = new Map<number, number[]>().set(1, []).set(2, busy);
  type Reading = { positions: Map<number, number>; port: { offer: (ttv: unknown) => boolean } };
  const store = {
    logShards: [1, 2],
    allApplied,
    tail: () => new Map([...times].map(([shard, all]) => [shard, all.at(-1) ?? 0])),
    subscribe: ({ positions, port }: Reading) => {
      clock.schedule(2, () => {
        for (const [shard, all] of times) {
          all
            .filter((timeUs) => timeUs > (positions.get(shard) ?? 0))
            .every((timeUs) => port.offer({ timeUs, frame: Buffer.alloc(1), ref: { shard } }));
        }
      });
      return { atTail: true, close: () => undefined };
    },
  };
  const read = (after?: HistoryPosition) =>
    clock.complete(
      readHistory(store as never, clock, {
        ...{ filter: "#", fromUs: 0, toUs: Number.MAX_SAFE_INTEGER, after },
        ...{ countMax: 2, bytesMax: 100, show: ({ timeUs }) => timeUs },
      }),
    );
  return {
    clock,
    read,
    apply: (shard: number, ...all: number[]) => times.get(shard)?.push(...all),
  };
}

test("a page does not pass what a quiet shard stores while a busy one is read", async () => {
  const { clock, read, apply } = twoShards([1]);
  clock.schedule(1, () => void [apply(1, 2), apply(2, 3, 4)]);
  expect(await read()).toMatchObject({ messages: [1], next: undefined });
});

test("nor what has its time and is not applied yet; a disk that stalls delays it by a second", async () => {
  const late = twoShards([2, 3, 4], () => sleep(late.clock, 20).then(() => late.apply(1, 1)));
  expect((await late.read()).messages).toEqual([1, 2]);
  const stalled = twoShards([2], () => new Promise(() => undefined));
  expect((await stalled.read()).messages).toEqual([2]);
});

test("of many shards a few are read at a time", async () => {
  const clock = new SimClock();
  const logShards = Array.from({ length: 100 }, (_, shard) => shard);
  const open = { now: 0, most: 0, all: 0 };
  const store = {
    logShards,
    tail: () => new Map(logShards.map((shard) => [shard, 1])),
    subscribe: () => {
      open.all++;
      open.most = Math.max(open.most, ++open.now);
      return { atTail: true, close: () => open.now-- };
    },
  };
  const range = { filter: "#", fromUs: 0, toUs: 1, after: undefined };
  const page = { countMax: 1, bytesMax: 1, show: () => 0 };
  await clock.complete(readHistory(store as never, clock, { ...range, ...page }));
  expect(open).toEqual({ now: 0, most: 8, all: 100 });
});

test("a shard that gives nothing for a whole page does not bring the last message again", async () => {
  const clock = new SimClock();
  const ttv = { timeUs: 5, frame: Buffer.alloc(1), ref: { shard: 1 } };
  let isStalled = true;
  type Reading = { positions: Map<number, number>; port: { offer: (ttv: unknown) => boolean } };
  const store = {
    logShards: [1, 2],
    tail: () => new Map([1, 2].map((shard) => [shard, 9])),
    subscribe: ({ positions, port }: Reading) => {
      if (positions.get(1)! < ttv.timeUs) port.offer(ttv);
      const atTail = !isStalled || positions.get(2) === 9;
      return { atTail, position: (shard: number) => positions.get(shard), close: () => undefined };
    },
  };
  const query = { filter: "#", fromUs: 0, toUs: 9, countMax: 1, bytesMax: 9, show: () => 0 };
  const read = (after: HistoryPosition | undefined) =>
    clock.complete(readHistory(store as never, clock, { ...query, after }));
  const { next } = await read({ timeUs: ttv.timeUs, shard: 1 });
  isStalled = false;
  expect((await read(next)).messages).toEqual([]);
});
