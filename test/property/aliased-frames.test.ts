// Frames with aliases, written out in a row, are what the path of each packet makes of them.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { AliasedFrames } from "../../src/mqtt/codec/aliased-frames.ts";
import { decodeContextDefault, encodePacket, type Qos } from "../../src/mqtt/index.ts";
import { amount } from "../support/amount.ts";
import { publishing } from "../support/raw-mqtt.ts";

const context = { ...decodeContextDefault, version: 5 } as const;
const topics = ["t", "u", "a/ä/longer", "l".repeat(1000)];
const aliases = { topicOf: (alias: number) => topics[alias - 1] };
const any = { frameBytesMax: Infinity, sizeBytesMax: Infinity };
const frames = new AliasedFrames();

/** Around the sizes at which a length takes one byte more. */
const sizes = fc.oneof(fc.nat(4), fc.integer({ min: 105, max: 130 }));
const message = fc.record({
  topicAlias: fc.integer({ min: 1, max: topics.length }),
  payloadBytes: sizes,
  before: fc.option(sizes),
  behind: fc.option(sizes),
  id: fc.integer({ min: 1, max: 65_535 }),
});

const aliased = (payload = "x", topicAlias = 3): Buffer =>
  encodePacket(publishing("", payload, { id: 1, properties: { topicAlias } }), 5);

function countOf(sent: Buffer[], limits = any): number {
  const { length } = frames.expand(Buffer.concat(sent), 0, limits, context, aliases);
  return frames.sourceOf(length) / sent[0]!.length;
}

test("each is the frame with its topic and no alias, and knows where it came from", async () => {
  const rows = fc.array(message, { minLength: 1, maxLength: 8 });
  await fc.assert(
    fc.property(rows, fc.constantFrom<Qos>(0, 1, 2), (messages, qos) => {
      const [sent, wanted]: [Buffer[], Buffer[]] = [[Buffer.from("xyz")], []];
      for (const { topicAlias, payloadBytes, before, behind, id } of messages) {
        const own = {
          ...(before !== null && { contentType: "c".repeat(before) }),
          ...(behind !== null && { userProperties: [["k", "v".repeat(behind)]] as const }),
        };
        const frame = (topic: string, properties: typeof own & { topicAlias?: number }): Buffer => {
          const fields = { qos, id: qos && id, properties };
          return encodePacket(publishing(topic, "p".repeat(payloadBytes), fields), 5);
        };
        sent.push(frame("", { ...own, topicAlias }));
        wanted.push(frame(topics[topicAlias - 1]!, own));
      }
      const expanded = frames.expand(Buffer.concat(sent), 3, any, context, aliases);
      expect(expanded.toString("hex")).toBe(Buffer.concat(wanted).toString("hex"));
      for (let count = 0; count <= wanted.length; count++) {
        const source = frames.sourceOf(Buffer.concat(wanted.slice(0, count)).length);
        expect(source).toBe(Buffer.concat(sent.slice(0, count + 1)).length);
      }
    }),
    { numRuns: amount(100, 500) },
  );
});

test.each([
  ["sets an alias", encodePacket(publishing("t", "x", { properties: { topicAlias: 3 } }), 5)],
  ["has an alias that was never set", aliased("x", 5)],
  ["has no alias", Buffer.from("3206000000010078", "hex")],
  ["has two", Buffer.from("320b0000000106230003230003", "hex")],
  ["has properties beyond its end", Buffer.from("32070000000103230003", "hex")],
  ["has a length of two bytes where one would do", Buffer.from("3288000000000103230003", "hex")],
  ["has another QoS", Buffer.from("3006000003230003", "hex")],
  ["is cut off", aliased().subarray(0, -1)],
  ["would be too long for a run", aliased("x".repeat(16_370))],
])("a row ends at a frame that %s", (_, odd) => {
  expect(countOf([aliased(), aliased(), odd])).toBe(2);
});

test("a row keeps its limits, of which that of a frame holds for both its forms", () => {
  const many = (frame: Buffer): Buffer[] => Array.from({ length: 2000 }, () => frame);
  expect([countOf(many(aliased())), countOf(many(aliased("x", 4)))]).toEqual([1024, 64]);
  expect(countOf(many(aliased()), { ...any, sizeBytesMax: 3 * 19 })).toBe(3);
  const within = (frame: Buffer, frameBytesMax: number) =>
    countOf([frame], { ...any, frameBytesMax });
  expect([within(aliased(), 18), within(aliased(), 19)]).toEqual([0, 1]);
  expect([within(aliased("x", 1), 10), within(aliased("x", 1), 11)]).toEqual([0, 1]);
});
