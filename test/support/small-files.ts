// Sizes of files for launched nodes whose test is not about them. A node fills 64 MiB of log with zeros
// at each start, reads them at the next, and writes 64 MiB of ballast: a third of what a short life costs.
// Flags go before these. The long suite runs on the defaults.

import { isLong } from "./amount.ts";

type Environment = Readonly<Record<string, string>>;

export const defaultFiles: Environment = {};

export const smallFiles: Environment = isLong
  ? defaultFiles
  : { FLAGSTONE__LOG__SEGMENT_BYTES: "4MiB", FLAGSTONE__DATA__BALLAST: "1MiB" };
