// A shared group whose topics change their database (docs/decisions/119-order-across-routes.md).

import { expect, test } from "vitest";
import type { LocalStore } from "../../src/store/index.ts";
import { BrokerMachine } from "../support/broker-machine.ts";
import { publishPacket, SimClient, subscribePacket } from "../support/sim-client.ts";

test("a group whose last durable member has left deals what waits behind another database", async () => {
  const machine = new BrokerMachine("routes");
  const { clock } = machine;
  machine.begin();
  await clock.runUntil(() => machine.node !== undefined);
  const filter = subscribePacket("$share/g/m/#", 1);
  const durable = await SimClient.connect(machine, "durable");
  await durable.ask(filter, "suback");
  durable.drop();
  await clock.advance(100);
  const member = await SimClient.connect(machine, "member", { properties: { receiveMaximum: 1 } });
  await member.ask(filter, "suback");
  member.isMute = true;
  const writer = await SimClient.connect(machine, "writer");
  const send = (text: string) => writer.ask(publishPacket("m/1", text, 1), "puback");
  const store = machine.node!.store as LocalStore;
  const { operator } = store;
  await clock.complete(operator.createDatabase({ name: "metrics", shards: 1 }));
  for (const text of ["1", "2"]) await send(text);
  await clock.complete(operator.alterDatabase("metrics", { topics: ["m/#"] }));
  for (const text of ["3", "4"]) await send(text);
  await clock.complete(store.checkpoint());
  await SimClient.connect(machine, "durable", { cleanStart: true });
  member.isMute = false;
  member.say({ type: "puback", packetId: 1, reasonCode: 0, properties: {} });
  await clock.advance(2_000);
  expect(member.payloads("m/1")).toEqual([..."1234"]);
});
