// A store at a node that leads nothing: whatever it is asked for, transactions and evidence included, is
// decided by others, and answered as by a store that stands alone.

import { expect, type MockInstance, vi } from "vitest";
import { type SimClock, sleep } from "../../src/base/index.ts";
import { type BackendRig, backendContract } from "../../src/contracts/index.ts";
import type { LocalStore } from "../../src/store/index.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";
import { testContract } from "../support/contract-tests.ts";
import { ReplicaThree } from "../support/replica-three.ts";

const withinMs = 3_600_000;
/** It takes whole nodes, which follow the catalogue. */
const ofDatabases = "a database made at run time takes its topics, and goes with what it has";

/** Whatever a rule has done, all replicas come to the same positions, and hold the same there. */
async function expectEqualReplicas(clock: SimClock, stores: LocalStore[]): Promise<void> {
  const operators = stores.map(({ operator }) => operator);
  const positions = () =>
    operators.map((each) =>
      each
        .shards()
        .map((s) => `${s.number}:${s.appliedIndex}`)
        .join(),
    );
  await clock.runUntil(() => new Set(positions()).size === 1, withinMs);
  const hashing = operators.map((each) =>
    Promise.all(each.shards().map(({ number }) => each.logicalHash(number))),
  );
  const [first, ...others] = await clock.complete(Promise.all(hashing), withinMs);
  expect(first).not.toEqual([]);
  expect(others).toEqual([first, first]);
}

/** Speaks to the node of three that leads nothing. */
async function followerRig(): Promise<BackendRig> {
  const three = new ReplicaThree("follower");
  let close: MockInstance | undefined;
  return {
    run: (promise) => three.world.clock.complete(promise, withinMs),
    open: async (settings = {}) => {
      const store = await three.open(settings);
      close = vi.spyOn(store, "close");
      return store;
    },
    end: async () => {
      expect(three.led()).toEqual([]);
      three.follower.end("power");
    },
    close: async () => {
      expect(three.led()).toEqual([]);
      const stores = three.machines.map(({ process }) => process?.store as LocalStore);
      // One rule closes its store.
      if (close?.mock.calls.length === 0) await expectEqualReplicas(three.world.clock, stores);
      three.close();
    },
  };
}

/** All three lose their power at an end, and another one is spoken to after it. */
async function clusterRig(): Promise<BackendRig> {
  const { clock, machines } = new ClusterThree("contract");
  let opens = 0;
  const end = async (): Promise<void> => {
    for (const each of machines) each.end("power");
  };
  return {
    run: (promise) => clock.complete(promise, withinMs),
    open: async (settings = {}) => {
      for (const each of machines) {
        each.store = settings;
        each.start();
      }
      while (!machines.every(({ node, failure }) => node ?? failure)) await sleep(clock, 50);
      const { store } = nodeOf(machines[opens++ % machines.length]!);
      await store.catalogueBarrier();
      for (const { number } of store.operator.shards()) await store.barrier(number);
      return store;
    },
    end,
    close: async () => {
      await expectEqualReplicas(
        clock,
        machines.map((each) => nodeOf(each).store),
      );
      await end();
    },
  };
}

const rules = backendContract(followerRig).filter(({ title }) => title !== ofDatabases);
expect(rules.length).toBe(backendContract(followerRig).length - 1);
testContract("backend at a node that leads nothing", rules);
testContract(
  "backend on three whole nodes",
  backendContract(clusterRig).filter(({ title }) => title === ofDatabases),
);
