// Faults that users of clusters of brokers have met, against three launched members (docs/reported-faults.md).
// Each test leaves the cluster whole.

import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import { isLong } from "../../support/amount.ts";
import {
  puback,
  pubcomp,
  publish5,
  pubrec,
  pubrel,
  subscribe5,
  unsubscribe5,
} from "../../support/mqtt-bytes.ts";
import { MqttProcesses, type ServingProcess } from "../../support/mqtt-processes.ts";
import { numbers, publishNumbered, Receiver, waitUntil } from "../../support/numbered-run.ts";
import { sleep } from "../../support/raft-processes.ts";
import { RawClient } from "../../support/raw-client.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

/** Everything comes at some time, also on a machine with much else to do. */
const waitMs = 120_000;
const config = {
  authentication: { chain: ["anonymous"] },
  log: { segmentBytes: "1MiB", spareSegmentsMax: 2 },
  mqtt: { restartGrace: "3s", publishWait: "4s" },
};
const noMajority = 0x88;
const serverMoved = 0x9d;

let cluster: MqttProcesses;
let n1: ServingProcess;
let n2: ServingProcess;
let n3: ServingProcess;
let end: () => void = () => undefined;
let ended: Promise<void>;

beforeAll(async () => {
  await new Promise<void>((ready, fail) => {
    ended = withTemporaryFolder(async (folder) => {
      cluster = await MqttProcesses.prepare(folder, config);
      [n1, n2, n3] = cluster.nodes as [ServingProcess, ServingProcess, ServingProcess];
      await cluster.start();
      ready();
      await new Promise<void>((resolve) => {
        end = resolve;
      });
      await cluster.close();
    });
    ended.catch(fail);
  });
});
afterAll(async () => {
  end();
  await ended;
});
beforeEach(() => cluster.start());

type How = { readonly clean?: boolean; readonly mayFail?: boolean };

/** Again for as long as it is refused, or its node is not there; the reason code of the last CONNACK. */
async function join(node: ServingProcess, clientId: string, { clean = false }: How = {}) {
  const endMs = performance.now() + waitMs;
  for (;;) {
    try {
      const client = await RawClient.open(node.mqttPort ?? 0);
      const properties = { sessionExpiryInterval: clean ? 0 : 3_600 };
      client.sendPacket({
        ...{ cmd: "connect", protocolId: "MQTT", protocolVersion: 5 },
        ...{ clientId, clean, keepalive: 0, properties },
      });
      const connack = await client.expect("connack", waitMs);
      if (connack.reasonCode === 0) return { client, isPresent: connack.sessionPresent };
      await client.close();
    } catch (error) {
      if (performance.now() > endMs) throw error;
    }
    if (performance.now() > endMs) throw new Error(`${clientId} does not get in`);
    await sleep(100);
  }
}

async function joined(node: ServingProcess, clientId: string, how: How = {}): Promise<RawClient> {
  return (await join(node, clientId, how)).client;
}

async function subscribed(node: ServingProcess, clientId: string, filter: string, qos: 1 | 2) {
  const client = await joined(node, clientId);
  client.send(subscribe5(1, [[filter, qos]]));
  const { granted } = await client.expect("suback", waitMs);
  expect(granted).toEqual([qos]);
  return client;
}

/** Again where it is refused: a busy machine may take longer than `publishWait`. */
async function insist(client: RawClient, topic: string, text: string, retain: boolean) {
  for (;;) {
    client.send(publish5(topic, text, { qos: 1, id: 1, ...(retain && { retain }) }));
    const { reasonCode = 0 } = await client.expect("puback", waitMs);
    if (reasonCode < 0x80) return;
  }
}

/** Publishes one message until it is acked. */
async function publishOne(node: ServingProcess, topic: string, text: string, retain = false) {
  const client = await joined(node, `one at ${node.node}`, { clean: true });
  await insist(client, topic, text, retain);
  await client.close();
}

const nodes = (): ServingProcess[] => [n1, n2, n3];
const nextOf = (node: ServingProcess): ServingProcess => (node === n1 ? n2 : node === n2 ? n3 : n1);

