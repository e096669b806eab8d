// Ties the log to the count of starts beside it: a log that was rolled back by itself looks whole, and
// its member would vote as if it had never acknowledged the rest
// (docs/decisions/073-copies-of-a-disk.md).
//
// Keeps: each renewal notes the last synced flush; a log that ends more than one flush before that puts
// all groups into repair, durably, before the note is taken back. The very last flush is doubt.ts's.

import type { Disk, Logger } from "../../base/index.ts";
import type { WriteAheadLog } from "../../log/index.ts";
import { lossMarks } from "./group-boot.ts";
import { type OwnLife, readLogFlush, renewLife, retireLife, writeLife } from "./life.ts";
import type { StreamComponents } from "./stream-transport.ts";

type LogEnd = Pick<WriteAheadLog, "lastFlush">;

export type LogBond = Required<Pick<StreamComponents, "life" | "renew" | "retire">>;

/**
 * What the transport needs of this start of the directory.
 * REQUIRES: the log was just opened, and the host is not yet. @throws what the disk says.
 */
export async function bindLog(
  { disk, logger }: { readonly disk: Disk; readonly logger: Logger },
  dir: string,
  begun: OwnLife | undefined,
  log: LogEnd,
): Promise<LogBond> {
  let life = begun;
  if (life !== undefined && endsBefore(log, life.logFlush ?? 0)) {
    logger.error("raft.log_behind", { lastFlush: log.lastFlush, syncedFlush: life.logFlush });
    await lossMarks(disk, dir).beforeFirst();
    life = { ...life, logFlush: 0 };
    await writeLife(disk, dir, life);
  }
  return {
    life,
    renew: (before) => renewLife(disk, dir, { ...before, logFlush: log.lastFlush }),
    retire: (last) => retireLife(disk, dir, last),
  };
}

/** Whether `bindLog` would put all groups into repair. Changes nothing. */
export async function isLogBehind(disk: Disk, dir: string, log: LogEnd): Promise<boolean> {
  return endsBefore(log, await readLogFlush(disk, dir));
}

function endsBefore({ lastFlush }: LogEnd, syncedFlush: number): boolean {
  return lastFlush + 1 < syncedFlush;
}
