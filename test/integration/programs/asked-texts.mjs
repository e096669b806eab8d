// Prints how many different texts a start with so many sessions asks built-in Maps and Sets for.

import { once } from "node:events";
import net from "node:net";
import { createBroker } from "flagstone";
import { generate } from "mqtt-packet";

const [dir, count] = [process.argv[2], Number(process.argv[3])];
const together = 50;

async function leaveSession({ port, host }, clientId) {
  const socket = net.connect(port, host);
  for (const packet of [
    { cmd: "connect", clientId, clean: false, keepalive: 0 },
    { cmd: "subscribe", messageId: 1, subscriptions: [{ topic: `to/${clientId}`, qos: 1 }] },
  ]) {
    socket.write(generate(packet));
    await once(socket, "data");
  }
  await once(socket.end(generate({ cmd: "disconnect" })), "close");
}

const first = await createBroker({ dir });
for (let from = 0; from < count; from += together) {
  await Promise.all(
    Array.from({ length: together }, (_, at) => leaveSession(first, `d${from + at}`)),
  );
}
await first.close();
// This one takes the checkpoint, should the stop have left it out.
await (await createBroker({ dir })).close();

const asked = new Set();
const note = Set.prototype.add.bind(asked);
for (const { prototype } of [Map, Set]) {
  for (const name of ["get", "set", "add", "has", "delete"].filter((one) => one in prototype)) {
    const builtIn = prototype[name];
    prototype[name] = function (key, value) {
      if (typeof key === "string") note(key);
      return builtIn.call(this, key, value);
    };
  }
}
const again = await createBroker({ dir });
console.log(asked.size);
await again.close();
