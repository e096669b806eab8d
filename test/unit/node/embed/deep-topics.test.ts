// What clients may send under a raised `mqtt.topicLevelsMax`, operators, programs and hooks can name.

import { expect, test } from "vitest";
import { connectTo, openBroker, takeTexts } from "../../../support/embedded.ts";

const topic = Array(200).fill("a").join("/");

test("a topic of 200 levels is changed by a hook, shown, read and cleared", async () => {
  const broker = await openBroker({
    settings: { mqtt: { topicLevelsMax: 300 }, admin: { enabled: true, port: 0 } },
    hooks: { authorizePublish: () => ({ payload: Buffer.from("changed") }) },
  });
  const { port, firstKey } = broker.admin!;
  const ask = async (path: string, body?: object): Promise<number> => {
    const headers = { authorization: `Bearer ${firstKey}`, "content-type": "application/json" };
    const sent = body && { method: "POST", body: JSON.stringify(body) };
    const answer = await fetch(`http://127.0.0.1:${port}/api/v1${path}`, { headers, ...sent });
    await answer.arrayBuffer();
    return answer.status;
  };
  const properties = { sessionExpiryInterval: 60 };
  const client = await connectTo(broker, { clientId: "s", properties });
  await client.subscribeAsync(topic, { qos: 1 });
  const messages = await broker.subscribe(topic);
  await client.publishAsync(topic, "sent", { qos: 1, retain: true });

  const paths = [
    "/sessions/s/streams",
    `/retained/message?topic=${topic}`,
    ...["retained", "history", "explain"].map((list) => `/${list}?filter=${topic}`),
  ];
  for (const path of paths) expect(await ask(path), path).toBe(200);
  expect((await broker.history(topic).next()).value?.topic).toBe(topic);
  expect(await ask("/retained/delete", { filter: "#" })).toBe(200);
  expect(await takeTexts(messages, 2)).toEqual(["changed", ""]);
});
