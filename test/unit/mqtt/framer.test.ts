import { describe, expect, test } from "vitest";
import type { CodedError } from "../../../src/base/index.ts";
import { ChunkPool, PacketFramer, reasonCodeOf } from "../../../src/mqtt/index.ts";
import { collect, hex } from "./support.ts";

function framerOf(sizeBytesMax: number): {
  framer: PacketFramer;
  frames: string[];
  faults: CodedError[];
} {
  const frames: string[] = [];
  const faults: CodedError[] = [];
  const framer = collect(
    sizeBytesMax,
    (bytes, start, bodyStart, end) =>
      frames.push(
        `${bytes.toString("hex", start, bodyStart)}|${bytes.toString("hex", bodyStart, end)}`,
      ),
    faults,
  );
  return { framer, frames, faults };
}

describe("framing", () => {
  test("packets are found whatever the chunking", () => {
    const stream = hex(`c000 3003000161 308101 0001 62${"00".repeat(126)}e000`);
    const whole = framerOf(1000);
    whole.framer.push(stream);
    expect(whole.frames).toHaveLength(4);
    for (let size = 1; size < stream.length; size++) {
      const cut = framerOf(1000);
      for (let at = 0; at < stream.length; at += size) {
        // A chunk is only valid during the call: garble it afterwards.
        const chunk = Buffer.from(stream.subarray(at, at + size));
        expect(cut.framer.push(chunk)).toBe(chunk.length);
        chunk.fill(0xee);
      }
      expect(cut.frames).toEqual(whole.frames);
      expect(cut.framer.pendingBytes).toBe(0);
    }
  });

  test("large packets are put together in the same memory, but not two at a time", () => {
    const pool = new ChunkPool(0, 1 << 22);
    const memories = new Set<ArrayBufferLike>();
    const bodies: Buffer[] = [];
    const [one, other] = [1, 2].map((mark) => {
      const onFrame = (bytes: Buffer, _start: number, bodyStart: number, end: number) => {
        memories.add(bytes.buffer);
        // What the sink sends takes chunks too.
        const sent = pool.acquire(end).fill(0xee);
        bodies.push(Buffer.from(bytes.subarray(bodyStart, end)));
        pool.release(sent);
        return true;
      };
      const sink = { onFrame, onHeader: () => undefined, onFault: () => undefined };
      const packet = Buffer.concat([hex("30 808020"), Buffer.alloc(1 << 19, mark)]);
      return { framer: new PacketFramer(1 << 20, sink, pool), packet };
    });
    for (let round = 0; round < 10; round++) {
      for (let at = 0; at < one!.packet.length; at += 20_000) {
        for (const { framer, packet } of [one!, other!])
          framer.push(packet.subarray(at, at + 20_000));
      }
    }
    const wrong = bodies.filter((body, at) => !body.equals(Buffer.alloc(1 << 19, 1 + (at % 2))));
    expect([bodies.length, wrong.length]).toEqual([20, 0]);
    expect(memories.size).toBeLessThanOrEqual(3);
  });

  test.each([1, 2, 3, 7, 40_000, 1 << 20])(
    "a packet that is left comes again: chunks of %i",
    (size) => {
      const pool = new ChunkPool(0, 1 << 22);
      const large = Buffer.concat([hex("30 808005"), Buffer.alloc(5 << 14, 1)]);
      const stream = Buffer.concat([hex("3003000161"), large, hex("3003000162")]);
      const taken: Buffer[] = [];
      let calls = 0;
      const onFrame = (bytes: Buffer, start: number, _body: number, end: number) => {
        pool.release(pool.acquire(large.length + 4096).fill(0xee));
        if (++calls % 3 === 0) taken.push(Buffer.from(bytes.subarray(start, end)));
        else framer.leave();
        return true;
      };
      const sink = { onFrame, onHeader: () => undefined, onFault: () => expect.unreachable() };
      const framer = new PacketFramer(1 << 20, sink, pool);
      for (let at = 0; at < stream.length;) at += framer.push(stream.subarray(at, at + size));
      expect([calls, Buffer.concat(taken).equals(stream)]).toEqual([9, true]);
    },
  );

  test("a packet that was cut is offered to who takes many, without a byte behind it", () => {
    const taken: string[] = [];
    const framer = new PacketFramer(1000, {
      onMany: (bytes, offset) => {
        if (bytes.length - offset < 5) return offset;
        taken.push(bytes.toString("hex", offset));
        return bytes.length;
      },
      onFrame: () => expect.unreachable(),
      onHeader: () => undefined,
      onFault: () => expect.unreachable(),
    });
    for (const chunk of ["300300", "0161 3003000162"]) framer.push(hex(chunk));
    expect(taken).toEqual(["3003000161", "3003000162"]);
  });

  test.each([
    ["30 7f 0003 612f62", "a/b"],
    ["30 7f 0003 612f", undefined],
    ["30 7f 00", undefined],
    ["82 7f 0003 612f62", undefined],
    [`30 ff7f 0100 ${"61".repeat(256)}`, "a".repeat(200)],
  ])("R131: what is too large is told with its topic, if that has come: %#", (sent, topic) => {
    const { framer, faults } = framerOf(100);
    framer.push(hex(sent));
    expect(faults.map(({ details }) => details.topic)).toEqual([topic]);
  });

  test("the size limit counts the fixed header: limit-1, limit, limit+1", () => {
    for (const [remaining, refused] of [
      [97, false],
      [98, false],
      [99, true],
    ] as const) {
      const { framer, frames, faults } = framerOf(100);
      framer.push(Buffer.concat([Buffer.from([0x30, remaining]), Buffer.alloc(remaining)]));
      expect(frames.length).toBe(refused ? 0 : 1);
      expect(faults.map(reasonCodeOf)).toEqual(refused ? [0x95] : []);
    }
  });

  test("a packet too large is refused on its header, before a byte of its body", () => {
    const { framer, faults } = framerOf(8 * 1024 * 1024);
    framer.push(hex("30 ffff"));
    expect(faults).toHaveLength(0);
    framer.push(hex("ff7f"));
    expect(faults.map(reasonCodeOf)).toEqual([0x95]);
    expect(framer.pendingBytes).toBe(0);
  });

  test("memory grows with what came, not with what a length announces", () => {
    const { framer } = framerOf(8 * 1024 * 1024);
    framer.push(hex("30 ffff7f"));
    const before = process.memoryUsage().arrayBuffers;
    framer.push(Buffer.alloc(10));
    expect(framer.pendingBytes).toBe(14);
    expect(process.memoryUsage().arrayBuffers - before).toBeLessThan(64 * 1024);
  });

  test("a length of five bytes, or longer than needed, is malformed", () => {
    for (const bytes of ["30 ffffffff", "30 80808080", "30 8000", "30 818000", "c0 8000"]) {
      const { framer, faults } = framerOf(1 << 28);
      framer.push(hex(bytes));
      expect(faults.map(reasonCodeOf)).toEqual([0x81]);
    }
  });

  test("packets before a bad one are handed out, none after it", () => {
    const { framer, frames, faults } = framerOf(100);
    framer.push(hex("c000 30 8000 c000"));
    framer.push(hex("c000"));
    expect([frames.length, faults.length]).toEqual([1, 1]);
  });

  test("a sink that stops keeps the rest of the chunk", () => {
    let seen = 0;
    const framer = new PacketFramer(100, {
      onFrame: () => ++seen < 2,
      onHeader: () => undefined,
      onFault: () => undefined,
    });
    expect(framer.push(hex("c0"))).toBe(1);
    expect(framer.push(hex("00 c000 c000"))).toBe(3);
    expect(seen).toBe(2);
  });

  test("an incomplete packet of a bad type is refused at its header", () => {
    const refused: number[] = [];
    for (const chunks of [["1005"], ["10", "05"]]) {
      const framer = new PacketFramer(100, {
        onFrame: () => true,
        onHeader: (firstByte) => {
          refused.push(firstByte);
          return undefined;
        },
        onFault: () => undefined,
      });
      for (const chunk of chunks) framer.push(hex(chunk));
    }
    expect(refused).toEqual([0x10, 0x10]);
  });
});
