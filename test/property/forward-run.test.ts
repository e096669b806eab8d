// A run, forwarded, is its frames forwarded one by one.

import * as fc from "fast-check";
import { expect, test } from "vitest";
import { RunForward } from "../../src/mqtt/codec/forward-run.ts";
import {
  encodePacket,
  forwardPublish,
  type MqttVersion,
  type Qos,
  StoredRun,
} from "../../src/mqtt/index.ts";
import { amount } from "../support/amount.ts";
import { type PublishFields, publishing } from "../support/raw-mqtt.ts";

const nowUs = 1e15;
const versions = fc.constantFrom<MqttVersion>(4, 5);
/** Around the sizes at which a length takes one byte more. */
const sizes = fc.oneof(fc.nat(4), fc.integer({ min: 105, max: 130 }), fc.constant(16_370));
const message = fc.record({
  topic: fc.constantFrom("t", "u", "a/ä/longer"),
  payloadBytes: sizes,
  propertyBytes: fc.option(sizes, { freq: 2 }),
  packetId: fc.integer({ min: 1, max: 65_535 }),
});
const runs = fc.record({
  messages: fc.array(message, { minLength: 1, maxLength: 6 }),
  from: versions,
  qosMin: fc.constantFrom<Qos>(0, 1, 2),
  expires: fc.boolean(),
  to: versions,
  manner: fc.constantFrom<{ qos: 0 | 1; dup: boolean }>(
    { qos: 1, dup: false },
    { qos: 1, dup: true },
    { qos: 0, dup: false },
  ),
  subscriptionIds: fc.array(fc.integer({ min: 1, max: 0xfffffff }), { maxLength: 2 }),
  aliased: fc.subarray(["t", "u", "a/ä/longer"]),
});

test("the frames of a run go out as each would by itself, in any form", async () => {
  const forward = new RunForward();
  await fc.assert(
    fc.property(runs, (drawn) => {
      const { messages, from, qosMin, expires, to, manner, subscriptionIds, aliased } = drawn;
      const find = (topic: string) => {
        const alias = 300 * (aliased.indexOf(topic) + 1);
        return to === 5 && alias > 0 ? { alias, sendTopic: false } : undefined;
      };
      const qos = Math.max(qosMin, manner.qos) as Qos;
      const isExpiring = expires && from === 5;
      const expiry = isExpiring ? { messageExpiryS: 0x01020304 } : {};
      const frames = messages.map(({ topic, payloadBytes, propertyBytes }, n) => {
        const has = from === 5 && propertyBytes !== null;
        const properties = has ? { contentType: "c".repeat(propertyBytes), ...expiry } : expiry;
        const packet = publishing(topic, `${n}`.repeat(payloadBytes), {
          qos,
          id: qos && 9,
          properties,
        });
        return encodePacket(packet, from);
      });
      const before = Buffer.from("xyz");
      const frameStart = (index: number) =>
        Buffer.concat([before, ...frames.slice(0, index)]).length;
      const run = new StoredRun();
      const expiryUs = (index: number) => (isExpiring ? nowUs + 1_000_000 * index - 1 : 0);
      const expiryOffset = (index: number) =>
        isExpiring ? frames[index]!.indexOf("01020304", 0, "hex") : 0;
      const all = Buffer.concat([before, ...frames]);
      const stored = { frames: all, qos, frameStart, expiryUs, expiryOffset };
      expect(StoredRun.firstTopicByte(stored)).toBe(Buffer.from(messages[0]!.topic)[0]);
      run.fill(stored, frames.length, from);
      const packetIds = Uint16Array.from(messages, ({ packetId }) => packetId);
      forward.plan(run, frames.length, to, { packetIds, ...manner, subscriptionIds }, { find });
      const out = Buffer.alloc(5 + forward.sizeBytes);
      forward.write(run, { packetIds, ...manner, subscriptionIds }, out, 5, nowUs);
      const each = frames.map((bytes, n) =>
        forwardPublish(
          { bytes, version: from, expiryOffset: expiryOffset(n) },
          {
            version: to,
            ...manner,
            retain: false,
            packetId: packetIds[n]!,
            subscriptionIds,
            topicAlias: find(messages[n]!.topic),
            remainingExpiryS: isExpiring ? n : undefined,
          },
        ),
      );
      expect(out.toString("hex", 5)).toBe(Buffer.concat(each).toString("hex"));
      expect(forward.frameBytesMax).toBe(Math.max(...each.map(({ length }) => length)));
    }),
    { numRuns: amount(100, 500) },
  );
});

test("stored frames that need more than a patch are no run", () => {
  const fills = (fields: PublishFields, expiryUs = 0): boolean => {
    const frames = encodePacket(publishing("t", "x", fields), 5);
    const frameStart = (index: number) => index * frames.length;
    const stored = { frames, frameStart, expiryUs: () => expiryUs, expiryOffset: () => 0 };
    return new StoredRun().fill({ ...stored, qos: 1 }, 1, 5);
  };
  expect(fills({})).toBe(true);
  expect([fills({ qos: 0 }), fills({ retain: true })]).toEqual([false, false]);
  // It expires, and has no place to say so.
  expect(fills({}, nowUs)).toBe(false);
});
