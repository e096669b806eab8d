// Alarms and tasks of all nodes of a cluster in one list. A node without an answer that can be read is
// named; a node by itself lists its own rows, and says nothing of nodes.

import * as v from "valibot";
import { adminErrors } from "./errors.ts";
import { listOf } from "./handler-types.ts";
import type { AdminHost } from "./ports.ts";
import type { Tasks } from "./tasks.ts";

/** Once the node is ready: other nodes may ask. */
export function offerLists(host: AdminHost, tasks: Pick<Tasks, "list">): void {
  const reports = host.running()?.cluster?.reports;
  reports?.offer("alarms", () => {
    // It knows of none any more, which is not to say that all is well.
    if (host.running() === undefined) throw adminErrors.starting({ state: host.state() });
    return host.alarms();
  });
  // A thousand findings of each of a hundred tasks are too much for a word between nodes.
  reports?.offer("tasks", () => tasks.list().map(({ report: _report, ...task }) => task));
}

/** In order of the nodes' numbers. */
export async function listOfNodes<T extends object>(
  host: AdminHost,
  kind: "alarms" | "tasks",
  row: v.GenericSchema<unknown, T>,
  own: readonly T[],
) {
  const reports = host.running()?.cluster?.reports;
  if (reports === undefined) return listOf(own);
  const items = own.map((each) => ({ ...each, ...reports.own }));
  const unanswered = [];
  for (const { report, reason, ...site } of await reports.gather(kind)) {
    const rows = v.safeParse(v.array(row), report);
    if (rows.success) items.push(...rows.output.map((each) => ({ ...each, ...site })));
    else unanswered.push({ ...site, reason: reason ?? "its answer cannot be read" });
  }
  return { ...listOf(items.sort((one, other) => one.node - other.node)), unanswered };
}
