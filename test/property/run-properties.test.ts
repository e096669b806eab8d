// A run takes a frame with properties where the reader of single frames does, and finds its expiry
// at the same place.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { PublishReader } from "../../src/mqtt/codec/publish-frame.ts";
import { decodeContextDefault, RunReader } from "../../src/mqtt/index.ts";
import { amount } from "../support/amount.ts";

const context = { ...decodeContextDefault, userPropertiesMax: 2, refuseControlCharacters: true };
const sound = ["0101", "03000163", "08000172", "090002ff00", "2600016b000176"];
const long = `2600016b0078${"76".repeat(120)}`;
const expiryAndAlias = ["0200000009", "230001"];
/** A format of 2, a wildcard, no UTF-8, a control character, an identifier, none of PUBLISH, cut. */
const faulty = ["0102", "08000123", "030001ff", "03000107", "0b01", "1100000001", "030009"];
const frames = fc
  .record({
    parts: fc.array(
      fc.oneof(
        { weight: 6, arbitrary: fc.constantFrom(...sound, long) },
        fc.constantFrom(...expiryAndAlias, ...faulty),
      ),
      { maxLength: 4 },
    ),
    wrongBy: fc.constantFrom(0, 0, 0, 0, 1, 7),
    isLengthPadded: fc.constantFrom(false, false, false, true),
    // Read as properties, the payload would be sound.
    payload: fc.constantFrom("", "2600016b000176"),
  })
  .map(({ parts, wrongBy, isLengthPadded, payload }) => {
    const properties = Buffer.from(parts.join(""), "hex");
    const length = properties.length + wrongBy;
    const body = Buffer.concat([
      Buffer.from("0001740001", "hex"),
      Buffer.from(isLengthPadded ? twoBytes(length) : varint(length)),
      properties,
      Buffer.from(payload, "hex"),
    ]);
    return { head: Buffer.from([0x32, ...varint(body.length)]), body };
  });

const twoBytes = (value: number): number[] => [0x80 | (value & 0x7f), value >>> 7];
const varint = (value: number): number[] => (value < 0x80 ? [value] : twoBytes(value));

function expiryOffsetOf(bytes: Buffer, bodyStart: number, end: number): number | undefined {
  try {
    const publish = new PublishReader(context).read(bytes, 0, bodyStart, end);
    return publish.aliasOffset === 0 ? publish.expiryOffset : undefined;
  } catch {
    return undefined; // the connection would end
  }
}

test("a frame is in a run if its properties are sound, and no alias is among them", async () => {
  const outcomes = new Set<number | undefined>();
  await fc.assert(
    fc.property(frames, ({ head, body }) => {
      // So would what follows the frame.
      const bytes = Buffer.concat([head, body, Buffer.from("2600016b000176", "hex")]);
      const run = new RunReader({ wallUs: () => 1 }).read(bytes, 0, 1000, context, undefined);
      const wanted = expiryOffsetOf(bytes, head.length, head.length + body.length);
      expect(run?.stored(0).expiryOffset).toBe(wanted);
      outcomes.add(wanted && 1);
    }),
    { numRuns: amount(1000, 10_000) },
  );
  expect(outcomes.size).toBe(3);
});
