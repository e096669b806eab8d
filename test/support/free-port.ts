// A port of loopback that was free a moment ago, for what cannot be given port 0.

import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";

/** Each worker has its own: below those that the system gives out, above those of the benches. */
const portCount = 500;
const portMin = 20_000 + (Number(process.env.VITEST_POOL_ID ?? 0) % 24) * portCount;
let triedCount = randomInt(portCount);

export async function freePort(): Promise<number> {
  for (;;) {
    const port = portMin + (triedCount++ % portCount);
    const probe = createServer().listen(port, "127.0.0.1");
    try {
      await once(probe, "listening");
      await once(probe.close(), "close");
      return port;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "EADDRINUSE") throw error;
    }
  }
}
