// examples/aedes.mjs with small segments of the log, which each start fills and reads:
// `aedes-small.mjs DIR PORT`.
import { createServer } from "node:net";
import { Aedes } from "aedes";
import { createPersistence } from "flagstone/aedes";
import { openLocalStore } from "flagstone/store";

const [, , dir, port] = process.argv;
const { store } = await openLocalStore({ dir, log: { segmentBytes: 2 ** 20 } });
const aedes = await Aedes.createBroker({ persistence: createPersistence(store) });
const server = createServer(aedes.handle).listen(Number(port), "127.0.0.1");
server.on("listening", () => console.log(`ready ${server.address().port}`));
