// MQTT at three nodes, all of it at QoS 1. The publisher is at the first node. Each reader has to get
// every message once and in order, or the run ends with an error.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { lasting, publishing, subscribing } from "./mqtt-client.mjs";
import { Guest, until, Wire, withCluster } from "./serving-cluster.mjs";

const sessions = { "in memory": {}, durable: lasting(3600) };
const noSubscribers = 0x10;
/** Leaderships are spread after a start. */
const restMs = 4_000;
/** Below what one client may have. */
const filtersMax = 900;
const rounded = (value) => Math.round(value * 10) / 10;

export async function runMqttScenarios(options) {
  const { dir, window, subscribers, print } = options;
  await withCluster({ dir: `${dir}/mqtt` }, async (nodes) => {
    const run = await Run.warm(nodes, options);
    for (const underWay of [1, window]) {
      for (const session of Object.keys(sessions)) print(await run.deliver(session, underWay));
      print(await run.unwanted(underWay));
    }
    for (const line of await run.replay()) print(line);
    for (const session of Object.keys(sessions)) {
      for (const clients of [1, 48]) print(await run.subscribe(session, clients));
    }
  });
  // Another cluster: what counts the bytes would be in the times above.
  const wire = new Wire();
  await withCluster({ dir: `${dir}/wire`, wire }, async (nodes) => {
    const run = await Run.warm(nodes, options);
    for (const session of Object.keys(sessions)) {
      for (const count of subscribers) print(await run.wireBytes(wire, session, count));
    }
  });
}

class Reader extends Guest {
  count = 0;
  #misplaced = 0;

  /** `waitsMs` gets the time from publish to delivery of each message. */
  constructor(node, waitsMs) {
    super(node);
    this.onMessage = (payload) => {
      if (payload.readUInt32BE(0) !== this.count++) this.#misplaced++;
      waitsMs?.push(performance.now() - payload.readDoubleBE(4));
    };
  }

  async has(count) {
    await until("delivered", () => this.count >= count || this.#misplaced > 0);
    if (this.#misplaced > 0) throw new Error("a message was lost, doubled or out of order");
  }
}

class Run {
  #last = 0;
  /** The only one: all that is stored is in one shard. */
  #publisher;

  constructor(nodes, options) {
    this.nodes = nodes;
    this.options = options;
  }

  static async warm(nodes, options) {
    const run = new Run(nodes, options);
    await sleep(restMs);
    run.#publisher = await new Guest(nodes[0]).enter("publisher");
    for (const session of Object.keys(sessions)) await run.deliver(session, options.window);
    return run;
  }

  async deliver(session, window) {
    const topic = this.#name();
    const waitsMs = [];
    const reader = await new Reader(this.nodes[1], waitsMs).enter(topic, sessions[session], topic);
    const figures = await this.#measure(waitsMs, async (goesOn) => {
      await reader.has(await this.#publish(topic, { window, goesOn }));
    });
    reader.end();
    return { scenario: "publish to deliver", session, window, ...figures };
  }

  async unwanted(window) {
    const waitsMs = [];
    const acked = (code, ms) => {
      if (code !== noSubscribers) throw new Error("somebody wants it");
      waitsMs.push(ms);
    };
    const figures = await this.#measure(waitsMs, (goesOn) =>
      this.#publish(this.#name(), { window, goesOn, acked }),
    );
    return { scenario: "unwanted publish", window, ...figures };
  }

  /** One backlog, in one shard, is read at each node in turn: from CONNECT to its last message. */
  async replay() {
    const { nodes } = this;
    const { backlog, window } = this.options;
    const topic = this.#name();
    for (const [at, node] of nodes.entries()) {
      (await new Guest(node).enter(`${topic}-${at}`, sessions.durable, topic)).end();
    }
    await sleep(500);
    const before = await nodes[0].groups();
    await this.#publish(topic, { window, goesOn: (sent) => sent < backlog });
    const grown = (await nodes[0].groups()).map(({ applied }, at) => applied - before[at].applied);
    const shardAt = grown.indexOf(Math.max(...grown));
    const lines = [];
    for (const [at, node] of nodes.entries()) {
      const role = (await nodes[0].groups())[shardAt].leader === at + 1 ? "leader" : "follower";
      const beganMs = performance.now();
      const reader = await new Reader(node).enter(`${topic}-${at}`, sessions.durable);
      await reader.has(backlog);
      const perSecond = Math.round((backlog * 1000) / (performance.now() - beganMs));
      reader.end();
      lines.push({ scenario: "replay", node: at + 1, role, backlog, perSecond });
    }
    return lines;
  }

