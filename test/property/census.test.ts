import fc from "fast-check";
import { expect, test } from "vitest";
import { encodePacket, type Packet, putAcksFirst } from "../../src/mqtt/index.ts";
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

test("whole acks pass PUBLISHes, each kind in its order, wherever the bytes end", () => {
  fc.assert(
    fc.property(fc.array(packet), packet, fc.nat(), (packets, last, cut) => {
      const part = bytesOf([last]).subarray(0, cut % bytesOf([last]).length);
      const bar = packets.findIndex(({ type }) => type === "pingreq");
      const before = bar < 0 ? packets : packets.slice(0, bar);
      const acks = bytesOf(before.filter(({ type }) => type !== "publish"));
      const rest = [
        ...before.filter(({ type }) => type === "publish"),
        ...packets.slice(before.length),
      ];
      expect(putAcksFirst(Buffer.concat([bytesOf(packets), part]))).toEqual({
        bytes: Buffer.concat([acks, bytesOf(rest), part]),
        ackBytes: acks.length,
        isBarred: bar >= 0,
      });
    }),
  );
});
