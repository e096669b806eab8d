// What operators may set, and what clients are told of it; the end of the broker.

import { randomBytes } from "node:crypto";
import { describe, expect, onTestFinished, test } from "vitest";
import { adminOf } from "../support/launched-admin.ts";
import { LaunchedBroker, sharedBroker } from "../support/launched-broker.ts";
import {
  connect,
  field,
  packet,
  properties,
  publish,
  publish5,
  subscribe4,
} from "../support/mqtt-bytes.ts";

const broker = sharedBroker([
  ...["--set", "mqtt.refuseControlCharacters=true"],
  ...["--set", "mqtt.topicAliasMaximum=0"],
  ...["--set", "mqtt.serverReference=b.example:1883"],
  ...["--admin-port", "0"],
]);

// Apart: on a busy machine it would end the clients of the other tests.
describe("with a short keep alive", () => {
  const broker = sharedBroker(["--set", "mqtt.keepAliveMax=2s"]);

  test("[3.1.2-21] Server Keep Alive in CONNACK overrides the client's value", async () => {
    const { client, connack } = await broker().connect("longer", { connect: { keepalive: 60 } });
    expect(connack.properties?.serverKeepAlive).toBe(2);
    const off = await broker().connect("off", { connect: { keepalive: 0 } });
    expect(off.connack.properties?.serverKeepAlive).toBe(2);
    const shorter = await broker().connect("shorter", { connect: { keepalive: 1 } });
    expect(shorter.connack.properties?.serverKeepAlive).toBeUndefined();
    // A 3.1.1 client cannot be told: it is timed by its own value.
    const old = await broker().connect("old", { level: 4, connect: { keepalive: 60 } });
    await shorter.client.expectRefused(0x8d);
    await client.expectRefused(0x8d);
    await old.client.expectSilence(1000);
  });
});

test("[1.5.4-2] control characters are refused where that is set", async () => {
  for (const text of ["a\u0001", "a\u001f", "a\u007f", "a\u009f"]) {
    const { client } = await broker().connect("control");
    client.send(publish5(text, "x"));
    const [answer] = await client.expectClosed();
    expect(answer?.bytes[2]).toBeGreaterThanOrEqual(0x80);
  }
});

test("[3.2.2-18] without topic aliases none is announced, and any is refused with 0x94", async () => {
  const { client, connack } = await broker().connect("alias");
  expect(connack.properties?.topicAliasMaximum ?? 0).toBe(0);
  client.send(publish5("a", "x", { properties: "23 0001" }));
  await client.expectRefused(0x94);
});

test("a client that an operator ends is told 0x98", async () => {
  const { client } = await broker().connect("kicked");
  await adminOf(broker()).kickClient({ params: { clientId: "kicked" } });
  await client.expectRefused(0x98);
});

test.each([
  [false, "9c"],
  [true, "9d"],
])(
  "Server Reference in DISCONNECT and CONNACK: evacuated for good %s, 0x%s",
  async (forGood, code) => {
    const admin = adminOf(broker());
    const { client } = await broker().connect("moved");
    onTestFinished(async () => {
      await admin.admitClients({});
    });
    await admin.startTask({ body: { kind: "evacuate", forGood } });
    const reference = properties("1c", field("b.example:1883"));
    await client.expectBytes(packet("e0", code, reference));
    const late = await broker().raw();
    late.send(connect());
    await late.expectBytes(packet("20", "00", code, reference));
    expect(await late.expectClosed()).toEqual([]);
  },
);

describe("with a small quota", () => {
  const limits = ["--set", "groups.default.quota=32MiB", "--set", "mqtt.publishWait=200ms"];
  const broker = sharedBroker(limits);

  test("[3.3.4-1] at the quota PUBACK and PUBREC say 0x97", async () => {
    const { client: away } = await broker().resume("away", { level: 4 });
    away.send(subscribe4(1, [["bulk", 1]]));
    await away.expect("suback");
    await away.close();
    const { client } = await broker().connect("fills");
    const payload = randomBytes(2 ** 20);
    for (const qos of [1, 2] as const) {
      let code = 0;
      for (let id = 1; code === 0 && id <= 64; id++) {
        client.send(publish5("bulk", payload, { qos, id }));
        code = (await client.expect(qos === 1 ? "puback" : "pubrec", 30_000)).reasonCode ?? 0;
      }
      expect(code).toBe(0x97);
    }
  });
});

test("the expiry of a delayed will counts from its publication", async () => {
  const { client: watch } = await broker().connect("watch expiry", { level: 4 });
  watch.send(subscribe4(1, [["late/will", 0]]));
  await watch.expect("suback");
  const client = await broker().raw();
  // Delay and expiry of 2 s: counted from any earlier moment nothing would be left of it.
  const will = [properties("18 00000002 02 00000002"), field("late/will"), field("gone")];
  client.send(connect({ clientId: "late", properties: "11 00000009", flags: 0x26, rest: will }));
  await client.expect("connack");
  client.drop();
  await watch.expectBytes(publish("late/will", "gone"));
  watch.send(subscribe4(2, [["late/will", 0]]));
  await watch.expect("suback");
  await watch.expectBytes(publish("late/will", "gone", { retain: true }));
});

test("[3.1.2-8] [3.1.3-9] Will Delay: waits, is cancelled by a return, ends with the session", async () => {
  const { client: watch } = await broker().connect("watch", { level: 4 });
  watch.send(subscribe4(1, [["will/#", 0]]));
  await watch.expect("suback");
  const drop = async (clientId: string, delayS: number, expiryS: number): Promise<void> => {
    const client = await broker().raw();
    const will = [properties(`18 0000000${delayS}`), field(`will/${clientId}`), field("gone")];
    const expiry = `11 0000000${expiryS}`;
    client.send(connect({ clientId, properties: expiry, flags: 0x06, rest: will }));
    await client.expect("connack");
    client.drop();
  };
  // Session Expiry 0 with a larger delay: at once.
  await drop("at-once", 5, 0);
  await watch.expectBytes(publish("will/at-once", "gone"));
  const started = performance.now();
  await drop("delayed", 1, 9);
  await drop("returns", 1, 9);
  await drop("session-end", 9, 2);
  await broker().connect("returns", { clean: false, expiryS: 60 });
  await watch.expectBytes(publish("will/delayed", "gone"));
  expect(performance.now() - started).toBeGreaterThan(950);
  // Whichever comes first.
  await watch.expectBytes(publish("will/session-end", "gone"));
  expect(performance.now() - started).toBeGreaterThan(1950);
  await watch.expectNothing();
});

test("a broker that stops says 0x8B to MQTT 5 clients and closes the others", async () => {
  await using own = await LaunchedBroker.open();
  const { client: five } = await own.connect("five");
  const { client: four } = await own.connect("four", { level: 4 });
  await own.end("stop");
  await five.expectBytes("e0 01 8b");
  expect(await five.expectClosed()).toEqual([]);
  expect(await four.expectClosed()).toEqual([]);
});
