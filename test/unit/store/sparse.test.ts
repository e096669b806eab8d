import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { ByteWriter, SimClock } from "../../../src/base/index.ts";
import {
  type DeliverableTtv,
  decodeSparseBatch,
  encodeSparseBatch,
  type SparseBatch,
  SparseDispatch,
  type Subscriber,
  type SubscriberOptions,
  type SubscriberPort,
} from "../../../src/store/index.ts";

const page = readFileSync(new URL("../../../docs/formats/sparse.md", import.meta.url), "utf8");
const [, listing] = /## Example[^`]*```([^`]*)```/.exec(page)!;
const example = Buffer.from(listing!.replace(/;.*|\s/g, ""), "hex");

const ttv = (topic: string, stream: number, timeUs: number, value: string): DeliverableTtv => ({
  ...{ topic, timeUs, publisher: "p", form: "raw", qos: 1, retain: false },
  ...{ expiryUs: 0, expiryOffset: 0, frame: Buffer.from(value) },
  ref: { shard: 4, generation: 1, stream, timeUs },
});
const positions = new Map([[4, 1_001]]);
const report = {
  shard: 4,
  fromUs: 0,
  toUs: 999,
  count: 5,
  reason: "expired",
  estimated: false,
} as const;
const batch: SparseBatch = {
  ttvs: [ttv("a", 1, 1_000, "x"), ttv("b", 2, 1_001, "y")],
  subscriptions: [
    { id: 7, indexes: [0, 1], positions, missed: [], atTail: true },
    { id: 300, indexes: [1], positions, missed: [report], atTail: false },
  ],
};

function codeOf(call: () => unknown): string | undefined {
  try {
    call();
    return undefined;
  } catch (error) {
    return (error as { code?: string }).code ?? String(error);
  }
}

test("a batch is written as docs/formats/sparse.md says, and read back with all of a TTV", () => {
  expect(encodeSparseBatch(batch).toString("hex")).toBe(example.toString("hex"));
  expect(decodeSparseBatch(example)).toEqual(batch);
  const more = { form: "v5", qos: 2, retain: true, expiryUs: 2 ** 52, expiryOffset: 3 } as const;
  const other = { ttvs: [{ ...ttv("ä/ö", 9, 2 ** 51, "0123456"), ...more }], subscriptions: [] };
  expect(decodeSparseBatch(encodeSparseBatch(other))).toEqual(other);
});

test("bytes that are cut, go on, or count too much are refused with a code", () => {
  const cuts = [...example.keys()].map((length) => example.subarray(0, length));
  const many = [
    encodeSparseBatch({ ttvs: Array(1_025).fill(batch.ttvs[0]), subscriptions: [] }),
    encodeSparseBatch({ ...batch, subscriptions: Array(10_001).fill(batch.subscriptions[0]) }),
    new ByteWriter()
      .raw(Buffer.from("010001070000", "hex"))
      .varint(2 ** 40)
      .finish(),
  ];
  for (const bytes of [...cuts, ...many, Buffer.concat([example, Buffer.of(0)])]) {
    expect(codeOf(() => decodeSparseBatch(bytes))).toBe("STORE_BATCH_MALFORMED");
  }
  expect(codeOf(() => decodeSparseBatch(Buffer.of(2, 0, 0)))).toBe("STORE_FORMAT_NEWER");
});

test("any byte changed gives a coded error, or a batch whose indexes lead to TTVs", () => {
  const codes = new Set<string | undefined>();
  for (const at of example.keys()) {
    for (const value of [0, 1, 2, 3, 0x18, 0x7f, 0x80, 0xff]) {
      const read = (): void => {
        const { ttvs, subscriptions } = decodeSparseBatch(example.with(at, value));
        for (const { indexes } of subscriptions) indexes.map((index) => ttvs[index]!.topic);
        encodeSparseBatch({ ttvs, subscriptions });
      };
      codes.add(codeOf(read));
    }
  }
  expect(codes).toEqual(new Set([undefined, "STORE_BATCH_MALFORMED", "STORE_FORMAT_NEWER"]));
});

