// A text for each of very many rows, outside of the collector's heap: one byte for a unit, or two in a
// text that goes beyond latin1.
//
// The texts of a page lie one behind the other. What was replaced stays until the page is full, or
// three quarters empty; then that page alone is packed anew.

import { ByteSource, viewOf } from "../bytes.ts";

const pageBits = 9;
const pageRows = 1 << pageBits;
/** Room behind a packing: so much, and a share of what is there. */
const roomBytesMin = 512;
const roomShare = 1 / 4;
/** A new page has room for what the one before holds, up to this: else it is packed a dozen times. */
const firstBytesMax = 31 * 1024;
/** Up to here the places of a page's texts fit 16 bits, as those of a new one must. */
const narrowBytesMax = 0x7fff;

export class TextColumn {
  readonly #pages: Array<Page | undefined> = [];

  /** Of texts, with the room between and behind them. */
  get sizeBytes(): number {
    return this.#pages.reduce((sum, page) => sum + (page?.sizeBytes ?? 0), 0);
  }

  /** "" where nothing was set. A new string each time. */
  get(row: number): string {
    return this.#pages[row >>> pageBits]?.get(spanOf(row)) ?? "";
  }

  /** Whether it is that part of `text`; no string is made. */
  equals(row: number, text: string, from = 0, to = text.length): boolean {
    return this.#pages[row >>> pageBits]?.equals(spanOf(row), text, from, to) ?? from === to;
  }

  set(row: number, text: string): void {
    const at = row >>> pageBits;
    if (text !== "") this.#pages[at] ??= new Page(this.#pages[at - 1]?.liveBytes ?? 0);
    this.#pages[at]?.set(spanOf(row), text);
  }
}

function spanOf(row: number): number {
  return 2 * (row & (pageRows - 1));
}

class Page {
  /** Of each row: where it begins, and its bytes, negative where a unit has two. */
  #spans: Int16Array | Int32Array = new Int16Array(2 * pageRows);
  #bytes: Buffer;
  #endBytes = 0;
  #liveBytes = 0;

  constructor(expectedBytes: number) {
    this.#bytes = Buffer.allocUnsafeSlow(roomBytesMin + Math.min(expectedBytes, firstBytesMax));
  }

  get liveBytes(): number {
    return this.#liveBytes;
  }

  get sizeBytes(): number {
    return this.#bytes.length;
  }

  get(span: number): string {
    const start = this.#spans[span] as number;
    const size = this.#spans[span + 1] as number;
    return this.#bytes.toString(size < 0 ? "utf16le" : "latin1", start, start + Math.abs(size));
  }

  equals(span: number, text: string, from: number, to: number): boolean {
    const bytes = this.#bytes;
    const size = this.#spans[span + 1] as number;
    const unitBytes = size < 0 ? 2 : 1;
    if (Math.abs(size) !== unitBytes * (to - from)) return false;
    for (let at = this.#spans[span] as number, unit = from; unit < to; unit++, at += unitBytes) {
      if ((size < 0 ? bytes.readUInt16LE(at) : bytes[at]) !== text.charCodeAt(unit)) return false;
    }
    return true;
  }

  set(span: number, text: string): void {
    const isWide = isBeyondLatin1(text);
    const sizeBytes = isWide ? 2 * text.length : text.length;
    const replacedBytes = Math.abs(this.#spans[span + 1] as number);
    this.#liveBytes += sizeBytes - replacedBytes;
    this.#spans[span + 1] = 0;
    const isFull = this.#endBytes + sizeBytes > this.sizeBytes;
    const isSparse = replacedBytes > 0 && this.sizeBytes > 4 * (this.#liveBytes + roomBytesMin);
    if (isFull || isSparse) this.#pack();
    const bytes = this.#bytes;
    const start = this.#endBytes;
    if (isWide) bytes.write(text, start, "utf16le");
    else for (let at = 0; at < sizeBytes; at++) bytes[start + at] = text.charCodeAt(at);
    this.#spans[span] = start;
    this.#spans[span + 1] = isWide ? -sizeBytes : sizeBytes;
    this.#endBytes += sizeBytes;
  }

  #pack(): void {
    const source = new ByteSource(this.#bytes);
    const roomBytes = Math.max(roomBytesMin, Math.ceil(this.#liveBytes * roomShare));
    this.#bytes = Buffer.allocUnsafeSlow(this.#liveBytes + roomBytes);
    if (this.sizeBytes > narrowBytesMax) this.#spans = new Int32Array(this.#spans);
    const view = viewOf(this.#bytes);
    this.#endBytes = 0;
    for (let span = 0; span < this.#spans.length; span += 2) {
      const start = this.#spans[span] as number;
      const sizeBytes = Math.abs(this.#spans[span + 1] as number);
      source.copy(start, start + sizeBytes, this.#bytes, view, this.#endBytes);
      this.#spans[span] = this.#endBytes;
      this.#endBytes += sizeBytes;
    }
  }
}

function isBeyondLatin1(text: string): boolean {
  for (let at = 0; at < text.length; at++) if (text.charCodeAt(at) > 0xff) return true;
  return false;
}
