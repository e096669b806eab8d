// The operator of a broker that was launched with `--admin-port`, by the key that its first start printed.

import { createAdminClient } from "../../src/admin/client.ts";
import type { LaunchedBroker } from "./launched-broker.ts";

export function adminOf({ process: { adminPort, startLines } }: LaunchedBroker) {
  const key = /\bfs_\w{8}_[\w-]{43}/.exec(startLines.join("\n"))?.[0] ?? "";
  return createAdminClient({ url: `http://127.0.0.1:${adminPort}`, key });
}
