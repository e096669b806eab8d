// `flagstone sessions end --backlog` at a cluster of real processes takes only whom it is meant for.

import { setTimeout as sleep } from "node:timers/promises";
import mqtt from "mqtt";
import { expect, test } from "vitest";
import { MqttProcesses, type ServingProcess } from "../support/mqtt-processes.ts";
import { withTemporaryFolder } from "../support/temporary-folder.ts";

function connect(node: ServingProcess, clientId: string, sessionExpiryInterval = 3_600) {
  const at = { host: node.host, port: node.mqttPort as number, reconnectPeriod: 0 };
  const session = { clientId, clean: false, properties: { sessionExpiryInterval } };
  return mqtt.connectAsync({ ...at, ...session, protocolVersion: 5 });
}

async function left(node: ServingProcess): Promise<string[]> {
  const { items } = await node.admin.listSessions({ query: {} });
  return items.map(({ clientId }) => clientId).sort();
}

test("by backlog, asked at another node than that of the clients", { timeout: 300_000 }, () =>
  withTemporaryFolder(async (folder) => {
    await using cluster = await MqttProcesses.prepare(folder, {});
    await cluster.start();
    const [a, , c] = cluster.nodes as [ServingProcess, ServingProcess, ServingProcess];
    const away = { idle: "quiet", late: "busy", member: "$share/g/busy" };
    for (const [clientId, filter] of Object.entries(away)) {
      const client = await connect(a, clientId);
      await client.subscribeAsync(filter, { qos: 1 });
      await client.endAsync();
    }
    const publisher = await connect(a, "publisher", 0);
    await publisher.publishAsync("busy", "waits", { qos: 1 });

    await c.ask("sessions", "end", "--backlog", "0", "--offline", "--yes");
    expect(await left(c)).toEqual(["late", "member"]);

    const reader = await connect(a, "reader");
    await reader.subscribeAsync("busy", { qos: 1 });
    let isOver = false;
    const flow = (async () => {
      while (!isOver) {
        await publisher.publishAsync("busy", "flows", { qos: 1 });
        await sleep(20);
      }
    })();
    await c.ask("sessions", "end", "--backlog", ">0", "--yes");
    isOver = true;
    await flow;
    expect(await left(c)).toEqual(["member", "reader"]);
    await Promise.all([reader.endAsync(), publisher.endAsync()]);
  }),
);
