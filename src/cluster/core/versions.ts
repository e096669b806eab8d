// The version of a cluster says what its nodes may write and say to each other; a release speaks a
// range of them (docs/decisions/097-cluster-versions.md).

/** Both included. */
export type Versions = { readonly min: number; readonly max: number };

/** The version that each behaviour begins with. */
export const versionOf = {
  first: 1,
  /** Databases are made, altered and dropped while the cluster runs. */
  changingDatabases: 2,
  /** Wills of sessions in memory are stored, and outlive their node. */
  keptWills: 3,
  /** Moves are kept in the roster, and shards of messages may lie on some of the sites only. */
  placement: 4,
  /** Messages go from node to node in runs. */
  runs: 5,
  /** A message without evidence may name its owner, and is fenced with that. */
  ownedMessages: 6,
  /** In-flight records of a session may share a row. */
  bundles: 7,
  /** An in-flight record may refer to a retained message, in place of a copy. */
  retainedRefs: 8,
  /** A long client id stands once in an entry, and once for all its evidence. */
  foldedNames: 9,
  /** An order for a hold says what its node had seen, and gives way to what came since. */
  guardedHolds: 10,
} as const;

export const releaseVersions: Versions = { min: versionOf.first, max: versionOf.guardedHolds };

/** What a node says when it is asked. */
export type Spoken = Versions & {
  /** As applied there; 0 before it knows of a roster. */
  readonly inForce: number;
};

export function formatVersions({ min, max }: Versions): string {
  return min === max ? `version ${min}` : `versions ${min} to ${max}`;
}
