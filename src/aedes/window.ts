// Aedes' window of publishes at QoS 2 that are not released. Aedes asks it only behind the early store,
// and a publish that it refused there would be a duplicate when it comes again, and never reach who is
// connected: so the slot is taken here, in Aedes' own table. Aedes frees it at the PUBREL.
//
// Aedes 2 has a map for each session, which it keeps in memory only; 1.2 has a set for each connection.

import type { AedesBroker, AedesClient, InboundWindow } from "./types.ts";

export type Slot = {
  /** The inbox has the packet. */
  keep(): void;
  /** It could not be stored. */
  giveBack(): void;
};

export const noSlot: Slot = { keep: () => undefined, giveBack: () => undefined };

/** 0: any number. A client of MQTT 5 is held to what its CONNACK has said. */
export function windowLimitOf(broker: AedesBroker, client: AedesClient): number {
  const { receiveMaximum = 0, maxInflightInbound = 0 } = broker;
  return client.version === 5 && receiveMaximum > 0 ? receiveMaximum : maxInflightInbound;
}

/** Undefined: the window is full. A repeat takes no second slot. */
export function takeSlot(broker: AedesBroker, client: AedesClient, id: number): Slot | undefined {
  const own = client._inboundInflight;
  const window = own === undefined || client.clean ? own : (openWindow(broker, client.id) ?? own);
  if (window === undefined || window.has(id)) return noSlot;
  const limit = windowLimitOf(broker, client);
  if (limit > 0 && window.size >= limit) return undefined;
  const slot = { stored: false };
  if (window instanceof Set) window.add(id);
  else window.set(id, slot);
  return {
    keep: () => {
      slot.stored = true;
    },
    giveBack: () => {
      window.delete(id);
      const windows = broker._inboundWindows;
      if (window.size === 0 && windows?.get(client.id) === window) windows.delete(client.id);
    },
  };
}

/**
 * After a restart Aedes would tell a client without subscriptions that it has no session. That one
 * would give the ids of its inbox to new messages, which would be taken for repeats.
 */
export function restoreWindow(broker: AedesBroker, clientId: string, ids: readonly number[]): void {
  for (const id of ids) {
    const window = openWindow(broker, clientId);
    if (window?.has(id) === false) window.set(id, { stored: true });
  }
}

function openWindow(broker: AedesBroker, clientId: string): InboundWindow | undefined {
  return broker._inboundWindows?.getOrInsertComputed(clientId, () => new Map());
}
