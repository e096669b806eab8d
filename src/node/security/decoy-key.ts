// The secret from which SCRAM draws salts for names that nobody has. A user's salt is the same at each
// node and after each start, so theirs must be too: the key is a row of `meta`, which the first node
// that needs it writes, and which never changes.

import { type Clock, type Logger, settlesWithin, toError } from "../../base/index.ts";
import type { MapShard } from "../../store/index.ts";

const row = "scram_decoy_key";
/** Enough for an election. A write to a full log waits for room, which a start must not. */
const waitMs = 10_000;

type Components = { readonly meta: MapShard; readonly clock: Clock; readonly logger: Logger };

/** The key of the store; `drawn` where it had none, also if that cannot be written now. */
export async function loadDecoyKey(drawn: Buffer, components: Components): Promise<Buffer> {
  const { meta, clock, logger } = components;
  const stored = storedKey(meta, drawn);
  let reason = "the write is still waiting";
  try {
    if (await settlesWithin(clock, waitMs, stored)) return await stored;
  } catch (error) {
    reason = toError(error).message;
  }
  logger.warn("node.scram_key_not_stored", { reason });
  return drawn;
}

async function storedKey(meta: MapShard, drawn: Buffer): Promise<Buffer> {
  const known = await meta.get(row);
  if (known !== undefined) return known.value;
  const { value } = await meta.transact(async (tx) => {
    const found = await tx.get(row);
    if (found === undefined) tx.put(row, drawn);
    return found?.value ?? drawn;
  });
  return value;
}
