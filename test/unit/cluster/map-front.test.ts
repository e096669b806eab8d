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
