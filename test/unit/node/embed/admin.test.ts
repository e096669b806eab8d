// The HTTP interface of a whole node, inside the test's process.

import { expect, test } from "vitest";
import type { EmbeddedBroker } from "../../../../src/node/index.ts";
import { connectTo, openBroker } from "../../../support/embedded.ts";

const admin = { enabled: true, port: 0 };

/** With the first key, or `key`. */
function askerOf(broker: EmbeddedBroker, key = broker.admin?.firstKey) {
  const headers = { authorization: `Bearer ${key}`, "content-type": "application/json" };
  return async (method: string, path: string, body?: object) => {
    const url = `http://127.0.0.1:${broker.admin?.port}/api/v1${path}`;
    const response = await fetch(url, {
      method,
      headers,
      body: body ? JSON.stringify(body) : null,
    });
    const text = await response.text();
    return { status: response.status, json: text === "" ? {} : JSON.parse(text) };
  };
}

test("no secret of a broker in memory follows from its seed", async () => {
  const one = await openBroker({ settings: { admin } });
  const other = await openBroker({ settings: { admin } });
  expect((await askerOf(one)("GET", "/keys")).status).toBe(200);
  expect((await askerOf(one, other.admin?.firstKey)("GET", "/keys")).status).toBe(401);
  const assignedAt = async (broker: EmbeddedBroker): Promise<string> => {
    await connectTo(broker, { clientId: "" });
    return (await askerOf(broker)("GET", "/clients")).json.items[0].clientId;
  };
  expect(await assignedAt(one)).not.toBe(await assignedAt(other));
});

test("the key of a user publishes within the limits of clients; an operator is not bound", async () => {
  const mqtt = {
    ...{ refuseControlCharacters: true, retainAvailable: false, topicLevelsMax: 3 },
    ...{ maxPacketSize: "64KiB", userPropertiesMax: 1, maximumQos: 1 },
  };
  const broker = await openBroker({ settings: { admin, mqtt } });
  const operator = askerOf(broker);
  const made = await operator("POST", "/keys", { name: "p", role: "operator", user: "panel" });
  const user = askerOf(broker, made.json.secret);
  const pair = ["k", "v"];
  for (const beyond of [
    { topic: "a\u0001" },
    { topic: "a/b/c/d" },
    { contentType: "\u0001" },
    { responseTopic: "\u0001" },
    { userProperties: [["k", "\u0001"]] },
    { userProperties: [pair, pair] },
    { retain: true },
    { qos: 2 },
    { payload: "x".repeat(64 * 1024) },
  ]) {
    const body = { topic: "a", ...beyond };
    const statuses = [
      await user("POST", "/publish", body),
      await operator("POST", "/publish", body),
    ];
    expect(
      statuses.map(({ status }) => status),
      Object.keys(beyond).join(),
    ).toEqual([400, 200]);
  }
  const within = { topic: "a/b/c", payload: "\u0001", userProperties: [pair] };
  expect((await user("POST", "/publish", within)).status).toBe(200);
});

test("the audit log names the database, filter and role of a change, and that it was forced", async () => {
  const ask = askerOf(await openBroker({ settings: { admin } }));
  await ask("POST", "/databases", { name: "old" });
  await ask("POST", "/tasks", { kind: "drop", database: "old", untilUs: 5, force: true });
  await ask("DELETE", "/holds/backup?database=old");
  await ask("DELETE", "/databases/old?force=false");
  await ask("DELETE", "/databases/old?force=true");
  await ask("DELETE", "/sessions/c/subscriptions?filter=a/b");
  await ask("POST", "/keys", { name: "p", role: "operator", user: "panel" });
  const { items } = (await ask("GET", "/audit")).json;
  expect(items.map(({ target }: { target: string }) => target).sort()).toEqual([
    "(forced) kind=drop database=old untilUs=5",
    "(forced) old",
    "backup database=old",
    "c filter=a/b",
    "name=old",
    "name=p role=operator user=panel",
    "old",
  ]);
});

test("a database of layout map is not exported as empty, nor are its generations dropped", async () => {
  const broker = await openBroker({ settings: { admin } });
  await broker.publish("a", "kept", { retain: true });
  for (const task of [
    { kind: "export", filter: "#" },
    { kind: "drop", untilUs: 5 },
  ]) {
    const { json } = await askerOf(broker)("POST", "/tasks", { ...task, database: "state" });
    expect(json.code).toBe("STORE_LAYOUT_UNFIT");
  }
});

test("retained messages are paged and read, however long their topics are in a URL", async () => {
  const broker = await openBroker({ settings: { admin } });
  const client = await connectTo(broker);
  const topics = ["a", "b", "c"].map((last) => "é".repeat(32_499) + last);
  for (const topic of topics) await client.publishAsync(topic, "x", { qos: 1, retain: true });
  const ask = askerOf(broker);
  let count = 0;
  for (let after: string | undefined = ""; after !== undefined;) {
    const { status, json } = await ask("GET", `/retained?limit=1${after}`);
    expect(status).toBe(200);
    count += json.items.length;
    after = json.next && `&after=${encodeURIComponent(json.next)}`;
  }
  expect(count).toBe(3);
  expect((await ask("GET", `/retained/message?topic=${topics[0]}`)).status).toBe(200);
});

test("what is no cursor of retained messages is refused, and not taken for their end", async () => {
  const broker = await openBroker({ settings: { admin } });
  for (const topic of ["a", "b", "c"]) await broker.publish(topic, "x", { retain: true });
  const ask = askerOf(broker);
  const clear = (after?: string) =>
    ask("POST", "/retained/delete", { filter: "#", limit: 1, after });
  const ofList = (await ask("GET", "/retained?limit=1")).json.next;
  expect((await clear(ofList)).json.code).toBe("ADMIN_INPUT_INVALID");
  expect((await ask("GET", "/retained?after=.x")).json.code).toBe("ADMIN_INPUT_INVALID");
  expect((await clear((await clear()).json.next)).json.topics).toHaveLength(1);
});

test("history, its total, long lists and an export do not wait for a manual clock", async () => {
  const broker = await openBroker({ clock: "manual", settings: { admin } });
  const ask = askerOf(broker);
  const session = { clientId: "s", clean: false, properties: { sessionExpiryInterval: 600 } };
  const client = await connectTo(broker, session);
  const filters = Array.from({ length: 250 }, (_, index) => `t/${index}`);
  await client.subscribeAsync(filters, { qos: 1 });
  for (const topic of filters.slice(0, 3)) await broker.publish(topic, "m", { qos: 1 });
  const beganUs = broker.clock.wallUs();
  const { json: page } = await ask("GET", "/history?filter=t/%2B&limit=2");
  expect([page.items.length, page.total]).toEqual([2, 3]);
  expect((await ask("GET", "/subscriptions?topic=t/249")).json.items).toHaveLength(1);
  const { id } = (await ask("POST", "/tasks", { kind: "export", filter: "#" })).json;
  await expect
    .poll(async () => (await ask("GET", `/tasks/${id}`)).json, { timeout: 4000 })
    .toMatchObject({ state: "done", report: { messages: 3 } });
  expect(broker.clock.wallUs()).toBe(beganUs);
});
