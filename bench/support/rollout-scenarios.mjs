// The fleets of rollouts.mjs. Their devices come by a Unix socket: its buffers are as small as those of
// a slow line, where loopback would take megabytes at once.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { crc32 } from "node:zlib";
import { encodePacket } from "../../dist/mqtt/index.js";
import { counterOf } from "./disk.mjs";
import { cpuNsOf } from "./machine.mjs";
import { Client, connecting, lasting, publishing, subscribing } from "./mqtt-client.mjs";

/** Connected durable sessions at QoS 1, with one topic for all, unless they say otherwise. */
export const rolloutScenarios = [
  { name: "live" },
  { name: "backlog", isAway: true },
  { name: "topics", isAway: true, hasTopicEach: true },
  { name: "qos2", qos: 2 },
  { name: "qos2-backlog", qos: 2, isAway: true },
  { name: "retained", isRetained: true },
  { name: "clean", session: {} },
  { name: "clean-retained", session: {}, isRetained: true },
].map((way) => ({ listener: "unix", qos: 1, session: lasting(3600), ...way }));

const connectsAtOnce = 32;
/** Of the time that one device needs. */
const otherAfterShare = 0.75;
/** Of the size of the fleet's message. */
const otherShare = 0.9;
/** A run ends when no device has finished for so long. */
const quietMsMax = 30_000;
const readBuffer = Buffer.alloc(64 * 1024);
const [publishType, pubrelType] = [3, 6];

/** Reads at the pace of its line, and keeps nothing of a message but its checksum. */
class Device {
  onAnswer = () => undefined;
  onMessage = () => undefined;
  /** Of a packet, until its length is known. */
  #head = [];
  #message;

  constructor(path, bytesPerMs) {
    const callback = (length) => {
      this.#read(readBuffer.subarray(0, length));
      if (this.#message === undefined) return true;
      setTimeout(() => this.socket.resume(), length / bytesPerMs);
      return false;
    };
    this.socket = connect({ path, onread: { buffer: readBuffer, callback } });
    this.socket.on("error", () => undefined);
  }

  say(packet) {
    this.socket.write(encodePacket(packet, 5));
  }

  ask(packet) {
    this.say(packet);
    return new Promise((resolve) => {
      this.onAnswer = resolve;
    });
  }

  #read(bytes) {
    for (let at = 0; at < bytes.length;) {
      const message = this.#message;
      if (message === undefined) {
        this.#readHead(bytes[at++]);
        continue;
      }
      const part = bytes.subarray(at, at + message.leftBytes);
      message.checksum = crc32(part, message.checksum);
      message.leftBytes -= part.length;
      at += part.length;
      if (message.leftBytes === 0) this.#finish(message);
    }
  }

  /** All of an answer, and of a PUBLISH what stands before its payload. No properties are expected. */
  #readHead(byte) {
    const head = this.#head;
    head.push(byte);
    const body = head.findIndex((one, at) => at > 0 && one < 0x80) + 1;
    if (body === 0) return;
    const end = body + head.slice(1, body).reduceRight((sum, one) => 128 * sum + (one & 0x7f), 0);
    const numberAt = (at) => 256 * head[at] + head[at + 1];
    const type = head[0] >> 4;
    if (head.length !== (type === publishType ? body + 5 + numberAt(body) : end)) return;
    this.#head = [];
    if (type === publishType) {
      const [qos, packetId] = [(head[0] >> 1) & 3, numberAt(head.length - 3)];
      this.#message = { qos, packetId, leftBytes: end - head.length, checksum: 0 };
    } else if (type === pubrelType) this.#ack("pubcomp", numberAt(body));
    else this.onAnswer();
  }

  #finish({ qos, packetId, checksum }) {
    this.#message = undefined;
    this.#ack(qos === 1 ? "puback" : "pubrec", packetId);
    this.onMessage(checksum);
  }

  #ack(type, packetId) {
    this.say({ type, packetId, reasonCode: 0, properties: {} });
  }
}

