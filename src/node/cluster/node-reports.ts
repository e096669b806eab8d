// What each node of a cluster knows only of itself, asked of all when somebody wants to know
// (docs/decisions/104-reports-of-all-nodes.md).
//
// Keeps: every other site that has not left is in the result, with its report or with why there is
// none, within a second. One question of a kind is under way; who asks meanwhile shares its answers.

import type { NodeReport, ReportsPort } from "../../admin/index.ts";
import { parseJson, toError } from "../../base/index.ts";
import type { ClusterNode } from "../../cluster/index.ts";

type Member = Pick<ClusterNode, "channel" | "roster">;
type Named = ReportsPort["own"];

/** Reports are made from memory, at once. */
const answerMs = 1_000;

export class NodeReports implements ReportsPort {
  readonly #member: Member;
  readonly #asking = new Map<string, Promise<NodeReport[]>>();

  constructor(member: Member) {
    this.#member = member;
  }

  get own(): Named {
    const { channel, roster } = this.#member;
    return { node: channel.node, nodeName: roster.roster.sites.get(channel.node)?.name ?? "" };
  }

  get others(): Named[] {
    const { channel, roster } = this.#member;
    return [...roster.roster.sites.values()]
      .filter(({ node, state }) => node !== channel.node && state !== "left")
      .map(({ node, name }) => ({ node, nodeName: name }));
  }

  offer(kind: string, make: () => unknown): void {
    this.#member.channel.handle(`report.${kind}`, () => Buffer.from(JSON.stringify(make())));
  }

  gather(kind: string): Promise<NodeReport[]> {
    const known = this.#asking.get(kind);
    if (known !== undefined) return known;
    const all = Promise.all(this.others.map((site) => this.#ask(site, kind)));
    const asking = all.finally(() => this.#asking.delete(kind));
    this.#asking.set(kind, asking);
    return asking;
  }

  async #ask(site: Named, kind: string): Promise<NodeReport> {
    const { channel } = this.#member;
    try {
      const answer = await channel.ask(site.node, `report.${kind}`, new Uint8Array(), answerMs);
      return { ...site, report: parseJson(Buffer.from(answer).toString()) };
    } catch (error) {
      return { ...site, reason: toError(error).message };
    }
  }
}
