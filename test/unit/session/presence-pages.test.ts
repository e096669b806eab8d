import { expect, test } from "vitest";
import { SimClock } from "../../../src/base/index.ts";
import { defaultChannelSettings } from "../../../src/cluster/node-channel.ts";
import { Presence, type PresenceParts } from "../../../src/session/across/presence.ts";
import { decodeArrivals } from "../../../src/session/core/node-words.ts";

const clientIds = Array.from({ length: 260 }, (_, at) => `${at}`.padEnd(65_535, "c"));

test.each([
  ["told", (presence: Presence) => presence.settle(2)],
  ["asked", (presence: Presence) => clientIds.map((id) => presence.users(presence.comes(id)))],
])("hundreds of the longest client ids are %s in words that a link takes", async (_, begin) => {
  const clock = new SimClock();
  const words: Uint8Array[] = [];
  const ask = async (_node: number, _kind: string, bytes: Uint8Array) => {
    words.push(bytes);
    return new Uint8Array();
  };
  const parts = {
    context: { clock, settings: {} },
    nodes: { ask, handle: () => undefined, peers: () => [2] },
    arrivedUs: () => 1,
    inMemory: () => clientIds.map((clientId) => ({ clientId, arrivedUs: 1 })),
  };
  begin(new Presence(parts as unknown as PresenceParts));
  await clock.advance(10);
  const longest = Math.max(...words.map(({ length }) => length));
  expect(longest).toBeLessThan(defaultChannelSettings.wordBytesMax);
  const said = words.flatMap((word) => decodeArrivals(word) ?? []);
  expect(said.map(({ clientId }) => Number.parseInt(clientId, 10))).toEqual([...clientIds.keys()]);
});
