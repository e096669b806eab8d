// Three launched nodes that serve MQTT, with their defaults, and clients of them.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { brokerOf, freePort, startBroker } from "./brokers.mjs";
import { Client, connecting, subscribing } from "./mqtt-client.mjs";

const waitMsMax = 120_000;

export async function until(what, isDone) {
  const endMs = performance.now() + waitMsMax;
  while (!isDone()) {
    if (performance.now() > endMs) throw new Error(`not ${what} within ${waitMsMax} ms`);
    await sleep(2);
  }
}

/** Counts what passes between nodes, both ways, without the headers of TCP and IP. */
export class Wire {
  bytes = 0;

  /** A port that leads to this one. */
  async before(port) {
    const server = createServer({ noDelay: true }, (near) => {
      const far = connect({ port, host: "127.0.0.1", noDelay: true });
      this.#pass(near, far);
      this.#pass(far, near);
    });
    await once(server.listen(0, "127.0.0.1").unref(), "listening");
    return server.address().port;
  }

  #pass(from, to) {
    from.on("error", () => to.destroy()).pipe(to);
    from.on("data", ({ length }) => {
      this.bytes += length;
    });
  }
}

/** Runs `use` with the nodes, in the order of their numbers. `wire`: their links go through it. */
export async function withCluster({ dir, wire }, use) {
  const ports = await Promise.all([1, 2, 3].map(freePort));
  const dialled = await Promise.all(ports.map((port) => wire?.before(port) ?? port));
  const seeds = dialled.map((port, at) => `n${at + 1}=127.0.0.1:${port}`).join(", ");
  const starts = ports.map((port, at) => {
    const keys = ["name=bench", "expect=3", `node=n${at + 1}`, `port=${port}`, `seeds=[${seeds}]`];
    return startNode(`${dir}/n${at + 1}`, keys);
  });
  try {
    await use(await Promise.all(starts));
  } finally {
    await Promise.allSettled(starts.map(async (start) => (await start).stop()));
  }
}

async function startNode(dir, keys) {
  let said = "";
  const node = await startBroker(brokerOf("flagstone"), {
    dir,
    extra: [...keys.map((key) => `cluster.${key}`), "logger.level=error"],
    onOutput: (text) => {
      said += text;
    },
  });
  /** Its Raft groups. */
  const groups = async () => {
    const headers = { authorization: `Bearer ${/fs_\S+/.exec(said)?.[0]}` };
    const answer = await fetch(`http://127.0.0.1:${node.metricsPort}/api/v1/cluster`, { headers });
    if (!answer.ok) throw new Error(await answer.text());
    return (await answer.json()).groups;
  };
  return { ...node, groups };
}

/** Acks what it gets. A refusal, or the end of the connection, fails whoever waits for an answer. */
export class Guest extends Client {
  onMessage = () => undefined;
  #asked = [];

  constructor({ port }) {
    super(port);
    this.closed.then(() => {
      for (const { reject } of this.#asked) reject(new Error("a connection has ended"));
    });
    this.onPacket = (packet) => {
      if (packet.type === "publish") return this.#take(packet);
      const code = packet.reasonCode ?? packet.reasonCodes[0];
      if (code < 0x80) this.#asked.shift().resolve(code);
      else this.#asked.shift()?.reject(new Error(`${packet.type} with reason ${code}`));
    };
  }

  /** Resolves with the reason code. */
  ask(packet) {
    this.say(packet);
    return new Promise((resolve, reject) => this.#asked.push({ resolve, reject }));
  }

  async enter(clientId, more, filter) {
    await this.ask(connecting(clientId, more));
    if (filter !== undefined) await this.ask(subscribing(filter, 1));
    return this;
  }

  #take({ packetId, payload }) {
    // One write for the acks of a read.
    if (this.socket.writableCorked === 0) {
      this.socket.cork();
      process.nextTick(() => this.socket.uncork());
    }
    this.say({ type: "puback", packetId, reasonCode: 0, properties: {} });
    this.onMessage(payload);
  }
}
