// What a replica cannot refuse, since the others have decided it, waits for room on its volume: the
// slab of a rotation, and the opening of what it has copied.

import {
  type Clock,
  type CodedError,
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

/** Of space or of descriptors, as the disk tells it or a key-value store: it passes. */
export function isStoreShortage(error: unknown): error is CodedError {
  if (isCodedError(error, "KV_FAILED")) return lacksDescriptor(error.cause);
  return isCodedError(error, "KV_DISK_FULL") || isShortage(error);
}

export function createRoomWait(parts: RoomWaitParts): WithRoom {
  const { dir, clock, logger, mayWait, onWaiting } = parts;
  const insist: WithRoom = async (work) => {
    for (let isTold = false; ; isTold = true) {
      try {
        return await work();
      } catch (error) {
        if (!isStoreShortage(error) || !mayWait()) throw error;
        const help = error.code.endsWith("_FULL") ? spaceHelp : descriptorHelp;
        if (!isTold) logger.error("store.replica_waits", { dir, reason: error.message, help });
        onWaiting(true);
        await sleep(clock, retryMs);
        if (!mayWait()) throw error;
      }
    }
  };
  return (work) => insist(work).finally(() => onWaiting(false));
}
