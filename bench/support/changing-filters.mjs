// A client that subscribes and unsubscribes at a pace, to filters that no topic of a bench matches.

import mqtt from "mqtt";

/** Resolves, once it is connected, with what ends it. */
export async function changeFilters({ port }, changesPerS) {
  const client = await mqtt.connectAsync({ host: "127.0.0.1", port, reconnectPeriod: 0 });
  const filterOf = (number) => `elsewhere/own-${number}/#`;
  let number = 0;
  const timer = setInterval(() => {
    client.unsubscribe(filterOf(number));
    client.subscribe(filterOf(++number), { qos: 1 });
  }, 2000 / changesPerS);
  return () => {
    clearInterval(timer);
    return client.endAsync();
  };
}
