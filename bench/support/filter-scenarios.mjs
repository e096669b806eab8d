// The loads of filters.mjs: gateways that subscribe for all their devices at the same moment, and
// give all of it up when all have their answers. None waits for an answer before its next request.

import { Client, connecting, lasting, subscribing } from "./mqtt-client.mjs";

const forms = [
  { name: "packed", perPacket: 1000 },
  { name: "single", perPacket: 1 },
  { name: "shared", perPacket: 1000, prefix: "$share/g/" },
];

export const filterScenarios = [
  ...forms,
  ...forms.map((form) => ({ ...form, name: `durable-${form.name}`, isDurable: true })),
];

/** Connects all. `run` rejects where a filter has failed or a client was ended. */
export async function prepareFilters({ port }, scenario, { clients, filters }) {
  const { perPacket, prefix = "", isDurable } = scenario;
  const gateways = [];
  for (let index = 0; index < clients; index++) {
    const client = new Client(port);
    await client.ask(connecting(`c${index}`, isDurable ? lasting(3600) : {}));
    const own = Array.from({ length: filters }, (_, at) => `${prefix}site/${index}/${at}/set/+`);
    const count = Math.ceil(filters / perPacket);
    gateways.push({ client, parts: Array.from({ length: count }, () => own.splice(0, perPacket)) });
  }
  const run = async () => {
    for (const requestOf of [subscribeOf, unsubscribeOf]) {
      await Promise.all(gateways.map(({ client, parts }) => askAll(client, parts.map(requestOf))));
    }
  };
  return { run, end: () => gateways.map(({ client }) => client.end()) };
}

function subscribeOf(texts, at) {
  const filters = texts.flatMap((text) => subscribing(text, 1).filters);
  return { type: "subscribe", packetId: at + 1, filters, properties: {} };
}

function unsubscribeOf(filters, at) {
  return { type: "unsubscribe", packetId: at + 1, filters, properties: {} };
}

function askAll(client, requests) {
  return new Promise((resolve, reject) => {
    let left = requests.length;
    client.closed.then(() => reject(new Error("a client was ended")));
    client.say(...requests).onPacket = ({ reasonCodes }) => {
      if (!reasonCodes?.every((code) => code <= 1)) reject(new Error("a filter has failed"));
      if (--left === 0) resolve();
    };
  });
}
