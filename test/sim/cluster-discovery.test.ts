// First members from SRV records (docs/decisions/100-seeds-from-dns.md).

import { expect, onTestFinished, test } from "vitest";
import { SimResolver } from "../../src/base/index.ts";
import { discoverFounding } from "../../src/cluster/index.ts";
import { ClusterMachine } from "../support/cluster-machine.ts";
import { ClusterThree, nodeOf } from "../support/cluster-three.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";

const service = "_raft._tcp.sim";
const targets = (hosts: string) => hosts.split(" ").map((host) => ({ host, port: 7400 }));

test("nodes form when the records name just those expected, and start again without any", async () => {
  const cluster = new MqttCluster("srv", { cluster: { seeds: [`srv:${service}`] } });
  onTestFinished(() => cluster.end());
  const { clock, machines, resolver } = cluster;
  for (const each of machines) each.begin();
  for (const hosts of ["B.sim a.sim", "a b c d", "d e f", "a.one a.two d", "c a b"]) {
    await clock.advance(3_000);
    resolver.records.set(service, targets(hosts));
  }
  await cluster.settled();
  const told = cluster.machine("a").events.filter(({ event }) => event === "cluster.seeds_awaited");
  expect(told.map(({ fields }) => fields?.reason)).toEqual([
    `querySrv ENOTFOUND ${service}`,
    "the records name a, b, and 3 first members are expected",
    "the records name a, b, c, d, and 3 first members are expected",
    "the records name d, e, f, and this node is a",
    "two of its first members have one name",
  ]);
  resolver.records.clear();
  for (const each of machines) each.die("power");
  await cluster.start();
  expect(machines.map(({ parts }) => parts?.member?.channel.node)).toEqual([1, 2, 3]);
});

test("the same seeds serve when a site has joined and a first member is forgotten", async () => {
  const three = new ClusterThree("later");
  const { a, c, clock, world } = three;
  await three.start();
  const d = new ClusterMachine("d", world);
  await clock.complete(d.join(() => a.node));
  c.end("kill");
  await clock.complete(nodeOf(a).roster.change({ kind: "replicas", count: 1 }));
  await clock.complete(nodeOf(a).roster.change({ kind: "forget", node: 3 }));
  await clock.advance(1_000);
  const parts = { clock, resolver: new SimResolver(), stop: new AbortController().signal };
  const discover = ({ name, disk, logger }: ClusterMachine) => {
    const settings = { dir: "data", cluster: "sim", name, service, expect: 3 };
    return clock.complete(discoverFounding(settings, { ...parts, logger, disk: disk.attach() }));
  };
  expect(await discover(a)).toMatchObject(world.founding);
  expect(await discover(d)).toBeUndefined();
});
