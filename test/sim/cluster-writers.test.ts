// A node that starts needs a writer at each shard, also where others have filled the table.

import { expect, test, vi } from "vitest";
import { WriterTable, writersMax } from "../../src/store/writers.ts";
import type { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";

async function started(seed: string): Promise<ClusterThree> {
  const three = new ClusterThree(seed);
  for (const each of three.machines) each.store = { shards: 1 };
  await three.start();
  return three;
}

async function restart(three: ClusterThree, machine: ClusterMachine): Promise<void> {
  machine.end("kill");
  machine.start();
  await three.until(() => machine.node !== undefined);
}

test("a node that starts writes to a shard whose writers are all taken by wills", async () => {
  const three = await started("wills");
  const { a, c, clock } = three;
  const open = (n: number) => nodeOf(a).store.openWriter(`will ${n}`, "p", "t");
  for (let from = 0; from < writersMax; from += 500) {
    await clock.complete(Promise.allSettled(Array.from({ length: 500 }, (_, n) => open(from + n))));
  }
  await restart(three, c);
  await three.append(c, "t", "behind the start", "p");
  await expect(clock.complete(open(writersMax))).rejects.toThrow();
});

test("a node writes to a map behind as many starts in a day as a table has writers", async () => {
  const three = await started("starts");
  const { c, clock } = three;
  const write = () => {
    const state = nodeOf(c).store.state("o");
    return clock.complete(state.transact(async (tx) => tx.put("k", Buffer.from("v"))));
  };
  using opens = vi.spyOn(WriterTable.prototype, "applyOpen");
  await write();
  await clock.advance(1_000);
  const [tables, epoch] = [new Set(opens.mock.contexts), opens.mock.calls[0]![1]];
  opens.mockRestore();
  expect(tables.size).toBe(3);
  for (const table of tables as Set<WriterTable>) {
    for (let n = 1; n < writersMax; n++) table.applyOpen(`node 3.${n}`, epoch);
  }
  await restart(three, c);
  await write();
});
