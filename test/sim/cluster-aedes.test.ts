// The Aedes persistence fences no former owner, and takes a write that failed for one that was not
// made. Neither holds on a cluster (docs/decisions/002).

import { expect, onTestFinished, test } from "vitest";
import { createPersistence, StorePersistence } from "../../src/aedes/index.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";

test("the store of a member of a cluster is refused as a persistence for Aedes", async () => {
  const cluster = new MqttCluster("aedes");
  onTestFinished(() => cluster.end());
  await cluster.start();
  const { store } = cluster.machine("a").node!;
  const refusal = expect.objectContaining({ code: "AEDES_ARGUMENT_INVALID" });
  expect(() => createPersistence(store)).toThrow(refusal);
  expect(() => new StorePersistence({ store })).toThrow(refusal);
});