test("R13: after its node has died a session gets again what it had not acked, and nothing else", async () => {
  const receiver = new Receiver();
  let unacked = ["40", "99", "100"];
  receiver.mute = ({ text }) => unacked.includes(text);
  // A node that does not serve the session knows only what its checkpoints have stored.
  const stored = async () => {
    const asked = { params: { clientId: "r13" }, query: { payload: true } };
    return (await n3.admin.peekBacklog(asked)).items.map(({ payload }) => payload);
  };
  const checkpointed = () => expect.poll(stored, { timeout: waitMs }).toEqual(unacked);
  receiver.attach(await subscribed(n1, "r13", "r13", 1));
  const p = await joined(n3, "r13 p");
  await publishNumbered(p, { topic: "r13", count: 100 });
  await receiver.until(100, waitMs);
  await checkpointed();
  await n1.stop("SIGKILL");
  unacked = ["99"];
  receiver.attach(await joined(n2, "r13"));
  await cluster.start();
  await checkpointed();
  await n2.stop("SIGKILL");
  receiver.attach(await joined(n1, "r13"));
  await publishNumbered(p, { topic: "r13", count: 1, first: 101 });
  await receiver.until(101, waitMs);
  expect(receiver.texts("r13")).toEqual(numbers(1, 101));
  const repeats = receiver.arrivals.slice(100).filter(({ text }) => text !== "101");
  expect(repeats.map(({ connection, text, dup }) => [connection, text, dup])).toEqual([
    [2, "40", true],
    [2, "99", true],
    [2, "100", true],
    [3, "99", true],
  ]);
});

test("R21: a QoS 2 publish that goes on at another node after its own was killed is delivered once", async () => {
  for (const delayMs of isLong ? [0, 1, 2, 5, 10, 20, 50, 100, 1_000] : [0, 5, 50]) {
    await cluster.start();
    const topic = `r21/${delayMs}`;
    const s = new Receiver();
    s.attach(await subscribed(n1, `s ${topic}`, topic, 2));
    const p = await joined(n2, `p ${topic}`);
    p.send(publish5(topic, "once", { qos: 2, id: 7 }));
    await sleep(delayMs);
    await n2.stop("SIGKILL");
    const again = await joined(n3, `p ${topic}`);
    again.send(publish5(topic, "once", { qos: 2, id: 7, dup: true }));
    await again.expectBytes(pubrec(7), waitMs);
    again.send(pubrel(7));
    await again.expectBytes(pubcomp(7), waitMs);
    again.send(publish5(topic, "behind", { qos: 1, id: 8 }));
    await again.expectBytes(puback(8), waitMs);
    await s.until(2, waitMs);
    const exchanges = s.arrivals.filter(({ isRepeat }) => !isRepeat).map(({ text }) => text);
    expect(exchanges).toEqual(["once", "behind"]);
    n2.start();
  }
});

test("R31: nothing is lost or out of order while a session is handed from node to node", async () => {
  const receiver = new Receiver();
  let at = n1;
  receiver.attach(await subscribed(at, "r31", "r31", 1));
  const p = await joined(n2, "r31 p");
  let isDone = false;
  const count = isLong ? 20_000 : 2_000;
  const publishing = publishNumbered(p, { topic: "r31", count, window: 20 }).finally(() => {
    isDone = true;
  });
  const takeovers = isLong ? 200 : 20;
  for (let takeover = 0; takeover < takeovers; takeover++) {
    at = nextOf(at);
    const former = receiver.client;
    receiver.attach(await joined(at, "r31"));
    await former.close();
  }
  await publishing;
  expect(isDone).toBe(true);
  await receiver.until(count, waitMs);
  expect(receiver.texts("r31")).toEqual(numbers(1, count));
});

