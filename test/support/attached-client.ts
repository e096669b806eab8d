// A clean client with a window of one and no network: what it says is read within the call.

import { vi } from "vitest";
import type { ByteConnection } from "../../src/base/index.ts";
import { encodePacket, type Packet } from "../../src/mqtt/index.ts";
import type { BrokerWorld } from "./broker-world.ts";
import { connecting } from "./raw-mqtt.ts";

export function attach(world: BrokerWorld, clientId: string) {
  const nothing = (): void => undefined;
  const transport: ByteConnection = {
    ...{ remote: "10.0.0.1:1", unsentBytes: 0, write: nothing },
    ...{ pause: vi.fn(), resume: nothing, end: nothing, destroy: nothing },
  };
  const handlers = world.broker.accept(transport);
  const say = (...packets: Packet[]): void =>
    handlers.onData(Buffer.concat(packets.map((packet) => encodePacket(packet, 5))));
  say(connecting(clientId, { cleanStart: true, properties: { receiveMaximum: 1 } }));
  return { say, handlers, transport };
}
