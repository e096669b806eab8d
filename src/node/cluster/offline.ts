// What becomes of the data directory of a stopped node: the first replica of a cluster, or the empty
// disk of a site that joins; or a member that was moved, or goes on alone. Under the directory's
// lock, so that no node runs on it. And whether the files of its certificate would let it start.

import { Closer, formatAddress, isCodedError } from "../../base/index.ts";
import {
  adoptMember as adoptDirectory,
  becomeFirstReplica,
  becomeMember,
  clusterErrors,
  type FirstReplica,
  isMemberDir,
  type MemberSurvey,
  type NodeKind,
  prepareSite,
  recoverMember as recoverDirectory,
  releaseVersions,
  surveyMember as surveyDirectory,
  type Versions,
} from "../../cluster/index.ts";
import type { Components } from "../assemble.ts";
import { parseHostPort } from "../config/cluster-rules.ts";
import type { Config } from "../config/config.ts";
import { type Fault, formatFaults } from "../config/fault.ts";
import type { Settings } from "../config/keys.ts";
import { openDataDir } from "../data-dir.ts";
import { configErrors, nodeErrors } from "../errors.ts";
import { localComponents } from "../local.ts";
import { readMemberMaterial } from "../security/certificates.ts";
import { memberCertificateFaults } from "../security/member-certificate.ts";
import { withCommands } from "./dir-advice.ts";
import { checkDialable, kindOf, memberSettings, ownAddressOf } from "./settings.ts";

export type { MemberSurvey };

/** @throws NODE_DATA_DIR_*, CLUSTER_INIT_REFUSED, and what log and store refuse to open with. */
export async function initCluster(
  settings: Settings,
  given: Partial<Components> = {},
): Promise<FirstReplica> {
  checkDialable(ownAddressOf(settings));
  const components = { ...localComponents(), ...given };
  const closer = new Closer();
  try {
    const dataDir = closer.own(await openDataDir(settings.data.dir, components, "init"));
    const { dir, name, log, store } = memberSettings(settings, dataDir);
    return await becomeFirstReplica(
      {
        dir,
        name,
        log,
        store,
        cluster: settings.cluster.name,
        address: ownAddressOf(settings),
      },
      components,
    );
  } finally {
    await closer.close();
  }
}

/** What a member of the cluster needs to know of a site that joins. */
export type Applicant = {
  readonly siteId: string;
  readonly diskId: string;
  readonly name: string;
  readonly address: string;
  readonly zone: string;
  readonly kind: NodeKind;
  readonly speaks: Versions;
};

/** A member takes the site in, and says whom the cluster has. */
export type Welcome = (applicant: Applicant) => Promise<{
  readonly node: number;
  readonly members: ReadonlyArray<
    Omit<Applicant, "zone" | "kind" | "speaks"> & { node: number; removed: boolean }
  >;
}>;

/**
 * Resolves with the number of the new member, which may then be started. May be repeated.
 * @throws NODE_DATA_DIR_*, CLUSTER_DIR_IN_USE, and what the member refuses.
 */
export async function joinCluster(
  settings: Settings,
  clusterId: string,
  welcome: Welcome,
  given: Partial<Components> = {},
): Promise<number> {
  const components = { ...localComponents(), ...given };
  const { disk, random } = components;
  const closer = new Closer();
  try {
    const { path: dir } = closer.own(await openDataDir(settings.data.dir, components, "member"));
    const { siteId, diskId } = await prepareSite(disk, { dir, clusterId, random });
    const { node: name, zone } = settings.cluster;
    const address = formatAddress(ownAddressOf(settings));
    const { node, members } = await welcome({
      siteId,
      diskId,
      name,
      address,
      zone,
      kind: kindOf(settings),
      speaks: releaseVersions,
    });
    if (await isMemberDir(disk, dir)) return node;
    await becomeMember(
      disk,
      dir,
      members.map(({ address: text, ...each }) => {
        return { ...each, address: parseHostPort(text) ?? { path: text } };
      }),
    );
    return node;
  } catch (error) {
    throw withCommands(error, settings.data.dir);
  } finally {
    await closer.close();
  }
}

