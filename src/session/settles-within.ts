// A wait that ends before the work does.

import type { Cancel, Clock } from "../base/index.ts";

/** False: it did not settle in time, and goes on. Rejects as the work does. */
export async function settlesWithin(
  clock: Clock,
  waitMs: number,
  work: Promise<unknown>,
): Promise<boolean> {
  let cancel: Cancel | undefined;
  const late = new Promise<boolean>((resolve) => {
    cancel = clock.schedule(waitMs, () => resolve(false));
  });
  try {
    return await Promise.race([work.then(() => true), late]);
  } finally {
    cancel?.();
  }
}
