// Faults that users of MQTT brokers have met, against the launched broker (docs/reported-faults.md):
// a wall clock that is set.

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { expect, test } from "vitest";
import { isLong } from "../../support/amount.ts";
import { adminOf } from "../../support/launched-admin.ts";
import { LaunchedBroker } from "../../support/launched-broker.ts";
import {
  connect,
  field,
  properties,
  puback,
  publish,
  subscribe4,
} from "../../support/mqtt-bytes.ts";
import { pause } from "../../support/numbered-run.ts";
import { compilePreload } from "../../support/preload.ts";
import { withTemporaryFolder } from "../../support/temporary-folder.ts";

const shim = fileURLToPath(new URL("../shim/wall-clock.c", import.meta.url));
const quarterS = 90 * 86_400;
/** The store follows a clock that has been ahead for ten seconds. */
const aheadMs = isLong ? 11_000 : 0;

test("R39: three months ahead and back, nobody is cut off, and order and replay by time hold", () =>
  withTemporaryFolder(async (folder) => {
    const file = join(folder, "offset");
    const setWall = (offsetS: number, flag = "r+"): Promise<void> =>
      writeFile(file, new BigInt64Array([BigInt(offsetS)]), { flag });
    await setWall(0, "w");
    const env = { LD_PRELOAD: compilePreload(shim), WALL_CLOCK_FILE: file };
    await using broker = await LaunchedBroker.open(["--admin-port", "0"], env);
    const subscribed = async (filter: string) => {
      const { client } = await broker.resume(filter, { level: 4, connect: { keepalive: 60 } });
      client.send(subscribe4(1, [[filter, 1]]));
      await client.expect("suback");
      return client;
    };
    const [watch, reader] = [await subscribed("will"), await subscribed("t")];
    const { client: p } = await broker.connect("p", { level: 4, connect: { keepalive: 60 } });
    let count = 0;
    const publishNext = async (): Promise<void> => {
      const sent = publish("t", `${++count}`, { qos: 1, id: count });
      p.send(sent);
      await p.expectBytes(puback(count));
      await reader.expectBytes(sent);
      reader.send(puback(count));
    };
    /** Both timers begin before the step, and have three seconds to go. */
    const step = async (offsetS: number, willId: number): Promise<void> => {
      const sinceMs = performance.now();
      const { client: silent } = await broker.connect("silent", { connect: { keepalive: 2 } });
      const mortal = await broker.raw();
      const rest = [properties("18 00000003"), field("will"), field("gone")];
      mortal.send(connect({ clientId: "mortal", properties: "11 00000e10", flags: 0x0e, rest }));
      await mortal.expect("connack");
      mortal.drop();
      await pause(300);
      await setWall(offsetS);
      await publishNext();
      const ends = [
        silent.expectRefused(0x8d, 15_000),
        watch.expectBytes(publish("will", "gone", { qos: 1, id: willId }), 15_000),
      ];
      await Promise.race(ends);
      expect(performance.now() - sinceMs).toBeGreaterThan(2950);
      await Promise.all(ends);
    };
    await publishNext();
    await step(quarterS, 1);
    await pause(aheadMs);
    await publishNext();
    await step(-quarterS, 2);
    await publishNext();
    for (const client of [watch, reader, p]) await client.expectNothing();
    // It has seen the steps.
    await broker.process.logged("store.wall_clock_behind");

    const replay = async (query: { fromUs?: number; toUs?: number }) =>
      (await adminOf(broker).queryHistory({ query: { filter: "t", payload: true, ...query } }))
        .items;
    const all = await replay({});
    expect(all.map(({ payload }) => payload)).toEqual(["1", "2", "3", "4", "5"]);
    for (const [at, { timeUs }] of all.entries()) {
      expect(await replay({ fromUs: timeUs })).toEqual(all.slice(at));
      expect(await replay({ toUs: timeUs })).toEqual(all.slice(0, at + 1));
    }
  }));