test("R60: all nodes have the last retained message that was acked, also when one died meanwhile", async () => {
  const topics = Array.from({ length: isLong ? 1_000 : 100 }, (_, at) => `r60/${at}`);
  const putAll = async (node: ServingProcess, text: string, from = topics): Promise<void> => {
    const p = await joined(node, `r60 at ${node.node}`, { clean: true });
    for (const topic of from) {
      await insist(p, topic, text, true);
    }
    await p.close();
  };
  await putAll(n1, "first");
  await putAll(n2, "second", topics.slice(0, topics.length / 2));
  await n1.stop("SIGKILL");
  await putAll(n2, "second", topics.slice(topics.length / 2));
  await putAll(n3, "third", topics.slice(0, 10));
  n1.start();
  await cluster.start();
  for (const node of nodes()) {
    const receiver = new Receiver();
    const s = await joined(node, `r60 reader at ${node.node}`, { clean: true });
    receiver.attach(s);
    s.send(subscribe5(1, [["r60/#", 1]]));
    await receiver.until(topics.length, waitMs);
    const wrong = receiver.arrivals.filter(
      ({ topic, text }) => text !== (topics.indexOf(topic) < 10 ? "third" : "second"),
    );
    expect(wrong).toEqual([]);
    await s.close();
  }
});

test("R62: the first SUBSCRIBE of a client nobody has seen gets what was retained at another node", async () => {
  await publishOne(n1, "r62/kept", "kept", true);
  const receiver = new Receiver();
  const s = await joined(n3, "r62 newcomer", { clean: true });
  receiver.attach(s);
  s.send(subscribe5(1, [["r62/#", 1]]));
  await receiver.until(1, waitMs);
  expect(receiver.arrivals).toMatchObject([{ text: "kept", retain: true }]);
});

test("alarms and tasks are those of all nodes, whichever is asked", async () => {
  const { id } = await n1.admin.startTask({ body: { kind: "verify", database: "messages" } });
  const soon = { timeout: waitMs };
  const items = [{ id, nodeName: "n1" }];
  await expect.poll(() => n2.admin.listTasks(), soon).toMatchObject({ items, unanswered: [] });
  await expect.poll(() => n3.admin.listAlarms(), soon).toMatchObject({ unanswered: [] });
});

test("R144: what an operator clears at one node is gone at all, and subscribers elsewhere hear of it", async () => {
  await publishOne(n1, "r144/kept", "kept", true);
  await subscribed(n1, "r144 old", "r144/other", 1);
  await subscribed(n1, "r144 stays", "r144/other", 1);
  const receiver = new Receiver();
  const s = await joined(n3, "r144 live", { clean: true });
  receiver.attach(s);
  s.send(subscribe5(1, [["r144/kept", 1]]));
  await receiver.until(1, waitMs);
  const held = async ({ admin }: ServingProcess) => {
    const query = { clientIdPrefix: "r144" };
    return [
      (await admin.listRetained({ query: { filter: "r144/#" } })).items.length,
      (await admin.listSessions({ query })).items.length,
      (await admin.listSubscriptions({ query: { filter: "r144/other" } })).items.length,
    ];
  };
  await expect.poll(() => held(n2), { timeout: waitMs }).toEqual([1, 2, 2]);
  const { admin } = n2;
  await admin.deleteRetained({ body: { filter: "r144/#", dryRun: false } });
  await admin.endSessions({ body: { clientId: "r144 old", dryRun: false } });
  await admin.removeSubscription({
    params: { clientId: "r144 stays" },
    query: { filter: "r144/other" },
  });
  await receiver.until(2, waitMs);
  expect(receiver.texts("r144/kept")).toEqual(["kept", ""]);
  for (const node of nodes()) {
    await expect.poll(() => held(node), { timeout: waitMs }).toEqual([0, 1, 0]);
  }
});

const cutOff = (...cut: readonly ServingProcess[]): void => {
  for (const one of cut) {
    for (const other of nodes()) {
      cluster.links.cut(one.node, other.node);
      cluster.links.cut(other.node, one.node);
    }
  }
};

