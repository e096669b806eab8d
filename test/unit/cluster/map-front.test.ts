import { expect, test } from "vitest";
import { MapFront } from "../../../src/cluster/map-front.ts";
import type { MapReplica, ShardRequest } from "../../../src/store/index.ts";

test("a write on its way to the leader holds what its buffer held at the call", () => {
  const none = () => undefined;
  const replica = { roomRefusal: none, writesError: none, sizeError: none };
  const asked: ShardRequest[] = [];
  const front = new MapFront(replica as unknown as MapReplica, (request) => asked.push(request));
  const scratch = Buffer.alloc(1);
  for (const key of "ab") front.write([{ key, value: scratch.fill(key) }], [], none);
  expect(asked).toMatchObject(
    [..."ab"].map((key) => ({ kind: "write", writes: [{ key, value: Buffer.from(key) }] })),
  );
});

test.each([
  { beyond: "their number", count: 65_536 + 2, value: undefined },
  { beyond: "the bytes that they have put", count: 268 + 2, value: Buffer.alloc(1_000_000) },
])("transactions that are refused beyond $beyond are counted", async ({ count, value }) => {
  const replica = { appliedUs: 0, counters: { transactionsRefused: 0 } };
  const front = new MapFront(replica as unknown as MapReplica, () => undefined);
  const { promise: never } = Promise.withResolvers<void>();
  const calls = Array.from({ length: count }, () =>
    front.transact(async (tx) => {
      if (value !== undefined) tx.put("k", value);
      await never;
    }),
  );
  const refusal = { status: "rejected", reason: { code: "STORE_LIMIT_REACHED" } };
  expect(await Promise.allSettled(calls.slice(-2))).toMatchObject([refusal, refusal]);
  expect(replica.counters.transactionsRefused).toBe(2);
});