/** Makes the sessions, and what waits for them. `run` resolves with the figures. */
export async function prepareRollout(broker, scenario, { devices, sizeBytes, bytesPerMs }) {
  const { qos, session, isAway, isRetained, hasTopicEach } = scenario;
  const payload = randomBytes(sizeBytes);
  const checksum = crc32(payload);
  const numbers = Array.from({ length: devices }, (_, n) => n);
  const topicOf = (n) => (hasTopicEach ? `image/${n}` : "image");
  const fleet = [];
  const got = { count: 0, wrong: 0, lastMs: 0 };
  const come = async (n) => {
    fleet[n] = new Device(broker.listenerPath, bytesPerMs);
    fleet[n].onMessage = (sum) => {
      got[sum === checksum ? "count" : "wrong"]++;
      got.lastMs = performance.now();
    };
    await fleet[n].ask(connecting(`d${n}`, session));
  };
  const subscribe = (n) => fleet[n].ask(subscribing(topicOf(n), qos));
  const leave = () => fleet.map(({ socket }) => socket.destroy());
  const publisher = new Client(broker.port);
  await publisher.ask(connecting("publisher"));
  const publish = async () => {
    for (const n of hasTopicEach ? numbers : [0]) {
      await publisher.ask(publishing(topicOf(n), payload, qos, n + 1, isRetained));
    }
  };
  const other = await prepareOther(broker, Math.round(otherShare * sizeBytes));

  await inTurns(numbers, come);
  if (!isRetained) await inTurns(numbers, subscribe);
  if (isAway) leave();
  if (isAway || isRetained) await publish();

  const begin = () => {
    if (isRetained) return inTurns(numbers, subscribe);
    return isAway ? inTurns(numbers, come) : publish();
  };
  const run = async () => {
    const before = await costsOf(broker);
    got.lastMs = performance.now();
    const otherLate = pause((otherAfterShare * sizeBytes) / bytesPerMs).then(other.lateMs);
    let ownMibMax = 0;
    const watch = setInterval(() => {
      ownMibMax = Math.max(ownMibMax, ownMibOf(broker));
    }, 50);
    await begin();
    while (got.count + got.wrong < devices && performance.now() - got.lastMs < quietMsMax) {
      await pause(50);
    }
    clearInterval(watch);
    const after = await costsOf(broker);
    const each = (name) => Number(((after[name] - before[name]) / devices).toFixed(2));
    return {
      ownMibMax,
      got: got.count,
      wrong: got.wrong,
      cuts: after.cuts - before.cuts,
      cpuMsEach: each("cpuMs"),
      refusalsEach: each("refusals"),
      otherLateMs: await Promise.race([otherLate, pause(quietMsMax, null, { ref: false })]),
    };
  };
  return { run, end: () => [leave(), publisher.end(), other.end()] };
}

/** A durable session that has had no large message yet. */
async function prepareOther(broker, sizeBytes) {
  const [reader, publisher] = [new Client(broker.port), new Client(broker.port)];
  await reader.ask(connecting("other", lasting(3600)));
  await reader.ask(subscribing("other", 1));
  await publisher.ask(connecting("to other"));
  const lateMs = async () => {
    const beganMs = performance.now();
    publisher.say(publishing("other", randomBytes(sizeBytes), 1, 1));
    await reader.next();
    return Math.round(performance.now() - beganMs);
  };
  return { lateMs, end: () => [reader.end(), publisher.end()] };
}

async function costsOf(broker) {
  return {
    cpuMs: cpuNsOf(broker) / 1e6,
    refusals: await counterOf(broker, "flagstone_broker_outbound_total_full_total"),
    cuts: await counterOf(broker, "flagstone_broker_outbound_cuts_total"),
  };
}

/** RSS without the files that LevelDB has mapped, which the system may take back. */
function ownMibOf({ pid }) {
  const [, kib] = /RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"));
  return Math.round(kib / 1024);
}

async function inTurns(numbers, work) {
  const left = numbers.values();
  const lane = async () => {
    for (const n of left) await work(n);
  };
  await Promise.all(Array.from({ length: connectsAtOnce }, lane));
}
