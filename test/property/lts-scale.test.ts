// Learned topics at the size that the limits are made for. Slow for a unit test, hence here.

import { expect, test } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { type Lts, ltsSettingsDefault } from "../../src/store/core/lts.ts";
import { createLts } from "../../src/store/core/lts-start.ts";
import { amount } from "../support/amount.ts";

const limits = { streams: 200, bytes: 16 * 1024 * 1024 };

function learned(topics: readonly string[]): Lts {
  const trie = createLts(ltsSettingsDefault);
  for (const topic of topics) trie.place(topic, []);
  expect(trie.streamCount).toBeLessThanOrEqual(limits.streams);
  expect(trie.sizeBytes).toBeLessThanOrEqual(limits.bytes);
  expect(trie.isFull).toBe(false);
  return trie;
}

function shuffled(topics: readonly string[], seed: number): string[] {
  const random = new SeededRandom(seed);
  const list = [...topics];
  for (let index = list.length - 1; index > 0; index--) {
    const other = random.below(index + 1);
    [list[index], list[other]] = [list[other]!, list[index]!];
  }
  return list;
}

function metricsOf(hosts: number): string[] {
  const topics: string[] = [];
  for (let host = 0; host < hosts; host++) {
    for (const part of ["cpu", "disk", "net", "mem", "proc"]) {
      for (let metric = 0; metric < 10; metric++) {
        for (let unit = 0; unit < 20; unit++) topics.push(`m/h${host}/${part}/${metric}/${unit}`);
      }
    }
  }
  return topics;
}

test.each([
  ["in order", amount(100, 1000)],
  ["shuffled", amount(60, 100, 1000)],
] as const)(
  "metric topics of %s, %i thousand, take at most 200 streams and 16 MiB",
  (order, hosts) => {
    const topics = metricsOf(hosts);
    const trie = learned(order === "shuffled" ? shuffled(topics, 7) : topics);
    expect(trie.cachedCount).toBeLessThanOrEqual(100_000);
    console.info(`${order}: ${trie.streamCount} streams, ${trie.sizeBytes} bytes`);
  },
);

/** What fleets send: each of so many places has the same things below it, at one depth or at several. */
const fleets: ReadonlyArray<(place: number) => string[]> = [
  (host) => metricsOf(1).map((topic) => topic.replace("h0", `h${host}`)),
  (host) =>
    Array.from(
      { length: 64 },
      (_, core) => `metrics/h${host}/cpu/socket/${core >> 4}/core/${core & 15}`,
    ),
  (host) => [
    ...["sda", "sdb", "nvme0"].flatMap((disk) => [
      `h/${host}/disk/${disk}/read`,
      `h/${host}/disk/${disk}/util`,
    ]),
    ...["eth0", "eth1", "lo"].flatMap((net) => [
      `h/${host}/net/${net}/rx/bytes`,
      `h/${host}/net/${net}/tx/errors`,
    ]),
    ...["used", "free", "swap"].map((kind) => `h/${host}/mem/${kind}`),
    `h/${host}/up`,
  ],
  (device) =>
    ["temp", "press", "state", "humidity", "battery", "signal"].map(
      (kind) => `plant/area${device % 6}/dev${device}/${kind}`,
    ),
];

test("of no fleet does any order of arrival take more than 200 streams", () => {
  for (const [index, fleet] of fleets.entries()) {
    const topics = Array.from({ length: index === 0 ? 8 : 80 }, (_, place) => fleet(place)).flat();
    const stride = Math.floor(topics.length / 7);
    learned(topics);
    learned(topics.toReversed());
    learned(topics.map((_, at) => topics[(at * stride + Math.floor(at / 7)) % topics.length]!));
    for (let seed = 1; seed <= 3; seed++) learned(shuffled(topics, seed));
  }
});

/** All of them are run by hand and by `npm run test:long`; figures are in docs/testing.md. */
const hostileTopics = amount(40_000, 100_000, 10_000_000);

/** Whoever makes them wants as many streams, and as much memory, as can be had. */
function hostileTopic(random: SeededRandom, number: number): string {
  const kind = random.below(4);
  if (kind === 0) return `${number}/${number}/${number}`;
  if (kind === 1) return `r/${"x".repeat(random.below(60))}${number}/${random.below(20)}/y`;
  const levels = Array.from({ length: random.between(1, 20) }, () => random.below(12).toString(36));
  return kind === 2 ? levels.join("/") : `$${levels.join("/")}`;
}

test(`${hostileTopics} hostile topics stay under the caps, and each finds its stream again`, () => {
  const random = new SeededRandom(11);
  const { bytesMax, streamsMax } = ltsSettingsDefault;
  const trie = createLts(ltsSettingsDefault);
  const kept = new Map<string, number>();
  for (let number = 0; number < hostileTopics; number++) {
    const topic = hostileTopic(random, number);
    const { stream } = trie.place(topic, []);
    if (number % 1_009 === 0) kept.set(topic, stream);
  }
  expect(trie.streamCount).toBeLessThanOrEqual(streamsMax);
  expect(trie.sizeBytes).toBeLessThanOrEqual(bytesMax);
  expect(trie.cachedCount).toBeLessThanOrEqual(100_000);
  for (const [topic, stream] of kept) expect(trie.lookup(topic)?.stream).toBe(stream);
  console.info(`${hostileTopics} hostile: ${trie.streamCount} streams, ${trie.sizeBytes} bytes`);
});
