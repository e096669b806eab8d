// A store at a node that has no replica of `messages` answers as one that stands alone.

import { sleep } from "../../src/base/index.ts";
import { isUnderWay } from "../../src/cluster/index.ts";
import { type BackendRig, backendContract } from "../../src/contracts/index.ts";
import { nodeOf } from "../support/cluster-three.ts";
import { testContract } from "../support/contract-tests.ts";
import { SpreadFive } from "../support/spread-five.ts";

async function elsewhereRig(): Promise<BackendRig> {
  const five = new SpreadFive("contract");
  const { clock, machines } = five;
  const until = async (isDone: () => boolean): Promise<void> => {
    while (!isDone()) await sleep(clock, 50);
  };
  const end = async (): Promise<void> => {
    for (const each of machines) each.end("power");
  };
  return {
    run: (promise) => clock.complete(promise, 600_000),
    open: async (settings = {}) => {
      for (const each of machines) {
        each.store = { ...settings, shards: 1 };
        each.start();
      }
      await until(() => five.open.length === machines.length);
      const { roster } = five.any;
      await until(() => roster.roster.placements.has(five.shard));
      await roster.change({ kind: "spread", count: 3, isSpread: true });
      await roster.catchUp();
      await until(() => !roster.roster.moves.some(isUnderWay));
      const { store, board } = nodeOf(five.strangers()[0]!);
      await until(() => board.isElsewhere(five.shard));
      for (const { number } of store.operator.shards()) await store.barrier(number);
      // It asks for holds and sizes every five seconds.
      await sleep(clock, 6_000);
      return store;
    },
    end,
    close: end,
  };
}

/** It asks what the node itself holds. */
const ofReplicas = ["verify finds nothing, compact and a restart change no logical hash"];
const rules = backendContract(elsewhereRig).filter(({ title }) => !ofReplicas.includes(title));
testContract("backend at a node without a replica", rules);
