// Keys of the `map` layout: levels joined by "/" outside, by U+0000 on disk, so that keys sort
// level by level and a wildcard look-up can step over whole branches.

import { type CodedError, createLender } from "../../base/index.ts";
import { isText } from "../arguments.ts";
import { storeErrors } from "../errors.ts";

/** Longest key in UTF-8 bytes. */
export const mapKeyBytesMax = 65_536 + 256;

const utf8BytesMax = 3;
/** Of a key that is encoded faster unit by unit. */
const shortUnitsMax = 256;
const slash = 0x2f;
const separator = "\0";
/** Replaced in two thirds of the time of `replaceAll`. */
const separators = /\0/g;
/** Greater than the separator and smaller than any character a level may begin with. */
const afterSeparator = "\x01";

/** By character; none is above the slash. */
const escapes = new Map(
  [...Buffer.from("%/+#\0")].map((unit) => [unit, `%${unit.toString(16).padStart(2, "0")}`]),
);
const unescapes = new Map([...escapes].map(([unit, text]) => [text, String.fromCharCode(unit)]));

/** Foreign text as one level without "/", U+0000 or wildcards; "%" marks what was replaced. */
export function escapeLevel(text: string): string {
  let level = "";
  let from = 0;
  for (let at = 0; at < text.length; at++) {
    const unit = text.charCodeAt(at);
    const escaped = unit <= slash ? escapes.get(unit) : undefined;
    if (escaped === undefined) continue;
    level += text.slice(from, at) + escaped;
    from = at + 1;
  }
  return from === 0 ? text : level + text.slice(from);
}

export function unescapeLevel(level: string): string {
  let text = "";
  let from = 0;
  for (let at = level.indexOf("%"); at !== -1; at = level.indexOf("%", at + 1)) {
    const character = unescapes.get(level.slice(at, at + 3));
    if (character === undefined) continue;
    text += level.slice(from, at) + character;
    from = at + 3;
  }
  return text + level.slice(from);
}

/** Why a key cannot be written; undefined when it can. */
export function mapKeyError(key: string): CodedError | undefined {
  if (!isText(key)) return storeErrors.keyInvalid({ reason: "it is not well-formed text" });
  if (key.includes(separator)) return storeErrors.keyInvalid({ reason: "it holds U+0000" });
  if (key.length * utf8BytesMax <= mapKeyBytesMax) return undefined;
  const sizeBytes = Buffer.byteLength(key, "utf8");
  if (sizeBytes <= mapKeyBytesMax) return undefined;
  return storeErrors.keyInvalid({ reason: `${sizeBytes} bytes are above ${mapKeyBytesMax}` });
}

/** False: it is no key, nor a part of one, and would be encoded as another text. */
export function isKeyText(text: string): boolean {
  return text.isWellFormed() && !text.includes(separator);
}

/** REQUIRES: `isKeyText`, or it is only a position. */
export function encodeMapKey(key: string): Buffer {
  return encodeMapKeyIn(key, Buffer.allocUnsafe(key.length));
}

/** In `bytes`, which has as many as the key has units, unless it needs more. */
export function encodeMapKeyIn(key: string, bytes: Buffer): Buffer {
  if (key.length > shortUnitsMax) return encodeAnyKey(key);
  // Most are short ASCII, for which a call out of JavaScript costs more than the loop.
  for (let at = 0; at < key.length; at++) {
    const unit = key.charCodeAt(at);
    if (unit >= 0x80) return encodeAnyKey(key);
    bytes[at] = unit === slash ? 0 : unit;
  }
  return bytes;
}

function encodeAnyKey(key: string): Buffer {
  return Buffer.from(key.replaceAll("/", separator), "utf8");
}

const lendDecoded = createLender();

export function decodeMapKey(stored: Buffer | string): string {
  if (typeof stored === "string") return stored.replace(separators, "/");
  const bytes = lendDecoded(stored.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = stored[at] || slash;
  return bytes.toString();
}

/** First position after `key` and everything below it. */
export function afterSubtree(key: string): Buffer {
  return encodeMapKey(key + afterSeparator);
}

/** First position below `key`: its children, `key` itself left out. */
export function childrenOf(key: string): Buffer {
  return encodeMapKey(key + separator);
}
