// What another Aedes brings for a durable client between its CONNECT and its CONNACK. Aedes 2 takes
// it for queued and tells the persistence nothing, though it is in no queue here. It does offer it
// to a connection with Clean Start: so until its CONNACK the connection looks like one.
//
// The connection is found where Aedes asks `authorizeForward`, just before. The answer is the
// program's alone.

import type { AedesBroker, AedesClient, AuthorizeForward } from "./types.ts";

/** Connections that only look like those with Clean Start. */
const resuming = new WeakSet<AedesClient>();

/** Setting another `authorizeForward` later works as before. */
export function watchHandshakes(broker: AedesBroker): void {
  if (broker.authorizeForward === undefined) return;
  const around =
    (authorize: AuthorizeForward): AuthorizeForward =>
    (client, packet) => {
      if (client?._cleanStart === false && !client.connackSent && packet.brokerId !== broker.id) {
        resuming.add(client);
        Object.defineProperty(client, "_cleanStart", { get: () => !client.connackSent });
      }
      return authorize.call(broker, client, packet);
    };
  let outermost = around(broker.authorizeForward);
  Object.defineProperty(broker, "authorizeForward", {
    configurable: true,
    enumerable: true,
    get: () => outermost,
    set: (authorize: AuthorizeForward) => {
      outermost = around(authorize);
    },
  });
}

/** Aedes 2 discards the queue of such a connection, and holds what it writes until the CONNACK. */
export function hasCleanStart(connection: AedesClient): boolean {
  return connection._cleanStart === true && !resuming.has(connection);
}
