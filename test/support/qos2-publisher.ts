// A durable publisher at QoS 2 with a few packet ids, which remembers what it was told and after a
// reconnect says again what MQTT asks for (4.4). When it does what is up to the test.

import type { SeededRandom } from "../../src/base/index.ts";
import type { Packet } from "../../src/mqtt/index.ts";
import { publishing, type RawMqtt } from "./raw-mqtt.ts";

export type Manners = {
  readonly level: 4 | 5;
  /** Within one connection, which only MQTT 3.1.1 allows. */
  readonly repeats: boolean;
  /** Says PUBREL before PUBREC, and uses the id again before PUBCOMP: against the protocol. */
  readonly hurries: boolean;
};

export type Flight = {
  readonly id: number;
  readonly text: string;
  readonly topic: string;
  readonly retain: boolean;
  /** A PUBREC has said success. */
  isTaken: boolean;
  isRefused: boolean;
  isReleased: boolean;
  /** How many connections have carried it. */
  connections: number;
};

const idsMax = 4;
const failureMin = 0x80;

export class Qos2Publisher {
  readonly name: string;
  readonly manners: Manners;
  readonly sent: Flight[] = [];
  /** What was said and heard, for the report of a failure. */
  readonly lines: string[] = [];
  /** Answers to nothing. */
  readonly strays: string[] = [];
  #client: RawMqtt | undefined;
  #open: Flight[] = [];
  #owed: Array<{ readonly type: "pubrec" | "pubcomp"; readonly flight: Flight }> = [];
  #isConnected = false;
  readonly #random: SeededRandom;

  constructor(name: string, manners: Manners, random: SeededRandom) {
    this.name = name;
    this.manners = manners;
    this.#random = random;
  }

  get isGone(): boolean {
    return this.#client?.isClosed !== false;
  }

  get isIdle(): boolean {
    return this.#isConnected && !this.isGone && this.#open.length === 0;
  }

  /** A connection that it has already is left open, and no longer listened to. */
  connect(client: RawMqtt): void {
    this.#client = client;
    this.#owed = [];
    this.#isConnected = false;
    this.lines.push("connects");
    client.onPacket = (packet) => {
      if (this.#client === client) this.#hear(packet, client.lines.at(-1)!);
    };
    const { level } = this.manners;
    client.connect(this.name, { level, properties: level === 5 ? { sessionExpiryS: 3600 } : {} });
  }

  leave(): void {
    this.#client?.drop();
    this.#client = undefined;
  }

  /** Some packets in one write. */
  speak(): void {
    if (!this.#isConnected || this.isGone) return;
    const turns = Array.from({ length: 1 + this.#random.below(6) });
    this.#client?.say(...turns.flatMap(() => this.#turn()));
  }

  #turn(): Packet[] {
    const { repeats, hurries } = this.manners;
    const unreleased = this.#open.filter(({ isReleased }) => !isReleased);
    const one = unreleased[this.#random.below(unreleased.length + 1)];
    if (one !== undefined && repeats && this.#random.chance(0.4)) return [this.#publish(one)];
    if (one !== undefined && hurries && this.#random.chance(0.5)) return [this.#release(one)];
    const id = 1 + this.#random.below(idsMax);
    if ((hurries ? unreleased : this.#open).some((flight) => flight.id === id)) return [];
    const flight: Flight = {
      id,
      text: `${this.name}.${this.sent.length}`,
      topic: this.#random.pick(["s/1", "s/1", "s/2", "nobody"]),
      retain: this.#random.chance(0.15),
      ...{ isTaken: false, isRefused: false, isReleased: false, connections: 1 },
    };
    this.sent.push(flight);
    this.#open.push(flight);
    return [this.#publish(flight, { dup: false })];
  }

  #publish(flight: Flight, { dup } = { dup: true }): Packet {
    const { id, text, topic, retain } = flight;
    this.#owed.push({ type: "pubrec", flight });
    this.lines.push(`> publish #${id} ${topic} ${text}${retain ? " retain" : ""}`);
    return publishing(topic, text, { qos: 2, id, retain, dup });
  }

  #release(flight: Flight): Packet {
    flight.isReleased = true;
    this.#owed.push({ type: "pubcomp", flight });
    this.lines.push(`> pubrel #${flight.id}`);
    return { type: "pubrel", packetId: flight.id, reasonCode: 0, properties: {} };
  }

  #hear(packet: Packet, line: string): void {
    this.lines.push(line);
    if (packet.type === "connack" && packet.reasonCode === 0) this.#resume();
    if (packet.type !== "pubrec" && packet.type !== "pubcomp") return;
    const { type, packetId, reasonCode } = packet;
    const at = this.#owed.findIndex((owed) => owed.type === type && owed.flight.id === packetId);
    if (at < 0) return void this.strays.push(line);
    const { flight } = this.#owed.splice(at, 1)[0]!;
    if (type === "pubrec" && reasonCode >= failureMin) flight.isRefused = true;
    else if (type === "pubrec") flight.isTaken = true;
    if (flight.isTaken && !flight.isReleased) this.#client?.say(this.#release(flight));
    if (this.#owed.some((owed) => owed.flight === flight)) return;
    this.#open = this.#open.filter((other) => other !== flight);
  }

  #resume(): void {
    this.#isConnected = true;
    const packets = this.#open.map((flight, at) => {
      // The PUBREL before it, said again, may free the id of this one: it cannot be said again.
      const isBlind = this.#open.slice(0, at).some(({ id }) => id === flight.id);
      if (flight.isReleased || isBlind) return this.#release(flight);
      flight.connections++;
      return this.#publish(flight);
    });
    this.#client?.say(...packets);
  }
}
