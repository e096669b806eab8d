// What a replica cannot refuse, since the others have decided it, waits for room on its volume: the
// slab of a rotation, and the opening of what it has copied.

import { type Clock, isCodedError, type Logger, sleep } from "../base/index.ts";

export type RoomWaitParts = {
  readonly dir: string;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Else the want of room is thrown. */
  readonly mayWait: () => boolean;
  readonly onWaiting: (isWaiting: boolean) => void;
};

/** Runs `work`, which may be repeated, until it does not fail for want of room. */
export type WithRoom = <T>(work: () => Promise<T>) => Promise<T>;

/** A try costs a few calls of the file system; room that comes back is not left unused for long. */
const retryMs = 250;
const help = "free space on the volume: this replica applies nothing of the shard meanwhile";

export function createRoomWait(parts: RoomWaitParts): WithRoom {
  const { dir, clock, logger, mayWait, onWaiting } = parts;
  const insist: WithRoom = async (work) => {
    for (let isTold = false; ; isTold = true) {
      try {
        return await work();
      } catch (error) {
        const isFull = isCodedError(error, "KV_DISK_FULL") || isCodedError(error, "DISK_FULL");
        if (!isFull || !mayWait()) throw error;
        if (!isTold) logger.error("store.replica_waits", { dir, reason: error.message, help });
        onWaiting(true);
        await sleep(clock, retryMs);
        if (!mayWait()) throw error;
      }
    }
  };
  return (work) => insist(work).finally(() => onWaiting(false));
}
