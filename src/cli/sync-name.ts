// The last step of a command that has written a file: its name is made durable.

import { dirname } from "node:path";
import { isCodedError, toError } from "../base/errors.ts";
import { cliErrors } from "./errors.ts";

/** Syncs the folder of a file, where its file system can. @throws CLI_FILE_UNSYNCED. */
export async function syncName(path: string): Promise<void> {
  // Most commands write no file, and shall not wait for it to load.
  const { nodeDisk } = await import("../base/index.ts");
  try {
    await nodeDisk.syncDir(dirname(path));
  } catch (error) {
    // Some shared folders have no such call: nothing more can be done there.
    if (isCodedError(error) && error.details.errno === "EINVAL") return;
    throw cliErrors.unsyncedFile({ path, reason: toError(error).message }, error);
  }
}