  /** Clients at all nodes, each with one SUBSCRIBE of a new filter under way. */
  async subscribe(session, clients) {
    const enter = (_, at) => new Guest(this.nodes[at % 3]).enter(this.#name(), sessions[session]);
    const guests = await Promise.all(Array.from({ length: clients }, enter));
    const waitsMs = [];
    const subscribe = async (guest, goesOn) => {
      for (let left = filtersMax; left > 0 && goesOn(); left--) {
        const sinceMs = performance.now();
        await guest.ask(subscribing(`filters/${this.#name()}/+`, 1));
        waitsMs.push(performance.now() - sinceMs);
      }
    };
    const figures = await this.#measure(waitsMs, (goesOn) =>
      Promise.all(guests.map((guest) => subscribe(guest, goesOn))),
    );
    // They stay: the end of their filters would be in the next figures.
    return { scenario: "subscribe", session, clients, ...figures };
  }

  /** Subscribers are at the two other nodes in turn. What idle nodes say is told, not taken off. */
  async wireBytes(wire, session, subscribers) {
    const { messages, window } = this.options;
    const topic = this.#name();
    const readers = [];
    const enter = (_, at) =>
      new Reader(this.nodes[1 + (at % 2)]).enter(this.#name(), sessions[session], topic);
    while (readers.length < subscribers) {
      const length = Math.min(50, subscribers - readers.length);
      readers.push(...(await Promise.all(Array.from({ length }, enter))));
    }
    await sleep(500);
    wire.bytes = 0;
    await sleep(1_000);
    const idleBytesPerSecond = wire.bytes;
    wire.bytes = 0;
    const beganMs = performance.now();
    await this.#publish(topic, { window, goesOn: (sent) => sent < messages });
    for (const reader of readers) await reader.has(messages);
    // Sessions write what was acked within a second.
    await sleep(1_000);
    for (const reader of readers) reader.end();
    return {
      ...{ scenario: "bytes between nodes", session, subscribers, messages },
      bytesPerPublished: rounded(wire.bytes / messages),
      bytesPerDelivered: Number((wire.bytes / messages / subscribers).toPrecision(3)),
      tookMs: Math.round(performance.now() - beganMs),
      idleBytesPerSecond,
    };
  }

  #name() {
    return `b${++this.#last}`;
  }

  /** Resolves with how many were acked. */
  async #publish(topic, { window, goesOn, acked }) {
    const payload = Buffer.alloc(this.options.payloadBytes);
    let sent = 0;
    const lane = async (_, at) => {
      while (goesOn(sent)) {
        const sinceMs = performance.now();
        payload.writeUInt32BE(sent++, 0);
        payload.writeDoubleBE(sinceMs, 4);
        const code = await this.#publisher.ask(publishing(topic, payload, 1, at + 1));
        acked?.(code, performance.now() - sinceMs);
      }
    };
    await Promise.all(Array.from({ length: window }, lane));
    return sent;
  }

  /** `work` adds a wait for each thing that it has done. */
  async #measure(waitsMs, work) {
    const beganMs = performance.now();
    const beganCpuUs = this.#cpuUs();
    await work(() => performance.now() - beganMs < this.options.seconds * 1000);
    const perSecond = Math.round((waitsMs.length * 1000) / (performance.now() - beganMs));
    const cpuUsEach = rounded((this.#cpuUs() - beganCpuUs) / waitsMs.length);
    waitsMs.sort((one, other) => one - other);
    const at = (share) => rounded(waitsMs[Math.floor(waitsMs.length * share)]);
    return { perSecond, msP50: at(0.5), msP99: at(0.99), cpuUsEach };
  }

  /** Of all nodes; Linux counts it in hundredths of a second. */
  #cpuUs() {
    return this.nodes.reduce((sum, { pid }) => {
      const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
      return sum + (Number(fields[11]) + Number(fields[12])) * 10_000;
    }, 0);
  }
}