/** A dispatch over pools that offer nothing by themselves. */
function idleDispatch() {
  const inTurns: SubscriberPort<never>[] = [];
  const ports: SubscriberPort<never>[] = [];
  const subscribe = <T>({ port, sharesTurns }: SubscriberOptions<T>): Subscriber<T> => {
    if (sharesTurns) inTurns.push(port);
    ports.push(port);
    const nothing = (): void => undefined;
    const calls = { close: nothing, setFilter: nothing, removeFilter: nothing };
    return { ...calls, positions: () => new Map(), atTail: true } as unknown as Subscriber<T>;
  };
  const options = { clock: new SimClock(), onReady: () => undefined };
  return {
    dispatch: new SparseDispatch({ subscribe, refusal: undefined }, options),
    ports,
    inTurns,
  };
}
const plain = { filters: [], positions: new Map(), window: 1 };

test("what a consumer asks for is refused with a code, before anything is subscribed", () => {
  const { dispatch, ports } = idleDispatch();
  const calls = [
    () => dispatch.add(-1, plain),
    () => dispatch.add(1, { ...plain, window: 0.5 }),
    () => dispatch.add(1, { ...plain, positions: new Map([[4, Number.NaN]]) }),
    () => dispatch.grant(1, -1),
  ];
  for (const call of calls) expect(codeOf(call)).toBe("STORE_SUBSCRIPTION_INVALID");
  const filters = [{ filter: "a/#/b", start: new Map() }];
  expect(codeOf(() => dispatch.add(1, { ...plain, filters }))).toMatch(/^TOPIC_/);
  expect(ports).toEqual([]);
  for (let id = 0; id < 10_000; id++) dispatch.add(id, plain);
  expect(codeOf(() => dispatch.add(10_000, plain))).toBe("STORE_LIMIT_REACHED");
  expect(codeOf(() => dispatch.add(0, plain))).toBeUndefined();
});

test("a start or a shape that the pools cannot work with does not reach them", () => {
  const { dispatch, ports } = idleDispatch();
  dispatch.add(1, plain);
  const starts = [undefined, {}, new Map([[4, Number.NaN]]), new Map([[4, "1"]])];
  const filters = [null, "a", ...starts.map((start) => ({ filter: "a", start }))];
  const shapes = [undefined, { ...plain, filters: "a" }, { ...plain, positions: [1] }];
  const calls = [
    ...filters.map((filter) => () => dispatch.setFilter(1, filter as never)),
    ...filters.map((filter) => () => dispatch.add(2, { ...plain, filters: [filter as never] })),
    ...shapes.map((shape) => () => dispatch.add(2, shape as never)),
  ];
  expect(new Set(calls.map(codeOf))).toEqual(new Set(["STORE_SUBSCRIPTION_INVALID"]));
  expect(ports).toHaveLength(1);
});

test("a subscription has up to 1,000 filters, however they come", () => {
  const { dispatch } = idleDispatch();
  const named = (n: number) => ({ filter: `f${n}`, start: new Map() });
  const filters = Array.from({ length: 1_001 }, (_, n) => named(n));
  expect(codeOf(() => dispatch.add(1, { ...plain, filters }))).toBe("STORE_LIMIT_REACHED");
  dispatch.add(1, { ...plain, filters: filters.slice(1) });
  dispatch.setFilter(1, named(1));
  expect(codeOf(() => dispatch.setFilter(1, named(0)))).toBe("STORE_LIMIT_REACHED");
  dispatch.removeFilter(1, "f1");
  dispatch.setFilter(1, named(0));
});

test("reports that nobody takes are added up: their number is bounded, their count kept", () => {
  const { dispatch, ports } = idleDispatch();
  dispatch.add(1, plain);
  for (let n = 0; n < 1_000; n++) ports[0]!.missed({ ...report, fromUs: n, toUs: n + 1 });
  const { missed } = dispatch.take()!.subscriptions[0]!;
  expect(missed).toHaveLength(64);
  expect(missed.at(-1)).toMatchObject({ fromUs: 63, toUs: 1_000, count: 937 * 5, estimated: true });
});

test("of a crowd a thousand catch up in step, and the others in turns", () => {
  const { dispatch, inTurns } = idleDispatch();
  for (let id = 0; id < 1_200; id++) dispatch.add(id, plain);
  expect(inTurns).toHaveLength(200);
});
