// Rights are asked for when a message is published, and again when it is delivered.

import { beforeEach, expect, test } from "vitest";
import { createAdminClient } from "../../src/admin/client.ts";
import { adminOf } from "../support/launched-admin.ts";
import { sharedBroker } from "../support/launched-broker.ts";
import { connect, field, puback, publish, subscribe4 } from "../support/mqtt-bytes.ts";
import type { RawClient } from "../support/raw-client.ts";

const broker = sharedBroker(["--set", "authorization.sources=[rules]", "--admin-port", "0"]);

/** Everybody may do everything, but for this. */
async function rule(more: string): Promise<void> {
  await adminOf(broker()).putRules({ body: { text: `everyone\ntopic readwrite #\n${more}` } });
}

beforeEach(() => rule(""));

async function subscribed(clientId: string, filter: string, clean = true): Promise<RawClient> {
  const { client } = await broker().connect(clientId, { level: 4, clean });
  client.send(subscribe4(1, [[filter, 1]]));
  await client.expectBytes("90 03 0001 01");
  return client;
}

async function publishAll(topics: readonly string[], retain = false): Promise<void> {
  const { client } = await broker().connect("p", { level: 4 });
  for (const topic of topics) {
    client.send(publish(topic, "x", { qos: 1, id: 1, retain }));
    await client.expectBytes(puback(1));
  }
}

async function expectOnly(client: RawClient, topic: string): Promise<void> {
  expect((await client.expect("publish")).topic).toBe(topic);
  await client.expectNothing();
}

test.each([true, false])("at delivery, of a live message: clean %s", async (clean) => {
  const client = await subscribed("live", "live/#", clean);
  await rule("client live\ntopic deny live/no\n");
  await publishAll(["live/no", "live/yes"]);
  await expectOnly(client, "live/yes");
});

test("at delivery, of a retained message", async () => {
  await publishAll(["kept/no", "kept/yes"], true);
  await rule("client kept\ntopic deny kept/no\n");
  const client = await subscribed("kept", "kept/#");
  await client.expectBytes(publish("kept/yes", "x", { qos: 1, id: 1, retain: true }));
  // They are read shard by shard: a PINGRESP may overtake one.
  await client.expectSilence(300);
});

test("at delivery, of a backlog and of what was sent and not acked", async () => {
  const first = await subscribed("away", "away/#", false);
  await publishAll(["away/no"]);
  await first.expectBytes(publish("away/no", "x", { qos: 1, id: 1 }));
  await first.close();
  await publishAll(["away/no", "away/yes"]);
  await rule("client away\ntopic deny away/no\n");
  await expectOnly((await broker().resume("away", { level: 4 })).client, "away/yes");
});

test("at delivery, to a member of a shared group: another gets it", async () => {
  const low = await subscribed("low", "$share/g/dealt");
  const high = await subscribed("high", "$share/g/dealt");
  await rule("client low\ntopic deny dealt\n");
  await publishAll(["dealt", "dealt"]);
  for (const id of [1, 2]) await high.expectBytes(publish("dealt", "x", { qos: 1, id }));
  await low.expectNothing();
});

test("at delivery, of history", async () => {
  await subscribed("keeps", "past/#", false);
  await publishAll(["past/no", "past/yes"]);
  await rule("user reader\ntopic deny past/no\n");
  const body = { name: "reader", role: "viewer", user: "reader" } as const;
  const { secret: key } = await adminOf(broker()).createKey({ body });
  const reader = createAdminClient({ url: `http://127.0.0.1:${broker().process.adminPort}`, key });
  const { items } = await reader.queryHistory({ query: { filter: "past/#" } });
  expect(items.map(({ topic }) => topic)).toEqual(["past/yes"]);
});

test("of a will, when it is published", async () => {
  const watch = await subscribed("watch", "will/#");
  for (const clientId of ["no", "yes"]) {
    const client = await broker().raw(4);
    const rest = [field(`will/${clientId}`), field("gone")];
    client.send(connect({ level: 4, clientId, flags: 0x06, rest }));
    await client.expectBytes("20 02 00 00");
    await rule("client no\ntopic deny will/#\n");
    await broker().connect(clientId);
  }
  await expectOnly(watch, "will/yes");
});
