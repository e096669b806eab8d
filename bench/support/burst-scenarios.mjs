// The bursts of bursts.mjs: one for each way on which few bytes become very many deliveries.
// Subscribers that read check that they get all, and what one publisher has sent in order.

import { setTimeout as pause } from "node:timers/promises";
import { encodePacket, PacketFramer } from "../../dist/mqtt/index.js";
import { buildLoad, faultsOf, runLoad } from "./load.mjs";
import { Client, connecting, lasting, publishing, subscribing } from "./mqtt-client.mjs";

export const burstScenarios = [
  { name: "qos0", qos: 0 },
  { name: "alias", qos: 0, hasAlias: true },
  { name: "stalled", qos: 0, hasAlias: true, topicBytes: 4000, isStalled: true },
  { name: "1k", qos: 1, payloadBytes: 1000 },
  { name: "qos1", qos: 1 },
  { name: "qos2", qos: 2 },
  { name: "publishers", qos: 1, hasAlias: true, publishers: 200 },
  { name: "groups", qos: 1, isShared: true },
  { name: "retained", qos: 1, retain: true },
  { name: "stored", qos: 1, publishers: 4, isStored: true },
  { name: "durable", qos: 1, isDurable: true },
  { name: "durable-alias", qos: 1, isDurable: true, hasAlias: true },
  { name: "durable-qos2", qos: 2, isDurable: true },
  { name: "durable-groups", qos: 1, isDurable: true, isShared: true },
  { name: "wills", qos: 1, areWills: true },
  { name: "subscribes", qos: 1, retain: true, isSubscribedLate: true },
  { name: "drains", qos: 1, isDurable: true, isAckedLate: true },
  { name: "queues", qos: 1, isAckedLate: true },
  { name: "drains-qos2", qos: 2, isDurable: true, isAckedLate: true },
  { name: "durable-stalled", qos: 1, isDurable: true, payloadBytes: 1000, isStalled: true },
  { name: "crowd", qos: 1, isDurable: true, crowdFactor: 16 },
  { name: "fleet", isFleet: true },
];

/** By the first byte of a packet, that of its answer. */
const answers = new Map([
  [0x32, 0x40],
  [0x33, 0x40],
  [0x34, 0x50],
  [0x62, 0x70],
]);
/** Behind the publisher's last PINGRESP, where nobody says that all has come. */
const stalledMs = 500;
/** Below the broker's Receive Maximum. */
const windowMax = 1000;

/** Connects all. `run` resolves when the burst is over, and rejects where a subscriber misses some. */
export function prepareBurst(broker, scenario, { subscribers, messages }) {
  if (scenario.isFleet) return prepareFleet(broker, 10 * subscribers, Math.ceil(messages / 2));
  const { crowdFactor = 1 } = scenario;
  const sizes = {
    subscribers: subscribers * crowdFactor,
    messages: Math.ceil(messages / crowdFactor),
  };
  return prepareBroadcast(broker.port, scenario, sizes);
}

/** The other way round: each device has its messages ready for the store. They connect in `run`. */
function prepareFleet(broker, devices, messages) {
  buildLoad();
  const sizes = `-P ${devices} -S 1 -w ${windowMax} -s 50 -n ${devices * messages}`;
  const run = async () => {
    const args = `store -t d/%i -f d/# ${sizes}`.split(" ");
    const faults = faultsOf([await runLoad(args, { broker, name: "fleet" })]);
    if (Object.keys(faults).length > 0) throw new Error(JSON.stringify(faults));
  };
  return { run, end: () => undefined };
}

async function prepareBroadcast(port, scenario, { subscribers, messages }) {
  const { qos, isDurable, isShared, isStalled, isSubscribedLate, isAckedLate } = scenario;
  const clients = [];
  const connect = async (more) => {
    const client = new Client(port, 5, `127.0.0.${1 + (clients.length % 200)}`);
    await client.ask(connecting(`c${clients.push(client)}`, more));
    return client;
  };
  if (scenario.isStored) {
    const away = await connect(lasting(3600));
    await away.ask(subscribing("b/#", 1));
    away.end();
  }
  const readers = [];
  for (let index = 0; index < subscribers; index++) {
    readers.push(await connect(isDurable ? lasting(3600) : {}));
    const filter = isShared ? `$share/g${index}/b/#` : "b/#";
    if (!isSubscribedLate) await readers[index].ask(subscribing(filter, qos));
    if (isStalled || isAckedLate) readers[index].socket.pause();
  }
  const send = await preparePublishers(connect, scenario, messages);
  const isSent = isSubscribedLate || isAckedLate;
  if (isSent) await send().then(() => pause(stalledMs));
  const run = async () => {
    if (isStalled) return await send().then(() => pause(stalledMs));
    const received = readers.map((reader) => receive(reader, messages, !isSubscribedLate));
    if (isSubscribedLate) for (const reader of readers) reader.say(subscribing("b/#", qos));
    await Promise.all([isSent || send(), ...received]);
  };
  return { run, end: () => clients.map((client) => client.end()) };
}

