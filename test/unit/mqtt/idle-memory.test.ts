// What a connection keeps of the topics that have passed through it.

import { expect, test } from "vitest";
import { createFrame, type PublishPacket, RunReader } from "../../../src/mqtt/index.ts";
import { collectGarbage } from "../../support/garbage.ts";
import { type Conversation, connected, publishing, withProperties } from "./conversation.ts";

const sending = { qos: 0, dup: false, retain: false, packetId: 0 } as const;
const frameOf = (topic: string) =>
  createFrame({ topic, payload: Buffer.alloc(0), qos: 0, retain: false });

function publish(talk: Conversation, topic: string): void {
  talk.say({ ...(publishing(0, 0) as PublishPacket), topic });
}

function usedBytes(): number {
  // The second waits until the buffers of the first are freed.
  collectGarbage();
  collectGarbage();
  const { heapUsed, arrayBuffers } = process.memoryUsage();
  return heapUsed + arrayBuffers;
}

test.each([
  ["in a run", 16_000],
  ["by itself", 60_000],
])("an idle publisher does not keep a long topic that came %s", (_name, length) => {
  const events = { onPublish: () => undefined, onPublishRun: () => true };
  const runs = new RunReader();
  const talks = Array.from({ length: 500 }, () => connected(undefined, { events, runs }));
  for (const talk of talks) publish(talk, "short");
  const beforeBytes = usedBytes();
  for (const talk of talks) publish(talk, "t".repeat(length));
  expect((usedBytes() - beforeBytes) / talks.length).toBeLessThan(length / 4);
  expect(talks.filter((talk) => talk.end !== undefined)).toEqual([]);
});

test("a topic that is too long to remember is read right, and so are those around it", () => {
  const talk = connected();
  const topics = ["a", "b".repeat(5000), "a", "c".repeat(5000), "c".repeat(5000), "d"];
  for (const topic of topics) publish(talk, topic);
  expect(talk.events.slice(-topics.length).map((event) => event.split(" ")[1])).toEqual(topics);
});

test("a subscriber gets no alias for a topic above 1,024 characters, and it stays free", () => {
  const talk = connected(withProperties({ topicAliasMaximum: 1 }));
  const [long, longest] = ["t".repeat(1025), "t".repeat(1024)];
  for (const topic of [long, long, longest, longest]) {
    talk.connection.sendPublish(frameOf(topic), sending);
  }
  const seen = talk
    .heard()
    .map((sent) => sent.type === "publish" && [sent.topic.length, sent.properties.topicAlias]);
  expect(seen).toEqual([
    [1025, undefined],
    [1025, undefined],
    [1024, 1],
    [0, 1],
  ]);
});
