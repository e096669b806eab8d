// `doctor` reads a little of what is stored and looks at its checksums. Shards are named by number, and
// faults by their code: what it says may be sent to others.

import type { Doctor } from "../../admin/index.ts";
import { type Disk, isCodedError } from "../../base/index.ts";
import { checkCopies, type StoreOperator } from "../../store/index.ts";
import { readStamps } from "../data-dir.ts";
import { dataPaths } from "../room-settings.ts";

type Advice = Doctor["checks"][number];
type Verdict = Omit<Advice, "name">;

export type Stored = {
  readonly dir: string;
  readonly disk: Disk;
  /** Of the node that has the directory open. */
  readonly operator?: Pick<StoreOperator, "spotCheck"> | undefined;
};

/** `answered` is told as it gets on. */
export async function storedCheck(stored: Stored, answered?: () => void): Promise<Advice> {
  const name = "stored";
  try {
    return { name, ...(await verdictOf(stored, answered)) };
  } catch (error) {
    if (!isCodedError(error)) throw error;
    const help = `\`flagstone explain ${error.code}\` says more.`;
    // The node may stop meanwhile.
    const state = error.kind === "closed" ? "warning" : "failed";
    return { name, state, message: `could not be read (${error.code})`, help };
  }
}

async function verdictOf({ dir, disk, operator }: Stored, answered?: () => void): Promise<Verdict> {
  const verify =
    operator === undefined
      ? "`flagstone verify` reads every block, once a node runs"
      : "`flagstone verify` reads every block";
  const blocks = await operator?.spotCheck();
  answered?.();
  if (blocks !== undefined && blocks.damaged.length > 0) {
    const message = `the newest block is damaged in shards ${blocks.damaged.join(", ")}`;
    return { state: "failed", message, help: `Look at the disk. ${verify}.` };
  }
  const stamps = await readStamps(dir, disk);
  const hasStamp = stamps.some((stamp) => typeof stamp === "object");
  if (!hasStamp && stamps.includes("damaged")) {
    const help = "`flagstone explain NODE_DATA_DIR_DAMAGED` says what to do.";
    return { state: "failed", message: "no stamp is whole: no node starts here", help };
  }
  const copies = await checkCopies(disk, dataPaths(dir).db, answered);
  const faults = [
    ...(stamps.includes("damaged") ? ["one of the two stamps"] : []),
    ...copies.damaged.map((shard) => `a copy of the checkpoint of shard ${shard}`),
  ];
  if (faults.length > 0) {
    const help = `A node does without it, and writes it anew. Look at the disk. ${verify}.`;
    return { state: "warning", message: `damaged: ${faults.join(", ")}`, help };
  }
  if (!hasStamp && copies.read === 0) return { state: "ok", message: "nothing yet" };
  const newest = blocks === undefined ? "" : ` and the newest blocks of ${blocks.read} shards`;
  const message = `stamps, ${copies.read} copies of checkpoints${newest} are whole; ${verify}`;
  return { state: "ok", message };
}
