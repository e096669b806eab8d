// A replicated store of real processes on TCP, under the faults of siege.ts: what was acked is on
// every replica, once and in order, and the replicas hold the same. The closing lines say what ran.

import { rmSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { nodeDisk, SeededRandom } from "../../src/base/index.ts";
import { readIdentity } from "../../src/raft/index.ts";
import { isLong } from "../support/amount.ts";
import { ClusterProcesses, shardGroups } from "../support/cluster-processes.ts";
import { ProxyLinks } from "../support/raft-links.ts";
import type { KvNode } from "../support/raft-processes.ts";
import { faultsEach, gapsOf, grounds, openField, Siege, seed } from "../support/siege.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

const publishers = ["p1", "p2", "p3", "p4"];

test.concurrent.each(grounds)(
  "three processes %s lose no acked append, and hold the same",
  (ground) =>
    withTemporaryFolder(async (folder) => {
      using field = openField(ground, folder, isLong ? "256m" : "48m");
      await using cluster = await ClusterProcesses.start(folder, 3, field.links);
      const siege = new Siege();
      let isOver = false;
      const sending = publishers.map((name) => cluster.publish(name, () => isOver));
      try {
        await cluster.served();
        await siege.run(cluster, new SeededRandom(`cluster ${ground} ${seed}`), field);
      } finally {
        isOver = true;
      }
      await Promise.all(sending);
      await cluster.settle();
      expect(await cluster.faults()).toEqual([]);
      const { p99Ms, limitMs, told } = siege.failovers(gapsOf(cluster.acks));
      const acks = `${cluster.acked.length} appends acked, ${cluster.unanswered} of unknown fate`;
      console.log(`a store of 3 processes, seed ${seed}: ${siege}; ${acks}; stalls: ${told}`);
      expect(siege.faults).toHaveLength(faultsEach);
      expect(p99Ms).toBeLessThanOrEqual(limitMs);
    }),
);

const groups = [0, ...shardGroups];

test.concurrent("a site that joins takes the place of a dead one while publishers go on, and leaders are even", () =>
  withTemporaryFolder(async (folder) => {
    const cluster = await ClusterProcesses.start(folder, 3);
    const [first, , third] = cluster.nodes as [KvNode, KvNode, KvNode];
    let isOver = false;
    const areAt = async (nodes: string): Promise<boolean> =>
      (await cluster.voters(groups)).every((voters) => voters === nodes);
    try {
      const sending = publishers.map((name) => cluster.publish(name, () => isOver));
      await cluster.until("200 acks", async () => cluster.acked.length >= 200, 240_000);
      await cluster.until("even", async () => Math.max(...(await cluster.leads())) <= 2);
      await cluster.until("formed", () => areAt("1,2,3"));

      // Its disk is gone with it.
      await third.stop("SIGKILL");
      rmSync(cluster.dirOf(3), { recursive: true });
      cluster.nodes.splice(2, 1);
      expect(await cluster.change(first, { kind: "forget", node: 3 })).toContain(
        "node 3 would leave too few sites, 2 for 3 replicas: join another site first",
      );
      const { clusterId } = await readIdentity(nodeDisk, join(cluster.dirOf(1), "raft"));
      const fourth = await cluster.join(4, first, clusterId);
      const isActive = async (): Promise<boolean> => {
        const { sites } = await cluster.roster(first);
        return sites.some(({ name, state }) => name === "n4" && state === "active");
      };
      await cluster.until("active", isActive);
      await cluster.until(
        "open",
        async () => (await fourth.ask({ op: "status" }))?.value !== undefined,
      );
      expect(await cluster.change(fourth, { kind: "forget", node: 3 })).toEqual({ ok: true });
      await cluster.until("moved", () => areAt("1,2,4"));
      const before = cluster.acked.length;
      await cluster.until("300 more acks", async () => cluster.acked.length >= before + 300);

      isOver = true;
      await Promise.all(sending);
      await cluster.settle();
      expect(await cluster.faults()).toEqual([]);
      await cluster.until("even", async () => Math.max(...(await cluster.leads())) <= 2);
      await first.ask({ op: "drain" }, 20_000);
      expect((await cluster.leads())[0]).toBe(0);
      console.log(`node 4 took the place of node 3: ${cluster.acked.length} appends acked`);
    } finally {
      isOver = true;
      await cluster.close();
    }
  }));

test.concurrent("a local directory grows to three members under kills and publishers, and nothing is lost", () =>
  withTemporaryFolder(async (folder) => {
    const random = new SeededRandom(`grow ${seed}`);
    const links = await ProxyLinks.open(folder, 3);
    const cluster = await ClusterProcesses.grow(folder, links, 1_500);
    const first = cluster.nodes[0] as KvNode;
    let isOver = false;
    /** One after the other: while it joins, is sent what it lacks, and has become a voter. */
    const killSome = async (count: number): Promise<void> => {
      for (let kills = 0; kills < count; kills++) {
        await cluster.pace.swell(random.between(100, 2_500));
        const victim = random.pick(cluster.nodes);
        await victim.stop("SIGKILL");
        victim.start();
      }
    };
    try {
      const { clusterId } = await readIdentity(nodeDisk, join(cluster.dirOf(1), "raft"));
      const sending = publishers.map((name) => cluster.publish(name, () => isOver));
      const before = cluster.acked.length;
      await cluster.until("100 acks", async () => cluster.acked.length >= before + 100, 240_000);
      for (const number of [2, 3]) {
        await cluster.join(number, first, clusterId);
        await killSome(4);
        await cluster.untilAllVote();
        await cluster.whole();
      }
      isOver = true;
      await Promise.all(sending);
      await cluster.settle();
      expect(await cluster.faults()).toEqual([]);
      const acks = `${cluster.acked.length} appends acked, 1,500 of them before it was a cluster`;
      console.log(`one became three, seed ${seed}: ${acks}; 8 kill -9`);
    } finally {
      isOver = true;
      await cluster.close();
    }
  }));

test.concurrent("a node that cannot be the member it says is refused in a sentence, and the others go on", () =>
  withTemporaryFolder(async (folder) => {
    const cluster = await ClusterProcesses.start(folder, 3);
    const [first, , third] = cluster.nodes as [KvNode, KvNode, KvNode];
    try {
      const isOpen = async (): Promise<boolean> =>
        (await first.ask({ op: "append", topic: "t", publisher: "p", value: "p.1" }))?.value !==
        undefined;
      await cluster.until("open", isOpen, 240_000);
      expect(await cluster.refusalOf(3, {})).toContain("in use by another process");
      await third.stop("SIGKILL");
      expect(await cluster.refusalOf(3, { clockAheadMs: 3_600_000 })).toMatch(
        /CLUSTER_CLOCK_OFF the clock of this node is 3[56]\d{5} ms ahead of node \d's; 10000 ms/,
      );
      const members = [1, 2, 4].map((node) => ({ name: `n${node}`, address: { path: "/none" } }));
      const founding = { cluster: "test", members };
      expect(await cluster.refusalOf(3, { founding })).toContain(
        "CLUSTER_FOUNDING_INVALID the cluster test cannot be formed: n3 is not among",
      );
      expect(await cluster.refusalOf(3, { founding, name: "n4" })).toContain(
        "RAFT_IDENTITY_FOREIGN",
      );
      // An empty disk under the old name.
      rmSync(cluster.dirOf(3), { recursive: true });
      expect(await cluster.refusalOf(3, {})).toMatch(
        /RAFT_IDENTITY_REFUSED the cluster knows site \w+ with disk \w+/,
      );
      expect(await cluster.refusalOf(3, { founding: undefined })).toContain("CLUSTER_NOT_MEMBER");
      expect(await isOpen()).toBe(true);
    } finally {
      await cluster.close();
    }
  }));
