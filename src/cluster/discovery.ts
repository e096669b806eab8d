// First members that are found in SRV records (docs/decisions/100-seeds-from-dns.md).
//
// Keeps: a list counts only with exactly as many members as are expected, this node among them; a
// directory that is a member asks nobody, so records may change or go once the cluster is formed.

import { type Resolver, type ServiceTarget, sleep, toError } from "../base/index.ts";
import { MemberTable, readIdentity } from "../raft/index.ts";
import type { ClusterNodeComponents } from "./cluster-node.ts";
import { clusterErrors } from "./errors.ts";
import { type Founding, type FoundingMember, foundingFault, raftDirOf } from "./founding.ts";
import { isMemberDir } from "./joining.ts";

export type DiscoverySettings = {
  readonly dir: string;
  readonly cluster: string;
  /** Of this node. */
  readonly name: string;
  /** Name of the SRV records. */
  readonly service: string;
  readonly expect: number;
};

export type DiscoveryComponents = Pick<
  ClusterNodeComponents,
  "disk" | "clock" | "logger" | "onPhase" | "stop"
> & { readonly resolver: Resolver };

/** Records of machines that start together come within seconds. */
const askAgainMs = 1_000;

/**
 * Waits until the records name the first members. Undefined at a node that joined later.
 * @throws CLUSTER_START_STOPPED after `stop`.
 */
export async function discoverFounding(
  settings: DiscoverySettings,
  components: DiscoveryComponents,
): Promise<Founding | undefined> {
  const { disk, clock, logger, resolver, stop } = components;
  const { dir, cluster, service } = settings;
  if (await isMemberDir(disk, dir)) return readFounding(settings, components);
  components.onPhase?.("looking up the first members of the cluster");
  let told: string | undefined;
  while (!stop.aborted) {
    const found = await lookUp(settings, resolver);
    if (typeof found !== "string") return { cluster, members: found };
    if (found !== told) logger.warn("cluster.seeds_awaited", { service, reason: found });
    told = found;
    await sleep(clock, askAgainMs);
  }
  throw clusterErrors.stopped({});
}

/** The members, or why the records are not those. */
async function lookUp(
  { cluster, name, service, expect }: DiscoverySettings,
  resolver: Resolver,
): Promise<FoundingMember[] | string> {
  let targets: readonly ServiceTarget[];
  try {
    targets = await resolver.listTargets(service);
  } catch (error) {
    return toError(error).message;
  }
  const members = targets.map((address) => ({ name: firstLabelOf(address.host), address }));
  const names = members.map((member) => member.name).sort();
  const said = `the records name ${names.join(", ") || "nobody"}`;
  if (names.length !== expect) return `${said}, and ${expect} first members are expected`;
  if (!names.includes(name)) return `${said}, and this node is ${name}`;
  return foundingFault(cluster, members) ?? members;
}

function firstLabelOf(host: string): string {
  return host.replace(/\..*/, "").toLowerCase();
}

/** First members have the first numbers, and stay in the table when they have left. */
async function readFounding(
  { dir, cluster, expect }: DiscoverySettings,
  { disk }: DiscoveryComponents,
): Promise<Founding | undefined> {
  const { diskId } = await readIdentity(disk, raftDirOf(dir));
  const table = await MemberTable.open(disk, raftDirOf(dir));
  const members = table.all().filter(({ node }) => node <= expect);
  return members.some((member) => member.diskId === diskId) ? { cluster, members } : undefined;
}
