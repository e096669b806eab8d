// Large writes go to TLS piece by piece (docs/decisions/132-outbound-total.md).
//
// Node encrypts a write as a whole, into a buffer that it keeps for as long as the connection lives:
// each idle one would hold as much as its largest write, which no limit counts. Pieces that the system
// takes at once follow each other within one turn of the event loop.

import type net from "node:net";

/** Four records, and the largest chunk that packets share. Each piece is a call of the system. */
export const pieceBytesMax = 64 * 1024;

type Part = { readonly chunk: Uint8Array | string; readonly encoding: BufferEncoding };
type Written = (error?: Error | null) => void;

/** To its owner a write is still one: its bytes are unsent until the last piece has left. */
export function writeInPieces(socket: net.Socket): void {
  const { _write: write, _writev: writev } = socket;
  if (writev === undefined) return;
  const writeAll = (parts: Part[], done: Written): void => {
    const pieces = piecesOf(parts);
    const next: Written = (error) => {
      const piece = error ? undefined : pieces.next().value;
      if (piece === undefined) done(error);
      else writev.call(socket, piece, next);
    };
    next();
  };
  socket._write = (chunk, encoding, done) => {
    if (chunk.length <= pieceBytesMax) write.call(socket, chunk, encoding, done);
    else writeAll([{ chunk, encoding }], done);
  };
  socket._writev = (parts, done) => {
    const sizeBytes = parts.reduce((sum, { chunk }) => sum + chunk.length, 0);
    if (sizeBytes <= pieceBytesMax) writev.call(socket, parts, done);
    else writeAll(parts, done);
  };
}

function* piecesOf(parts: readonly Part[]): Generator<Part[], undefined> {
  let piece: Part[] = [];
  let roomBytes = pieceBytesMax;
  for (const { chunk, encoding } of parts) {
    let rest = typeof chunk === "string" ? Buffer.from(chunk, encoding) : chunk;
    while (rest.length > roomBytes) {
      yield [...piece, { chunk: rest.subarray(0, roomBytes), encoding }];
      [rest, piece, roomBytes] = [rest.subarray(roomBytes), [], pieceBytesMax];
    }
    piece.push({ chunk: rest, encoding });
    roomBytes -= rest.length;
  }
  yield piece;
}
