// Prints how many hidden classes the heap of a broker has gained by so many more clients, each of which
// has subscribed and published.

import { once } from "node:events";
import net from "node:net";
import { json } from "node:stream/consumers";
import { getHeapSnapshot } from "node:v8";
import { createBroker } from "flagstone";
import { generate } from "mqtt-packet";

const count = Number(process.argv[2]);
const broker = await createBroker({ memory: true });

async function enter(clientId, clean) {
  const socket = net.connect(broker.port, broker.host);
  for (const packet of [
    { cmd: "connect", clientId, clean, keepalive: 0 },
    { cmd: "subscribe", messageId: 1, subscriptions: [{ topic: clientId, qos: 1 }] },
    { cmd: "publish", messageId: 2, qos: 1, topic: clientId, payload: "x" },
  ]) {
    socket.write(generate(packet));
    await once(socket, "data");
  }
}

async function shapesWith(name) {
  for (let at = 0; at < count; at++) await enter(`${name}/${at}`, at % 2 === 0);
  const { snapshot, nodes, strings } = await json(getHeapSnapshot());
  const fields = snapshot.meta.node_fields;
  let shapes = 0;
  for (let at = fields.indexOf("name"); at < nodes.length; at += fields.length) {
    if (strings[nodes[at]] === "system / Map") shapes++;
  }
  return shapes;
}

const before = await shapesWith("first");
console.log(JSON.stringify({ before, gained: (await shapesWith("more")) - before }));
process.exit(0);
