// Ranges in their normal form: lower bound inclusive, upper bound exclusive, so that each driver
// deals with one shape of the four.

import { asBuffer } from "../base/index.ts";
import type { KvRange } from "./kv.ts";

export type KvBounds = { readonly gte?: Buffer; readonly lt?: Buffer };

export function boundsOf(range: KvRange): KvBounds {
  const gte = narrower(range.gte, range.gt, 1);
  const lt = narrower(range.lt, range.lte, -1);
  if (gte === undefined) return lt === undefined ? {} : { lt };
  return lt === undefined ? { gte } : { gte, lt };
}

/** Of a bound and the successor of another the higher one (1), or the lower one (-1). */
function narrower(
  bound: Uint8Array | undefined,
  other: Uint8Array | undefined,
  order: 1 | -1,
): Buffer | undefined {
  if (other === undefined) return bound === undefined ? undefined : asBuffer(bound);
  const next = successorOf(other);
  return bound !== undefined && Buffer.compare(bound, next) === order ? asBuffer(bound) : next;
}

/** The least key above `key`. */
export function successorOf(key: Uint8Array): Buffer {
  return Buffer.concat([key, zero]);
}

const zero = Buffer.alloc(1);
