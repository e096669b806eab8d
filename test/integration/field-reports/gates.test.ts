// Faults that users of MQTT brokers have met, against the launched broker (docs/reported-faults.md):
// rights that escape or outlive their rules, addresses behind a balancer, small devices, ids that two
// devices fight over.

import { mkdtemp, readFile, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { isLong } from "../../support/amount.ts";
import { freePort } from "../../support/free-port.ts";
import { LaunchedBroker } from "../../support/launched-broker.ts";
import {
  bytes,
  connect,
  field,
  puback,
  publish,
  publish5,
  subscribe4,
  subscribe5,
} from "../../support/mqtt-bytes.ts";
import { pause, waitUntil } from "../../support/numbered-run.ts";
import type { RawClient } from "../../support/raw-client.ts";

const everything = "everyone\ntopic readwrite #\n";
let folder = "";
let broker: LaunchedBroker;
let proxied = 0;

beforeAll(async () => {
  folder = await mkdtemp(join(tmpdir(), "flagstone-gates-"));
  proxied = await freePort();
  await writeRules(everything);
  await writeFile(
    join(folder, "flagstone.yaml"),
    `listeners:
  tcp: {port: 0}
  proxied: {port: ${proxied}, proxyFrom: [127.0.0.1]}
authentication: {chain: [anonymous]}
authorization: {sources: [rule_file], ruleFile: ${join(folder, "rules.acl")}}
devices:
  small: {clientIds: ["esp-*"], packetMax: 1KiB, messageRate: 50}
`,
  );
  broker = await LaunchedBroker.open(["--config", join(folder, "flagstone.yaml")]);
});
beforeEach(async () => {
  await broker.closeClients();
  await setRules(everything);
});
afterAll(async () => {
  await broker?.[Symbol.asyncDispose]();
  await rm(folder, { recursive: true, force: true });
});

async function writeRules(text: string): Promise<void> {
  await writeFile(join(folder, "rules.new"), text);
  await rename(join(folder, "rules.new"), join(folder, "rules.acl"));
}

/** Resolves when they hold. */
async function setRules(text: string): Promise<void> {
  await writeRules(text);
  const from = broker.process.output().length;
  process.kill(broker.process.pid, "SIGHUP");
  const said = (): string => broker.process.output().slice(from);
  await waitUntil(() => said().includes("node.reloaded"), 15_000, said);
}

async function subscribed(clientId: string, filter: string, qos: 0 | 1 = 0): Promise<RawClient> {
  const { client } = await broker.connect(clientId, { level: 4 });
  client.send(subscribe4(1, [[filter, qos]]));
  await client.expect("suback");
  return client;
}

function withWill(clientId: string, topic: string): Buffer {
  return connect({ clientId, flags: 0x2e, rest: ["00", field(topic), field("gone")] });
}

test("R120: a will needs the right to publish, when it is given and when it is sent", async () => {
  const watch = await subscribed("watch", "#");
  await setRules("everyone\ntopic read #\npattern write will/%c\n");
  const refused = await broker.raw();
  refused.send(withWill("a", "will/b"));
  const [connack] = await refused.expectClosed();
  expect([connack?.bytes[0], connack?.bytes[3]]).toEqual([0x20, 0x87]);
  const { client: owner } = await broker.connect("watch 2", { level: 4 });
  const mortal = await broker.raw();
  mortal.send(withWill("b", "will/b"));
  expect((await mortal.next()).bytes[3]).toBe(0);
  await setRules("everyone\ntopic read #\n");
  mortal.drop();
  await owner.expectNothing();
  await watch.expectSilence(500);
  // It was retained too.
  const late = await subscribed("late", "will/#");
  await late.expectNothing();
});

test("R121: with the right to read ends what is live, retained and waiting, with the next message", async () => {
  const { client: s } = await broker.resume("r121");
  s.send(subscribe5(1, [["r121/#", 1]]));
  await s.expect("suback");
  const { client: p } = await broker.connect("p r121");
  const say = async (topic: string, id: number, retain = false): Promise<void> => {
    p.send(publish5(topic, `${id}`, { qos: 1, id, retain }));
    await p.expect("puback");
  };
  await say("r121/a", 1, true);
  s.send(puback((await s.expect("publish")).messageId as number));
  await setRules("everyone\ntopic write #\ntopic read r121/b\n");
  await say("r121/a", 2);
  await say("r121/b", 3);
  const { topic, messageId } = await s.expect("publish");
  expect(topic).toBe("r121/b");
  s.send(puback(messageId as number));
  await s.close();
  await say("r121/a", 4);
  await say("r121/b", 5);
  const { client: back } = await broker.resume("r121");
  expect((await back.expect("publish")).payload.toString()).toBe("5");
  back.send(subscribe5(2, [["r121/a", 1]]));
  expect((await back.expect("suback")).granted).toEqual([0x87]);
  await back.expectNothing();
});

test("R125: rules are about the filter inside $share/...", async () => {
  await setRules("everyone\ntopic write #\ntopic read r125/#\n");
  const { client } = await broker.connect("r125");
  const filters = ["$share/g/r125/x", "$share/g/other", "$share/r125/#"] as const;
  client.send(
    subscribe5(
      1,
      filters.map((filter) => [filter, 1]),
    ),
  );
  expect((await client.expect("suback")).granted).toEqual([1, 0x87, 0x87]);
});

test("AWS-style policies: a client may connect, publish and subscribe under its own id only", async () => {
  await setRules("pattern readwrite things/%c/#\n");
  const { client } = await broker.connect("thing-1");
  client.send(
    subscribe5(1, [
      ["things/thing-1/#", 1],
      ["things/thing-2/#", 1],
      ["things/+/x", 1],
    ]),
  );
  expect((await client.expect("suback")).granted).toEqual([1, 0x87, 0x87]);
  client.send(publish5("things/thing-2/x", "x", { qos: 1, id: 1 }));
  expect((await client.expect("puback")).reasonCode).toBe(0x87);
  // An id that looks like a pattern is only a text.
  const { client: odd } = await broker.connect("+");
  odd.send(subscribe5(1, [["things/thing-1/#", 1]]));
  expect((await odd.expect("suback")).granted).toEqual([0x87]);
});

describe("R129: a balancer in front", () => {
  const v2 = (): Buffer =>
    bytes("0d0a0d0a000d0a515549540a", "21 11 000c", "cb007109 c0000201", "d431 075b");

  test.each([
    ["1", () => Buffer.from("PROXY TCP4 203.0.113.9 192.0.2.1 54321 1883\r\n")],
    ["2", v2],
  ] as const)(
    "a header of version %s is read, and the log has the client's address",
    async (_version, header) => {
      const client = await broker.raw(5, proxied);
      client.send(bytes(header(), connect({ clientId: "r129" })));
      await client.expect("connack");
      const from = broker.process.output().length;
      client.send("f7 00");
      await client.expectClosed();
      const said = (): string => broker.process.output().slice(from);
      await waitUntil(() => said().includes("203.0.113.9"), 5000, said);
    },
  );

  test("a peer that must send one and does not is closed; elsewhere it is no packet", async () => {
    const without = await broker.raw(5, proxied);
    without.send(connect({ clientId: "r129" }));
    expect(await without.expectClosed()).toEqual([]);
    const elsewhere = await broker.raw();
    elsewhere.send(bytes(v2(), connect({ clientId: "r129" })));
    expect(await elsewhere.expectClosed()).toEqual([]);
  });
});

test("R132: a small device gets nothing above its size, and a burst of retained messages at its pace", async () => {
  const { client: p } = await broker.connect("p r132", { level: 4 });
  const count = 100;
  for (let n = 1; n <= count; n++) {
    const size = n % 10 === 0 ? 2000 : 100;
    p.send(publish(`r132/${n}`, Buffer.alloc(size, "x"), { qos: 1, id: n, retain: true }));
    await p.expect("puback");
  }
  const { client: device } = await broker.connect("esp-1", { level: 4 });
  device.send(subscribe4(1, [["r132/#", 1]]));
  await device.expect("suback");
  const started = performance.now();
  for (let n = 0; n < count * 0.9; n++) {
    const { payload, messageId } = await device.expect("publish");
    expect(payload.length).toBe(100);
    device.send(puback(messageId as number));
  }
  // 90 messages at 50 a second, of which the first 50 may come at once.
  expect(performance.now() - started).toBeGreaterThan(600);
  await device.expectNothing();
});

test("R43: two devices fight over one id: told with the id, little work, others are not concerned", async () => {
  const ms = isLong ? 60_000 : 3000;
  const reader = await subscribed("r43 reader", "r43", 1);
  const { client: writer } = await broker.connect("r43 writer", { level: 4 });
  const roundTripMs = async (): Promise<number> => {
    const from = performance.now();
    writer.send(publish("r43", "x", { qos: 1, id: 1 }));
    await writer.expect("puback");
    reader.send(puback((await reader.expect("publish")).messageId as number));
    return performance.now() - from;
  };
  const measure = async (forMs: number): Promise<number> => {
    const times: number[] = [];
    for (const end = performance.now() + forMs; performance.now() < end; await pause(5)) {
      times.push(await roundTripMs());
    }
    return times.sort((a, b) => a - b)[Math.floor(times.length * 0.99)] as number;
  };
  const before = await measure(1000);
  const from = broker.process.output().length;
  const cpu = await cpuSeconds();
  let isOver = false;
  let takeovers = 0;
  const twin = async (): Promise<void> => {
    while (!isOver) {
      const client = await broker.raw(4);
      client.send(connect({ level: 4, clientId: "r43 twin", clean: false }));
      await client.next(10_000).catch(() => undefined);
      takeovers++;
      while (!client.isClosed && !isOver) await pause(2);
      await client.close();
    }
  };
  const twins = [twin(), twin()];
  const during = await measure(ms);
  isOver = true;
  await Promise.all(twins);
  const said = broker.process.output().slice(from);
  const lines = said.split("\n").filter((line) => line.includes("broker.client_flapping"));
  expect(lines.length).toBeGreaterThanOrEqual(1);
  expect(lines.length).toBeLessThanOrEqual(1 + ms / 60_000);
  expect(lines[0]).toContain("r43 twin");
  expect(takeovers).toBeGreaterThan(5);
  if (isLong) expect(takeovers).toBeLessThan(450);
  expect(during).toBeLessThan(10 * before + 50);
  expect(((await cpuSeconds()) - cpu) / (ms / 1000)).toBeLessThan(0.8);
});

/** User and system time of the broker. */
async function cpuSeconds(): Promise<number> {
  const stat = await readFile(`/proc/${broker.process.pid}/stat`, "utf8");
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  return (Number(fields[11]) + Number(fields[12])) / 100;
}
