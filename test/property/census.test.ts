import * as fc from "fast-check";
import { expect, test } from "vitest";
import { encodePacket, type Packet, siftAcks } from "../../src/mqtt/index.ts";
import { publishing } from "../support/raw-mqtt.ts";

const ack = fc.record({
  type: fc.constantFrom("puback", "pubrec", "pubcomp"),
  packetId: fc.integer({ min: 1, max: 65_535 }),
  reasonCode: fc.constant(0),
  properties: fc.constantFrom({}, { reasonString: "why" }),
});
const publish = fc.nat(300).map((size) => publishing("t", "@".repeat(size)));
const packet: fc.Arbitrary<Packet> = fc.oneof(
  ack,
  ack,
  publish,
  publish,
  fc.constant({ type: "pingreq" }),
);
const bytesOf = (packets: Packet[]) => Buffer.concat(packets.map((one) => encodePacket(one, 5)));

test("whole acks pass PUBLISHes, each kind in its order, wherever the bytes end", async () => {
  await fc.assert(
    fc.property(fc.array(packet), packet, fc.nat(), (packets, last, cut) => {
      const part = bytesOf([last]).subarray(0, cut % bytesOf([last]).length);
      const bar = packets.findIndex(({ type }) => type === "pingreq");
      const before = bar < 0 ? packets : packets.slice(0, bar);
      expect(siftAcks(Buffer.concat([bytesOf(packets), part]))).toEqual({
        acks: bytesOf(before.filter(({ type }) => type !== "publish")),
        publishes: bytesOf(before.filter(({ type }) => type === "publish")),
        rest: Buffer.concat([bytesOf(packets.slice(before.length)), part]),
        isBarred: bar >= 0,
      });
    }),
  );
});
