// A client with a durable session of its own that is at one node of a cluster at a time, and goes to
// another when its own is silent, ends the connection or refuses it, or because it likes to. Raw bytes:
// nothing is answered but by who derives from it.
//
// Checked here: a session that was acked once is there at each later connection.

import type { IConnectPacket, ISubackPacket, Packet as MqttPacket } from "mqtt-packet";
import type { SeededRandom } from "../../src/base/index.ts";
import type { ServingProcess } from "./mqtt-processes.ts";
import { sleep } from "./raft-processes.ts";
import { type Packet, RawClient } from "./raw-client.ts";
import type { Span } from "./siege.ts";

/** Silence of a node that is asked something is the end of it for this client. */
const patienceMsMin = 3_000;
const pingMs = 1_000;
const sessionS = 3_600;

export type World = {
  readonly nodes: readonly ServingProcess[];
  /** What must not be. */
  readonly faults: string[];
  /** Client by client: from the last sign of a connection to the next that is accepted. */
  readonly aways: Span[];
  /** When a connection was accepted that had begun while one at another node was open. */
  readonly takeoversMs: number[];
  isOver: boolean;
};

export abstract class WanderingClient {
  readonly clientId: string;
  readonly world: World;
  readonly random: SeededRandom;
  /** Counts connections that were accepted. */
  connection = 0;
  refusals = 0;
  /** The node of the last connection. */
  at: ServingProcess | undefined;
  protected line: RawClient | undefined;
  #lostMs: number | undefined;
  #tried: ServingProcess | undefined;
  /** Nodes that were silent, one after the other. */
  #silences = 0;
  #heardMs = 0;
  #isHeld = false;

  constructor(world: World, clientId: string, random: SeededRandom) {
    this.world = world;
    this.clientId = clientId;
    this.random = random;
  }

  get isIn(): boolean {
    return this.line !== undefined && !this.line.isClosed;
  }

  /** Until the world is over. */
  async live(): Promise<void> {
    let pingedMs = performance.now();
    while (!this.world.isOver) {
      if (this.#isHeld) {
        await sleep(20);
        continue;
      }
      if (!this.isIn) {
        this.#lost();
        if (!(await this.moveTo(this.#nextNode()))) await sleep(50);
        continue;
      }
      const nowMs = performance.now();
      if (nowMs - pingedMs > pingMs) {
        this.line?.send("c000");
        pingedMs = nowMs;
      }
      const patienceMs = this.#patienceMs;
      if (nowMs - this.#heardMs > patienceMs + pingMs || this.isKeptWaiting(patienceMs)) {
        this.#silences++;
        this.leave();
        continue;
      }
      await this.turn();
    }
  }

  /** Stays away until it is let go. */
  hold(isHeld: boolean): void {
    this.#isHeld = isHeld;
    if (isHeld) this.leave(false);
  }

  anyNode(): ServingProcess {
    const { nodes } = this.world;
    const others = nodes.filter((node) => node !== this.at);
    return this.random.pick(this.random.chance(0.8) ? others : nodes);
  }

  /** Drops the connection without a word. `isLoss`: and wants another one. */
  leave(isLoss = true): void {
    this.line?.drop();
    this.line = undefined;
    if (isLoss) this.#lost();
    else this.#lostMs = undefined;
  }

  /** Connects to another node while the old connection is open: the broker is to end that. */
  async moveTo(node: ServingProcess): Promise<boolean> {
    this.#tried = node;
    const port = node.mqttPort;
    if (port === undefined) return false;
    const isTakeover = this.isIn && node !== this.at;
    let client: RawClient | undefined;
    try {
      client = await within(this.#patienceMs, RawClient.open(port, 5, node.host));
      const connack = await this.#connect(client);
      if (connack.reasonCode !== 0) {
        this.refusals++;
        await client.close();
        return false;
      }
      if (this.connection > 0 && !connack.sessionPresent && this.isDurable) {
        this.world.faults.push(`${this.clientId} at node ${node.node}: its session is gone`);
      }
    } catch {
      if (client?.isClosed === false) this.#silences++;
      client?.drop();
      return false;
    }
    if (this.line !== undefined) this.line.drop();
    const taken = client;
    this.line = client;
    this.at = node;
    this.connection++;
    if (isTakeover) this.world.takeoversMs.push(performance.now());
    this.#heardMs = performance.now();
    if (this.#lostMs !== undefined) {
      this.world.aways.push({ fromMs: this.#lostMs, toMs: this.#heardMs });
      this.#lostMs = undefined;
    }
    client.handle(({ packet }) => {
      if (this.line !== taken || packet === undefined) return;
      this.#heardMs = performance.now();
      if (packet.cmd !== "pingresp") this.#silences = 0;
      if (packet.cmd === "disconnect") this.leave();
      else this.got(packet);
    });
    this.welcomed();
    return true;
  }

  protected get isDurable(): boolean {
    return true;
  }

  say(packet: Packet): void {
    if (this.isIn) this.line?.sendPacket(packet);
  }

  protected connectPacket(): Partial<IConnectPacket> {
    return {};
  }

  /** Something is under way, or owed. */
  abstract isBusy(): boolean;
  protected abstract isKeptWaiting(forMs: number): boolean;
  /** A little of what it does while it is connected; takes some ms. */
  protected abstract turn(): Promise<void>;
  protected abstract welcomed(): void;
  protected abstract got(packet: MqttPacket): void;

  /** More when all nodes were silent: on a machine that slow it would else never be served. */
  get #patienceMs(): number {
    return patienceMsMin * (1 + Math.floor(this.#silences / this.world.nodes.length));
  }

  /** As client libraries go through their list of servers. */
  #nextNode(): ServingProcess {
    const { nodes } = this.world;
    if (this.#tried === undefined) return this.random.pick(nodes);
    return nodes[(nodes.indexOf(this.#tried) + 1) % nodes.length] as ServingProcess;
  }

  #lost(): void {
    this.#lostMs ??= performance.now();
  }

  async #connect(client: RawClient) {
    client.sendPacket({
      ...{ cmd: "connect", protocolId: "MQTT", protocolVersion: 5, clientId: this.clientId },
      ...{ clean: !this.isDurable, keepalive: 0 },
      properties: { sessionExpiryInterval: this.isDurable ? sessionS : 0, receiveMaximum: 50 },
      ...this.connectPacket(),
    } as IConnectPacket);
    return client.expect("connack", this.#patienceMs);
  }
}

/** Codes of a SUBACK. */
export function grantedOf(packet: ISubackPacket): number[] {
  return packet.granted as number[];
}

function within<T>(ms: number, outcome: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error("late")), ms);
    outcome.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}
