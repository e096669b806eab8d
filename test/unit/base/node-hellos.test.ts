// When the handshakes of a listener begin (docs/decisions/182-crowds-arrive-in-turns.md).

import type net from "node:net";
import { PassThrough } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { systemClock } from "../../../src/base/index.ts";
import { Hellos, hellosMsMax } from "../../../src/base/node-hellos.ts";
import { isPartOfHello } from "../../../src/base/node-tls.ts";
import { turnCounters } from "../../../src/base/node-turn.ts";

const hello = Buffer.from([22, 3, 1, 0, 3, 7, 8, 9]);

/** As Node does, each handshake computes in a later tick. */
function open(count: number, costMs: number) {
  const hellos = new Hellos(isPartOfHello);
  const begun: number[] = [];
  const clock = vi.spyOn(systemClock, "elapsedMs").mockImplementation(() => begun.length * costMs);
  onTestFinished(() => clock.mockRestore());
  const sockets = Array.from({ length: count }, (_, at) => {
    const socket = new PassThrough();
    hellos.add(socket as unknown as net.Socket, () => process.nextTick(() => begun.push(at)));
    return socket;
  });
  return { hellos, begun, sockets };
}

async function countsByTurn(begun: readonly number[], turnCount: number): Promise<number[]> {
  const counts = new Set<number>();
  for (let turn = 0; turn < turnCount; turn++)
    counts.add(await nextTurn().then(() => begun.length));
  return [...counts].filter((count) => count > 0);
}

test.each([
  { costMs: hellosMsMax / 2, counts: [2, 4, 5] },
  { costMs: 3 * hellosMsMax, counts: [1, 2, 3, 4, 5] },
  { costMs: 0, counts: [5] },
])(
  "hellos of $costMs ms each are answered in their order, in turns",
  async ({ costMs, counts }) => {
    const { hellos, begun, sockets } = open(5, costMs);
    await nextTurn();
    for (const socket of sockets.toReversed()) socket.write(hello);
    const cutBefore = turnCounters.handshakeTurnsCut;
    expect(hellos.isBehind).toBe(true);
    expect(await countsByTurn(begun, 8)).toEqual(counts);
    expect([begun, hellos.isBehind]).toEqual([[4, 3, 2, 1, 0], false]);
    expect(turnCounters.handshakeTurnsCut - cutBefore).toBe(counts.length - 1);
  },
);

test("a hello has no turn before its last byte, and is put back with what follows it", async () => {
  const { begun, sockets } = open(1, 0);
  const socket = sockets[0]!;
  for (const byte of hello) {
    expect(await countsByTurn(begun, 2)).toEqual([]);
    socket.write(Buffer.from([byte]));
  }
  socket.write("more");
  expect(await countsByTurn(begun, 2)).toEqual([1]);
  expect(socket.read(socket.readableLength)).toEqual(Buffer.concat([hello, Buffer.from("more")]));
});

test("who has left, or was cut, before its turn costs no handshake", async () => {
  const { begun, sockets } = open(4, hellosMsMax);
  await nextTurn();
  for (const socket of sockets) socket.write(hello);
  sockets[1]!.destroy();
  // As a socket of Node tells of its end.
  sockets[2]!.push(null);
  sockets[2]!.read(0);
  await countsByTurn(begun, 6);
  expect(begun).toEqual([0, 3]);
});

test.each([
  { what: "another protocol", bytes: Buffer.from("G") },
  { what: "another version", bytes: Buffer.from([22, 9]) },
  { what: "a record above the largest", bytes: Buffer.from([22, 3, 1, 0x40, 1]) },
])("$what is left to TLS as it is", async ({ bytes }) => {
  const { begun, sockets } = open(1, 0);
  await nextTurn();
  sockets[0]!.write(bytes);
  expect(await countsByTurn(begun, 2)).toEqual([1]);
  expect(sockets[0]!.read()).toEqual(bytes);
});
