// Writes that a cut-off node has been told are of unknown fate, and that land behind the heal.

import { afterEach, expect, test, vi } from "vitest";
import { SeededRandom } from "../../src/base/index.ts";
import { hashPassword } from "../../src/broker/index.ts";
import { Forwarder } from "../../src/cluster/forwarder.ts";
import { sessionKeys } from "../../src/session/keys.ts";
import { MqttCluster } from "../support/mqtt-cluster.ts";
import { SimClient } from "../support/sim-client.ts";

let cluster: MqttCluster;
afterEach(() => cluster.end());

/** `other` leads the shard of the client `one`. */
async function start() {
  cluster = new MqttCluster("late writes");
  await cluster.start();
  await cluster.clock.advance(10_000);
  const other = cluster.leaderOf("one")!;
  const home = cluster.machines.find((each) => each !== other)!;
  return { home, other, clock: cluster.clock };
}

test("users and rules that were given up undo nothing that was acked since", async () => {
  const { home, other, clock } = await start();
  const [here, there] = [home.node!.security, other.node!.security];
  const hash = await hashPassword(Buffer.from("word"), new SeededRandom(1));
  for (const name of ["deleted", "changed"]) await clock.complete(there.users.put(name, hash, 1));
  const mend = cluster.cut(home);
  await clock.advance(5_000);
  const late = [
    here.replaceRules("everyone\ntopic readwrite #\n"),
    here.users.put("deleted", hash, 2),
    here.users.remove("changed"),
  ];
  expect(await clock.complete(Promise.allSettled(late))).toMatchObject(
    late.map(() => ({ reason: { code: "STORE_FATE_UNKNOWN" } })),
  );
  const strict = "everyone\ntopic read news\n";
  await clock.complete(there.replaceRules(strict));
  await clock.complete(there.users.remove("deleted"));
  await clock.complete(there.users.put("changed", hash, 3));
  mend();
  await clock.advance(10_000);
  expect([here.rules.text, here.users.list()]).toMatchObject([
    strict,
    [{ name: "changed", sinceUs: 3 }],
  ]);
});

// Its node reads no claim yet: at once, and claims again; or when it looks for what is left.
test.each([16_000, 41_000])(
  "a session that a refused CONNECT claims behind a cut of %i ms is closed",
  async (cutMs) => {
    const { home, clock } = await start();
    const shard = home.parts!.store.state("one");
    const changes: string[] = [];
    shard.watch(sessionKeys("one").live, {
      applied: (_, value) => void changes.push(value === undefined ? "closed" : "opened"),
      replaced: () => undefined,
    });
    const write = shard.write.bind(shard);
    let mend = (): void => undefined;
    vi.spyOn(shard, "write").mockImplementationOnce((...all) => {
      mend = cluster.cut(home);
      write(...all);
    });
    const client = await SimClient.begin(home, "one");
    await clock.advance(cutMs);
    // Reads work a little sooner than writes.
    const lost = vi.spyOn(Forwarder.prototype, "receive").mockReturnValue();
    mend();
    await clock.advance(3_000);
    lost.mockRestore();
    await clock.advance(30_000);
    expect(client.received).toMatchObject([{ type: "connack", reasonCode: 0x88 }]);
    expect([changes[0], changes.at(-1)]).toEqual(["opened", "closed"]);
  },
);
