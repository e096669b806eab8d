// A message at QoS 2 passes from the rows of its group to those of a member's session, which stand in
// another shard and are written by another node. Each side reads the other behind a barrier.

import type { Store } from "../../store/index.ts";
import { boundName, boundRefs, readAssigned, sourceOf } from "../groups/stored-group.ts";
import { sessionKeys } from "../keys.ts";

export type OnCorrupt = (key: string, error: unknown) => void;

export type Bindings = {
  /** As `boundName` names them. */
  readonly bound: ReadonlySet<string | undefined>;
  /** The only owner of the session that may still bind more. */
  readonly openEpoch: number | undefined;
};

export async function readBindings(
  store: Store,
  clientId: string,
  onCorrupt: OnCorrupt,
): Promise<Bindings> {
  const shard = store.state(clientId);
  const keys = sessionKeys(clientId);
  await shard.barrier();
  // In this order: of an owner that is found to be over, all records are there.
  const claim = await shard.get(keys.claim);
  const closed = await shard.get(keys.closed);
  const bound = await boundRefs(shard, clientId, onCorrupt);
  return { bound, openEpoch: closed === undefined ? claim?.timeUs : undefined };
}

/** Whether no group has a record of any of these any more, as `boundName` names them. */
export async function areForgotten(
  store: Store,
  bound: ReadonlySet<string>,
  onCorrupt: OnCorrupt,
): Promise<boolean> {
  for (const group of new Set([...bound].map((name) => name.slice(name.indexOf(" ") + 1)))) {
    const shard = store.state(group);
    await shard.barrier();
    for (const { record } of await readAssigned(sourceOf(shard), group, onCorrupt)) {
      if (bound.has(boundName({ kind: "log", ref: record.ref, group }) ?? "")) return false;
    }
  }
  return true;
}
