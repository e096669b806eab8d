// `$SYS/nodes/<name>/...`: what each node has under `$SYS/broker/`, and whether it answers.
// Other nodes are asked only while somebody here is subscribed to one of their topics.

import type { SysOfNodes, SysValue } from "../../broker/index.ts";
import type { NodeReports } from "./node-reports.ts";

const kind = "sys";
const ownPrefix = "$SYS/broker/";

export function sysOfNodes(reports: NodeReports): SysOfNodes {
  return (values) => {
    const ownReport = (): SysValue[] =>
      [...values()]
        .filter(([topic]) => topic.startsWith(ownPrefix))
        .map(([topic, value]) => [topic.slice(ownPrefix.length), value]);
    reports.offer(kind, ownReport);
    return async (isWanted) => {
      const own = ownReport();
      const isAsked = reports.others.some(({ nodeName }) =>
        valuesOf(nodeName, own).some(([topic]) => isWanted(topic)),
      );
      const others = isAsked ? await reports.gather(kind) : [];
      const all = [{ ...reports.own, report: own }, ...others];
      return all.flatMap(({ nodeName, report }) => valuesOf(nodeName, report));
    };
  };
}

function valuesOf(nodeName: string, report: unknown): SysValue[] {
  const isReport = Array.isArray(report) && report.every(isValue);
  const values: SysValue[] = isReport ? [["answers", "1"], ...report] : [["answers", "0"]];
  return values.map(([name, value]) => [`$SYS/nodes/${nodeName}/${name}`, value]);
}

function isValue(pair: unknown): pair is SysValue {
  if (!Array.isArray(pair)) return false;
  const [name, value] = pair as unknown[];
  return typeof name === "string" && /^[\w/ -]{1,256}$/.test(name) && typeof value === "string";
}
