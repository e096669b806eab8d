// The configuration of a member of a cluster as the settings of the cluster's room.

import { totalmem } from "node:os";
import {
  type Clock,
  formatAddress,
  type ListenAddress,
  type Logger,
  type Network,
  type TlsMaterial,
} from "../../base/index.ts";
import {
  type ClusterNodeSettings,
  defaultCopySettings,
  defaultKeepSettings,
  type Founding,
  type NodeKind,
} from "../../cluster/index.ts";
import { createTlsNetwork, defaultHostSettings, type PeerCertificates } from "../../raft/index.ts";
import { isWildcard, parseHostPort, parseSeed, parseService } from "../config/cluster-rules.ts";
import type { Settings } from "../config/keys.ts";
import type { DataDir } from "../data-dir.ts";
import { nodeErrors } from "../errors.ts";
import {
  dataPaths,
  memberLogSettings,
  publishWaitMsOf,
  roomBytesOf,
  storeSettings,
} from "../room-settings.ts";
import { type CertificateWatch, readMemberMaterial } from "../security/certificates.ts";
import { memberCertificateFaults } from "../security/member-certificate.ts";

/** Of the machine, or of the container where that has less. */
function memoryBytesOfProcess(): number {
  return Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY);
}

export function memberSettings(
  settings: Settings,
  { path, space }: Pick<DataDir, "path" | "space">,
  memoryBytes = memoryBytesOfProcess(),
): ClusterNodeSettings {
  const { node, host, port } = settings.cluster;
  const {
    dir: _dir,
    quarantineDir: _quarantineDir,
    ...store
  } = storeSettings(settings, dataPaths(path));
  // A start has an object for each entry that is kept, and entries may be small.
  const keepBytes = Math.min(settings.log.keepBytes, Math.floor(memoryBytes / 8));
  // An eighth, as on a node by itself.
  const logBytesMax = Math.min(keepBytes, roomBytesOf(settings.groups, space) / 8);
  return {
    dir: path,
    name: node,
    founding: foundingOf(settings),
    listen: { host, port },
    address: saidAddressOf(settings),
    peers: addressesOf(settings.cluster.peers),
    keep: { ...defaultKeepSettings, keepMs: settings.log.keepTimeMs },
    copies: { ...defaultCopySettings, bytesPerSecondMax: settings.cluster.copyRateBytes },
    raft: { ...defaultHostSettings, logBytesMax },
    writeWaitMs: publishWaitMsOf(settings),
    kind: kindOf(settings),
    zone: settings.cluster.zone,
    log: memberLogSettings(settings, space, keepBytes),
    store,
  };
}

export function kindOf({ cluster }: Settings): NodeKind {
  return cluster.storeOnly ? "store" : "mqtt";
}

/** Undefined where this node forms no cluster, or has yet to look its first members up. */
function foundingOf({ cluster }: Settings): Founding | undefined {
  if (cluster.expect === 0 || parseService(cluster.seeds) !== undefined) return undefined;
  const seeds = cluster.seeds.map(parseSeed).filter((seed) => seed !== undefined);
  return { cluster: cluster.name, members: seeds };
}

/** Where other members reach this node. */
export function ownAddressOf({ cluster }: Settings): ListenAddress {
  const { host, port } = cluster;
  return parseHostPort(cluster.address) ?? { host, port };
}

/** A wildcard says nothing to others. */
function saidAddressOf(settings: Settings): ListenAddress | undefined {
  const { address, host, node, peers, seeds } = settings.cluster;
  return address === "" && isWildcard(host)
    ? addressesOf([...seeds, ...peers]).get(node)
    : ownAddressOf(settings);
}

/** @throws NODE_ARGUMENT_INVALID for an address at which a node may listen, and nobody reaches it. */
export function checkDialable(address: ListenAddress): void {
  if ("path" in address || !isWildcard(address.host)) return;
  const way = "give the node one in cluster.address, such as node1.example.org:7400";
  const reason = `${formatAddress(address)} is no address at which other members reach a node: ${way}`;
  throw nodeErrors.argumentInvalid({ what: "address", reason });
}

function addressesOf(list: readonly string[]): Map<string, ListenAddress> {
  const named = list.map(parseSeed).filter((seed) => seed !== undefined);
  return new Map(named.map(({ name, address }) => [name, address]));
}

/**
 * Of members: mutual TLS where there are certificates. At a start one that the others would refuse is
 * only warned of: they judge it, by their own clocks and authorities. Later it replaces none.
 * @throws NODE_SECURITY_FILE_UNREADABLE.
 */
export async function memberNetwork(
  { cluster }: Settings,
  { network, clock, logger }: { network: Network; clock: Clock; logger: Logger },
  certificates: CertificateWatch,
): Promise<Network> {
  const { cert, key, ca } = cluster.tls;
  if (cert === "") return network;
  const faultsOf = (of: TlsMaterial) => memberCertificateFaults(cluster, of, clock.wallUs() / 1000);
  const material = await readMemberMaterial(cluster.tls);
  for (const reason of faultsOf(material)) logger.warn("cluster.certificate_unfit", { reason });
  const secured = createTlsNetwork(peerCertificatesOf(material));
  await certificates.watch("cluster.tls", { cert, key, clientCa: ca }, material, (renewed) => {
    const [fault] = faultsOf(renewed);
    if (fault !== undefined) throw new Error(fault);
    secured.renew(peerCertificatesOf(renewed));
  });
  return secured;
}

function peerCertificatesOf({ cert, key, ca = "" }: TlsMaterial): PeerCertificates {
  return { certificate: cert, key, authority: ca };
}