/** `shards`: only these, of a cluster that goes on. */
type Recovering = Partial<Components> & { readonly shards?: readonly number[] | undefined };

/** What a stopped member holds. @throws NODE_DATA_DIR_*, CLUSTER_NOT_MEMBER. */
export function surveyMember(
  settings: Settings,
  { shards, ...given }: Recovering = {},
): Promise<MemberSurvey> {
  return withMember(settings, given, (place, components) =>
    surveyDirectory({ ...place, shards }, components),
  );
}

/**
 * Makes a stopped member the only voter of its groups.
 * @throws NODE_DATA_DIR_*, CLUSTER_NOT_MEMBER, CLUSTER_RECOVERY_REFUSED.
 */
export function recoverMember(
  settings: Settings,
  typed: string,
  { shards, ...given }: Recovering = {},
): Promise<MemberSurvey> {
  return withMember(settings, given, (place, components) =>
    recoverDirectory({ ...place, shards }, typed, components),
  );
}

/**
 * Lets a member start whose directory was moved by copying; false if it would have started before.
 * @throws NODE_DATA_DIR_*, CLUSTER_NOT_MEMBER, CLUSTER_DIR_RETIRED, CLUSTER_DIR_DAMAGED.
 */
export function adoptMember(settings: Settings): Promise<boolean> {
  return withMember(settings, {}, ({ dir }, { disk }) => adoptDirectory(disk, dir));
}

async function withMember<T>(
  settings: Settings,
  given: Partial<Components>,
  run: (place: Parameters<typeof surveyDirectory>[0], components: Components) => Promise<T>,
): Promise<T> {
  const components = { ...localComponents(), ...given };
  const path = settings.data.dir;
  const isThere = await components.disk.exists(path).catch(() => true); // told by the opening
  // Opening would make it, and a member's directory that is moved there later would land inside.
  if (!isThere) throw nodeErrors.dataDirFailed({ path, reason: "it does not exist" });
  // Opening would stamp it as a site of its own, such as the mount point of a missing volume.
  if (await holdsNoData(components, path)) throw clusterErrors.notMember({ dir: path });
  const closer = new Closer();
  try {
    const dataDir = closer.own(await openDataDir(path, components, "member"));
    const { dir, log } = memberSettings(settings, dataDir);
    return await run({ dir, log, cluster: settings.cluster.name }, components);
  } catch (error) {
    throw withCommands(error, path);
  } finally {
    await closer.close();
  }
}

async function holdsNoData({ disk }: Components, path: string): Promise<boolean> {
  const entries = await disk.list(path).catch(() => undefined); // told by the opening
  return entries?.every(({ name }) => !["raft", "db", "log"].includes(name)) ?? false;
}

/**
 * Reads those of `cluster.tls`, as a start would, and refuses what a start warns of.
 * REQUIRES: it is set. @throws CONFIG_INVALID.
 */
export async function checkMemberFiles({ settings, effective }: Config): Promise<void> {
  const { tls } = settings.cluster;
  const refusal = (key: string | undefined, messages: string[], cause?: unknown): Error => {
    const path = `cluster.tls.${key}`;
    const place = effective.get(path)?.place ?? { kind: "default" };
    const faults = messages.map(
      (message): Fault => ({ code: "CONFIG_VALUE_INVALID", place, path, message }),
    );
    return configErrors.invalid({ text: formatFaults(faults), faults }, cause);
  };
  const material = await readMemberMaterial(tls).catch((error: unknown) => {
    if (!isCodedError(error, "NODE_SECURITY_FILE_UNREADABLE")) throw error;
    const key = (["cert", "key", "ca"] as const).find((each) => tls[each] === error.details.path);
    throw refusal(key, [error.message], error);
  });
  const nowMs = localComponents().clock.wallUs() / 1000;
  const messages = memberCertificateFaults(settings.cluster, material, nowMs);
  if (messages.length > 0) throw refusal("cert", messages);
}