async function preparePublishers(connect, scenario, messages) {
  const { qos, areWills, publishers = areWills ? messages : 1 } = scenario;
  const senders = [];
  for (let index = 0; index < Math.min(publishers, messages); index++) {
    const length = Math.ceil((messages - index) / publishers);
    const packets = Array.from({ length }, (_, number) => packetOf(scenario, index, number));
    const { topic, payload } = packets[0];
    const will = { topic, payload, qos, retain: false, properties: {} };
    const client = await connect(areWills ? { will } : {});
    senders.push(() => (areWills ? client.end() : publish(client, packets)));
  }
  return () => Promise.all(senders.map((send) => send()));
}

/** Its last bytes say whose it is, and which. */
function packetOf({ qos, retain, hasAlias, topicBytes = 3, payloadBytes = 6 }, publisher, number) {
  const payload = Buffer.alloc(payloadBytes);
  payload.writeUInt16BE(publisher, payloadBytes - 6);
  payload.writeUInt32BE(number, payloadBytes - 4);
  const topic = retain ? `b/${number}` : "b/".padEnd(topicBytes, "t");
  const packet = publishing(topic, payload, qos, qos === 0 ? 0 : 1 + (number % 65_535), retain);
  if (!hasAlias) return packet;
  return { ...packet, topic: number === 0 ? topic : "", properties: { topicAlias: 1 } };
}

async function publish(client, packets) {
  if (packets[0].qos === 0) {
    const bytes = Buffer.concat(packets.map((packet) => encodePacket(packet, 5)));
    const answer = await client.bytes(bytes).ask({ type: "pingreq" });
    if (answer.type !== "pingresp") throw new Error(`refused: ${JSON.stringify(answer)}`);
    return;
  }
  for (let from = 0; from < packets.length; from += windowMax) {
    const window = packets.slice(from, from + windowMax);
    let left = window.length;
    await new Promise((resolve, reject) => {
      client.say(...window).onPacket = (packet) => {
        if (packet.reasonCode >= 0x80) reject(new Error(`refused: ${JSON.stringify(packet)}`));
        else if (packet.type === "pubrec") client.say({ ...packet, type: "pubrel", reasonCode: 0 });
        else if (--left === 0) resolve();
      };
    });
  }
}

/** Nothing is decoded: the bench has to be quicker than the broker. */
function receive({ socket, closed }, count, isOrdered) {
  return new Promise((resolve, reject) => {
    const [acks, next] = [[], []];
    let left = count;
    const onFrame = (bytes, start, body, end) => {
      const isPublish = bytes[start] >>> 4 === 3;
      const id = isPublish ? body + 2 + bytes.readUInt16BE(body) : body;
      if (answers.has(bytes[start]))
        acks.push(answers.get(bytes[start]), 2, bytes[id], bytes[id + 1]);
      if (!isPublish) return true;
      const [publisher, number] = [bytes.readUInt16BE(end - 6), bytes.readUInt32BE(end - 4)];
      if (isOrdered && number !== (next[publisher] ?? 0))
        reject(new Error(`${number} out of turn`));
      next[publisher] = number + 1;
      if (--left === 0) resolve();
      return true;
    };
    const framer = new PacketFramer(1 << 28, {
      onFrame,
      onHeader: () => undefined,
      onFault: reject,
    });
    socket.removeAllListeners("data").on("data", (bytes) => {
      framer.push(bytes);
      if (acks.length > 0) socket.write(Buffer.from(acks.splice(0)));
    });
    const fail = () => reject(new Error(`a subscriber misses ${left} of ${count}`));
    socket.resume().setTimeout(60_000, fail);
    void closed.then(fail);
  });
}
