// Flagstone inside a program, for the benches: `node embedded-broker.mjs PORT FOLDER`. With a hook for
// logins, as most such programs have.

import { createBroker } from "flagstone";

const [port, dir] = process.argv.slice(2);

const broker = await createBroker({ dir, port: Number(port), hooks: { authenticate: () => true } });
process.once("SIGTERM", () => broker.close());