/** A message at each node reaches the sessions, wherever they are. */
async function audit(name: string, receivers: readonly Receiver[]): Promise<void> {
  const texts = nodes().map(({ node }) => `audit of ${node}`);
  for (const [at, node] of nodes().entries()) await publishOne(node, name, texts[at] as string);
  for (const [at, receiver] of receivers.entries()) {
    const isAll = (): boolean => texts.every((text) => receiver.texts(name).includes(text));
    await waitUntil(isAll, waitMs, () => `${receiver.texts(name)} came to receiver ${at}`);
  }
}

test("R99: a node that was cut off stores nothing by itself, comes back without a hand, and nothing acked is lost", async () => {
  const majority = new Receiver();
  majority.attach(await subscribed(n1, "r99 majority", "r99/#", 1));
  const minority = new Receiver();
  minority.attach(await subscribed(n3, "r99 minority", "r99/#", 1));
  const alone = await joined(n3, "r99 p");
  const p = await joined(n2, "r99 q");
  cutOff(n3);
  await sleep(isLong ? 600_000 : 8_000);
  alone.send(publish5("r99/alone", "refused", { qos: 1, id: 1 }));
  const { reasonCode = 0 } = await alone.expect("puback", waitMs);
  expect(reasonCode).toBeGreaterThanOrEqual(0x80);
  await publishNumbered(p, { topic: "r99/many", count: 200 });
  await waitUntil(
    () => majority.count("r99/many") === 200,
    waitMs,
    () => "the majority stands still",
  );
  expect(minority.count("r99/many")).toBe(0);
  cluster.links.mend();
  await cluster.start();
  // To the others its connection has ended, after `restartGrace`.
  minority.attach(await joined(n3, "r99 minority"));
  await waitUntil(
    () => minority.count("r99/many") === 200,
    waitMs,
    () => "nothing comes to the minority",
  );
  expect(minority.texts("r99/many")).toEqual(numbers(1, 200));
  await audit("r99/audit", [majority, minority]);
});

test("R100: three nodes that are cut off from each other are one cluster again when the links are back", async () => {
  const receivers: Receiver[] = [];
  for (const node of nodes()) {
    const receiver = new Receiver();
    receiver.attach(await subscribed(node, `r100 at ${node.node}`, "r100/#", 1));
    receivers.push(receiver);
  }
  cutOff(n1, n2, n3);
  await sleep(8_000);
  cluster.links.mend();
  await cluster.start();
  for (const [at, node] of nodes().entries()) {
    receivers[at]?.attach(await joined(node, `r100 at ${node.node}`));
  }
  await audit("r100/audit", receivers);
});

test("R102: with one of three nodes dead all goes on; with two dead clients are told, and nothing hangs", async () => {
  const s = await subscribed(n1, "r102", "r102/#", 1);
  const receiver = new Receiver();
  receiver.attach(s);
  await n3.stop("SIGKILL");
  await joined(n2, "r102 another");
  await publishOne(n2, "r102/one", "one dead");
  await receiver.until(1, waitMs);
  await n2.stop("SIGKILL");
  s.send(publish5("r102/two", "two dead", { qos: 1, id: 9 }));
  const refused = await waitForPuback(s);
  expect(refused).toBeGreaterThanOrEqual(0x80);
  const client = await RawClient.open(n1.mqttPort ?? 0);
  const properties = { sessionExpiryInterval: 3_600 };
  client.sendPacket({
    ...{ cmd: "connect", protocolId: "MQTT", protocolVersion: 5 },
    ...{ clientId: "r102 new", clean: false, keepalive: 0, properties },
  });
  const connack = await client.expect("connack", waitMs);
  expect(connack.reasonCode).toBe(noMajority);
});

async function waitForPuback(client: RawClient): Promise<number> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error("no PUBACK came")), waitMs);
    client.handle(({ packet }) => {
      if (packet?.cmd !== "puback") return;
      clearTimeout(timer);
      resolve(packet.reasonCode ?? 0);
    });
  });
}

test("R103: the nodes of a cluster may be started one after the other, in any order", async () => {
  for (const node of nodes()) await node.stop("SIGTERM");
  for (const node of [n3, n1, n2]) {
    node.start();
    await sleep(isLong ? 60_000 : 3_000);
  }
  await cluster.start();
  await publishOne(n1, "r103", "served");
});

