// A leader answers a node, and does not know that it has started again since it asked.

import { expect, test, vi } from "vitest";
import { SimClock, silentLogger } from "../../../src/base/index.ts";
import {
  decodeForward,
  encodeForward,
  type ForwardMessage,
} from "../../../src/cluster/core/forward-codec.ts";
import { createClusterCounters } from "../../../src/cluster/counters.ts";
import { Forwarder } from "../../../src/cluster/forwarder.ts";
import type { LogReplica, MapReplica } from "../../../src/store/index.ts";

const replica = {
  number: 3,
  appliedUs: 100,
  writesError: () => undefined,
  sizeError: () => undefined,
  roomRefusal: () => undefined,
  whenApplied: (_: number, then: () => void) => then(),
  callSafely: (call: () => void) => call(),
} as unknown as LogReplica & MapReplica;

function start(clock: SimClock, name: string) {
  const sent: ForwardMessage[] = [];
  const forwarder = new Forwarder({
    ...{ clock, name, logger: silentLogger, counters: createClusterCounters(), version: () => 1 },
    peers: {
      node: 1,
      leaderOf: () => 2,
      send: (_, __, bytes) => sent.push(decodeForward(bytes)!) > 0,
    },
  });
  const hear = (message: ForwardMessage) => forwarder.receive(3, 2, encodeForward(message));
  return { forwarder, sent, hear };
}

test("a writer that was opened for an earlier start is not written under", async () => {
  const clock = new SimClock();
  const writes = [{ key: "k", value: undefined }];
  const earlier = start(clock, "a");
  earlier.forwarder.map(replica).write(writes, [], vi.fn());
  earlier.forwarder.close();
  await clock.advance(1_000);
  const later = start(clock, "b");
  later.forwarder.map(replica).write(writes, [], vi.fn());
  for (const [epoch, { sent }] of [earlier, later].entries()) {
    later.hear({ kind: "opened", token: (sent[0] as { token: number }).token, epoch });
  }
  expect(later.sent).toMatchObject([{ kind: "open" }, { kind: "batch", epoch: 1 }]);
});
