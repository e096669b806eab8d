// What is not stored crosses to another node as the frames of its run, and keeps what single ones keep.

import { expect, test, vi } from "vitest";
import { LiveRun } from "../../../../src/broker/live-run.ts";
import { decodeContextDefault, encodePacket, RunReader } from "../../../../src/mqtt/index.ts";
import { publishing } from "../../../support/raw-mqtt.ts";
import { RoutesWorld, wanted } from "../../../support/routes-world.ts";

/** Node 2 has a client that wants all. */
async function start(settings: Parameters<RoutesWorld["broker"]>[1] = {}) {
  const world = new RoutesWorld();
  const [one, two] = [world.broker(1, settings), world.broker(2)];
  const client = two.client("a");
  two.routes.live.set(client, wanted("#"));
  await world.clock.advance(1_000);
  const context = { ...decodeContextDefault, version: 5, topicLevelsMax: 1_000 } as const;
  const publishRun = (topic: string, payloads: readonly string[]): void => {
    const frames = payloads.map((text) => encodePacket(publishing(topic, text, { qos: 0 }), 5));
    const bytes = Buffer.concat(frames);
    const run = new RunReader().read(bytes, 0, bytes.length, context, undefined)!;
    new LiveRun().deliver(one.trie.match(topic), run, "p");
  };
  const got = async (): Promise<string> => {
    await world.clock.advance(1_000);
    return client.got.map((frame) => frame.at(-1)).join("");
  };
  return { one, two, client, publishRun, got };
}

test("a run comes with its publisher, between those around it, and counts as its messages", async () => {
  const { one, client, publishRun, got } = await start();
  const delivered = vi.spyOn(client, "deliver");
  const offered = vi.spyOn(one.trie.match("t")[0]!.target, "deliverRun");
  offered.mockReturnValueOnce(0);
  publishRun("t", ["1", "2"]);
  publishRun("t", ["3", "4"]);
  one.publish("t", "5");
  expect(await got()).toBe("12345");
  expect(delivered.mock.calls.map(([{ publisher }]) => publisher).join()).toBe("p,p,p,p,p1");
  expect(one.counters.routedSent).toBe(5);
});

test("a run is read by the limits of the node at which it came", async () => {
  const { publishRun, got } = await start();
  publishRun("t/".repeat(decodeContextDefault.topicLevelsMax), ["1", "2"]);
  expect(await got()).toBe("12");
});

test("a run is not for a shared group of which its node has not heard yet", async () => {
  const { two, publishRun, got } = await start();
  const member = two.client("$share/g/t", "dealt");
  publishRun("t", ["1", "2"]);
  two.routes.live.set(member, wanted("t"));
  expect([await got(), member.got]).toEqual(["12", []]);
});

test("runs at QoS 0 do not pile up for a node that is slow", async () => {
  const { one, publishRun, got } = await start({ waitingBytesSoft: 500, batchBytes: 100 });
  for (let left = 100; left > 0; left--) publishRun("t", ["1", "2"]);
  expect(one.counters.routedQos0Dropped).toBeGreaterThan(50);
  expect(await got()).toHaveLength(200 - one.counters.routedQos0Dropped);
});