test("R105: no message of a backlog is lost when its node dies, nor when it dies while the session moves", async () => {
  const receiver = new Receiver();
  const first = await subscribed(n1, "r105", "r105", 1);
  await first.close();
  const p = await joined(n2, "r105 p");
  await publishNumbered(p, { topic: "r105", count: 300 });
  receiver.attach(await joined(n1, "r105"));
  await receiver.until(20, waitMs);
  await n1.stop("SIGKILL");
  receiver.attach(await joined(n3, "r105"));
  await publishNumbered(p, { topic: "r105", count: 200, first: 301 });
  n1.start();
  await cluster.start();
  // It dies as it is asked to let go.
  const moving = joined(n1, "r105");
  await sleep(5);
  await n3.stop("SIGKILL");
  receiver.attach(await moving);
  await receiver.until(500, waitMs);
  expect(receiver.texts("r105")).toEqual(numbers(1, 500));
});

test("R106: each subscription is routed from each node after many were made, ended and moved, and a cut", async () => {
  const inMemory = async (node: ServingProcess, clientId: string): Promise<RawClient> => {
    const client = await joined(node, clientId, { clean: true });
    client.send(subscribe5(1, [["r106/+", 1]]));
    await client.expect("suback", waitMs);
    return client;
  };
  // They stay connected throughout, and never say this filter again.
  const open = await Promise.all(nodes().map((node) => inMemory(node, `r106 stays ${node.node}`)));
  const receivers: Receiver[] = [];
  for (let round = 0; round < (isLong ? 50 : 4); round++) {
    for (const node of nodes()) {
      const clientId = `r106 ${node.node}`;
      const client = await joined(nextOf(node), clientId);
      client.send(
        subscribe5(1, [
          ["r106/+", 1],
          [`r106/${round}/#`, 1],
        ]),
      );
      await client.expect("suback", waitMs);
      client.send(unsubscribe5(2, [`r106/${round}/#`, "r106/+"]));
      await client.expect("unsuback", waitMs);
      client.send(subscribe5(3, [["r106/+", 1]]));
      await client.expect("suback", waitMs);
      await client.close();
      await (await inMemory(node, "r106 passes")).close();
    }
  }
  cutOff(n3);
  await cluster.until("cut on both sides", async () => {
    const looks = await Promise.all(nodes().map((node) => node.look()));
    return looks.every((look) => look?.sites.some(({ answers }) => !answers));
  });
  cluster.links.mend();
  await cluster.start();
  for (const client of open) {
    // Its SUBACK comes when the others have heard all that its node had to tell them before.
    client.send(subscribe5(2, [["r106 unrelated", 1]]));
    await client.expect("suback", waitMs);
    const receiver = new Receiver();
    receiver.attach(client);
    receivers.push(receiver);
  }
  for (const node of nodes()) {
    const receiver = new Receiver();
    receiver.attach(await joined(node, `r106 ${node.node}`));
    receivers.push(receiver);
  }
  await audit("r106/audit", receivers);
});

test("`clients evacuate` sends the clients of a node away, and nobody is let in until `clients admit`", async () => {
  const knock = async (): Promise<number | undefined> => {
    const client = await RawClient.open(n2.mqttPort ?? 0);
    client.sendPacket({ cmd: "connect", protocolId: "MQTT", protocolVersion: 5, clientId: "late" });
    const { reasonCode } = await client.expect("connack", waitMs);
    await client.close();
    return reasonCode;
  };
  const client = await joined(n2, "evacuated");
  const told = await n2.ask("clients", "evacuate", "--rate", "50", "--for-good");
  expect(told).toMatch(/^[1-9]\d* clients were sent away$/m);
  expect(await client.expect("disconnect", waitMs)).toMatchObject({ reasonCode: serverMoved });
  expect(await knock()).toBe(serverMoved);
  expect(await n2.ask("clients", "admit")).toBe("clients are taken again\n");
  expect(await knock()).toBe(0);
});
