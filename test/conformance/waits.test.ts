// What shows only when some seconds have passed: wills at a takeover, and messages that expire in
// flight. They wait side by side, each with client ids and topics of its own.

import { afterAll, beforeAll, describe, test } from "vitest";
import { LaunchedBroker } from "../support/launched-broker.ts";
import {
  connect,
  field,
  properties,
  puback,
  pubcomp,
  publish5,
  pubrec,
  pubrel,
  subscribe5,
  u32,
} from "../support/mqtt-bytes.ts";
import { pause } from "../support/numbered-run.ts";
import type { RawClient } from "../support/raw-client.ts";

/** Long enough for a busy machine to store a message and send it once. */
const expiryS = 3;
/** Longer than that, and than a delay of one second. */
const passedMs = 3500;

let broker: LaunchedBroker;

beforeAll(async () => {
  broker = await LaunchedBroker.open();
});
afterAll(async () => {
  await broker[Symbol.asyncDispose]();
});

/** A durable session whose client id is its topic. */
async function subscribed(topic: string, receiveMaximum = 10): Promise<RawClient> {
  const { client } = await broker.resume(topic, { receiveMaximum });
  client.send(subscribe5(1, [[topic, 2]]));
  await client.expectBytes("90 04 0001 00 02");
  return client;
}

describe.concurrent("some seconds", () => {
  test.each([
    { delayS: 1, clean: false, isPublished: false },
    { delayS: 600, clean: true, isPublished: true },
    { delayS: 0, clean: false, isPublished: true },
  ])(
    "[3.1.2-8] [3.1.3-9] [3.1.4-3] takeover, Will Delay $delayS, Clean Start $clean: published $isPublished",
    async ({ delayS, clean, isPublished }) => {
      const [clientId, topic] = [`taken ${delayS}`, `will/${delayS}`];
      const watch = await subscribed(topic);
      const old = await broker.raw();
      const rest = [properties("18", u32(delayS)), field(topic), field("gone")];
      old.send(connect({ clientId, properties: "11 00000e10", flags: 0x0e, rest }));
      await old.expect("connack");
      await broker.connect(clientId, { clean });
      await old.expectRefused(0x8e);
      if (isPublished) await watch.expectBytes(publish5(topic, "gone", { qos: 1, id: 1 }));
      await watch.expectSilence(passedMs);
    },
  );

  /** One that expires, and behind it one at QoS 1 that does not. */
  async function publishTwo(topic: string, qos: 1 | 2): Promise<void> {
    const { client } = await broker.connect(`p ${topic}`);
    const expiry = `02 0000000${expiryS}`;
    client.send(publish5(topic, "first", { qos, id: 1, properties: expiry }));
    await client.expectBytes(qos === 1 ? puback(1) : pubrec(1));
    client.send(publish5(topic, "lasts", { qos: 1, id: 2 }));
    await client.expectBytes(puback(2));
  }

  test("[3.3.2-5] what expires while it waits for a slot is dropped", async () => {
    const client = await subscribed("slot", 1);
    const { client: p } = await broker.connect("fills the slot");
    p.send(publish5("slot", "fills", { qos: 1, id: 1 }));
    await client.expectBytes(publish5("slot", "fills", { qos: 1, id: 1 }));
    await publishTwo("slot", 1);
    await client.expectSilence(passedMs);
    client.send(puback(1));
    await client.expectBytes(publish5("slot", "lasts", { qos: 1, id: 2 }));
  });

  test("[3.3.2-5] what was sent at QoS 1 and has expired is not resent", async () => {
    const client = await subscribed("sent");
    await publishTwo("sent", 1);
    await client.expect("publish");
    await client.expectBytes(publish5("sent", "lasts", { qos: 1, id: 2 }));
    client.drop();
    await pause(passedMs);
    const { client: back } = await broker.resume("sent");
    await back.expectBytes(publish5("sent", "lasts", { qos: 1, id: 2, dup: true }));
    await back.expectNothing();
  });

  test("[4.3.3-7] [4.4.0-1] QoS 2 behind its PUBREC completes on the next connection, expired", async () => {
    const client = await subscribed("begun");
    await publishTwo("begun", 2);
    await client.expect("publish");
    await client.expect("publish");
    client.send(Buffer.concat([puback(2), pubrec(1)]));
    await client.expectBytes(pubrel(1));
    client.drop();
    await pause(passedMs);
    const { client: back } = await broker.resume("begun");
    await back.expectBytes(pubrel(1));
    back.send(pubcomp(1));
    await back.expectNothing();
  });
});
