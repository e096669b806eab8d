// What a replica cannot refuse, since the others have decided it, waits for room on its volume: the
// slab of a rotation, and the opening of what it has copied.

import {
  type Clock,
  isCodedError,
  isShortage,
  type Logger,
  lacksDescriptor,
  sleep,
} from "../base/index.ts";

export type RoomWaitParts = {
  readonly dir: string;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Else the want of room is thrown. */
  readonly mayWait: () => boolean;
  readonly onWaiting: (isWaiting: boolean) => void;
};

/** Runs `work`, which may be repeated, until it does not fail for want of room, or of descriptors. */
export type WithRoom = <T>(work: () => Promise<T>) => Promise<T>;

/** A try costs a few calls of the file system; room that comes back is not left unused for long. */
const retryMs = 250;
const meanwhile = "this replica applies nothing of the shard meanwhile";
const spaceHelp = `free space on the volume: ${meanwhile}`;
const descriptorHelp = `raise the limit of open files: ${meanwhile}`;

export function createRoomWait(parts: RoomWaitParts): WithRoom {
  const { dir, clock, logger, mayWait, onWaiting } = parts;
  const insist: WithRoom = async (work) => {
    for (let isTold = false; ; isTold = true) {
      try {
        return await work();
      } catch (error) {
        if (!isCodedError(error) || !mayWait()) throw error;
        const fault = error.code === "KV_FAILED" ? error.cause : error;
        if (error.code !== "KV_DISK_FULL" && !isShortage(fault)) throw error;
        const help = lacksDescriptor(fault) ? descriptorHelp : spaceHelp;
        if (!isTold) logger.error("store.replica_waits", { dir, reason: error.message, help });
        onWaiting(true);
        await sleep(clock, retryMs);
        if (!mayWait()) throw error;
      }
    }
  };
  return (work) => insist(work).finally(() => onWaiting(false));
}
