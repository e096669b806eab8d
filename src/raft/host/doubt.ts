// What a host does about a damaged last flush, which may have been acknowledged (core/doubt.ts).
//
// Keeps: what each group may have lost is durable before the log goes on behind the cut; a voter that
// is away is waited for, but not for ever, since nearly every such flush is a torn one; the operator
// is told when the waiting begins, and when it is given up.

import type { Logger } from "../../base/index.ts";
import type { CutFlush } from "../../log/index.ts";
import { reaches } from "../core/doubt.ts";
import type { Raft } from "../core/raft.ts";
import { noNode } from "../core/types.ts";
import type { HostCounters } from "./counters.ts";
import type { GroupMeta, MetaFile } from "./meta-file.ts";
import type { HostSettings } from "./ports.ts";

/** Longer than an election among all takes. */
const quietElections = 5;
/** A minute by default: what machines that lost their power together may be apart at their start. */
export const doubtElectionsMax = 30;
const waitsFor =
  "a voter that is away or in repair: it may hold what a damaged last flush held here";
const risk = "if that flush was not torn but acknowledged, what it held is lost";

/** Makes the groups that had entries in the flush doubt; all, where that is not known. */
export async function markCut(metas: MetaFile, { spans }: CutFlush): Promise<void> {
  const stored = metas.groups().flatMap((group) => metas.get(group) ?? []);
  const answered = stored.filter(({ hardState }) => hardState.term > 0);
  const marked = answered.flatMap((meta) => doubting(meta, spans) ?? []);
  await Promise.all(marked.map((meta) => metas.saved(meta)));
}

// The new incarnation makes a leader forget what it had counted.
function doubting(meta: GroupMeta, spans: CutFlush["spans"]): GroupMeta | undefined {
  const span = spans?.find(({ shard }) => shard === meta.group);
  if (spans !== undefined && span === undefined) return undefined;
  const incarnation = meta.incarnation + 1;
  // A repair gives no vote at all; and its last record may be a mark, which no log ever reaches.
  if (meta.repairing) return { ...meta, incarnation };
  // Any entry of this term may be lost. The next term brings a leader whose first entry ends the doubt.
  const next = { ...meta.hardState, term: meta.hardState.term + 1, vote: noNode };
  const hardState = span === undefined ? next : meta.hardState;
  const cut = { term: span?.lastTerm ?? next.term, index: span?.lastIndex ?? 0 };
  const lost = meta.lost !== undefined && reaches(meta.lost, cut) ? meta.lost : cut;
  return { ...meta, hardState, lost, incarnation };
}

type DoubtHost = {
  readonly settings: HostSettings;
  readonly counters: HostCounters;
  readonly logger: Logger;
};

/** How long one group has had no leader over a doubt. */
export class DoubtWatch {
  readonly #host: DoubtHost;
  readonly #group: number;
  readonly #raft: Raft;
  #ticks = 0;

  constructor(host: DoubtHost, group: number, raft: Raft) {
    this.#host = host;
    this.#group = group;
    this.#raft = raft;
  }

  tick(): void {
    this.#ticks = this.#raft.isHeldByDoubt ? this.#ticks + 1 : 0;
    if (this.#ticks === 0) return;
    const { settings, counters, logger } = this.#host;
    const { electionTicks } = settings.raft;
    const group = this.#group;
    if (this.#ticks === quietElections * electionTicks) {
      const leftMs = (doubtElectionsMax - quietElections) * electionTicks * settings.tickMs;
      logger.warn("raft.doubt_waits", { group, waitsFor, leftMs });
    }
    if (this.#ticks < doubtElectionsMax * electionTicks) return;
    this.#raft.dropDoubt();
    counters.doubtsDropped++;
    logger.error("raft.doubt_dropped", { group, lastIndex: this.#raft.lastIndex, risk });
  }
}
