// An exchange whose place in the chain is behind a service that cannot answer.

import { expect, test } from "vitest";
import { AuthChain, type AuthMethod, type ExchangeMethod } from "../../../../src/broker/index.ts";
import { BrokerWorld } from "../../../support/broker-world.ts";

const properties = { authenticationMethod: "WORD" };

/** Asks once, and takes any answer. */
const word: ExchangeMethod = {
  name: "WORD",
  placeOf: () => "table",
  begin: () => {
    let steps = 0;
    return {
      step: () =>
        steps++ === 0
          ? { kind: "continue", data: Buffer.from("?"), user: "alice" }
          : { kind: "done", data: undefined, identity: { user: "alice", method: "WORD" } },
    };
  },
};

async function start() {
  const service = { isDown: false };
  const first: AuthMethod = {
    name: "service",
    authenticate: () =>
      service.isDown ? { kind: "unavailable", why: "down" } : { kind: "ignore" },
  };
  const table: AuthMethod = { name: "table", authenticate: () => ({ kind: "ignore" }) };
  const world = await BrokerWorld.start({ auth: new AuthChain([first, table], [word]) });
  const logIn = async () => {
    const client = await world.connect("c", { properties });
    client.say({ type: "auth", reasonCode: 0x18, properties });
    await world.advance();
    return client;
  };
  return { world, service, logIn };
}

test("a proof that nobody has looked at is no guess", async () => {
  const { service, logIn } = await start();
  service.isDown = true;
  for (let n = 0; n < 12; n++) expect((await logIn()).lines.at(-1)).toBe("connack 0x88");
  service.isDown = false;
  expect((await logIn()).lines.at(-1)).toBe("connack 0x00");
});

test("who cannot be re-authenticated for now is told to come again", async () => {
  const { world, service, logIn } = await start();
  const client = await logIn();
  service.isDown = true;
  for (const reasonCode of [0x19, 0x18]) {
    client.say({ type: "auth", reasonCode, properties });
    await world.advance();
  }
  expect(client.lines.at(-1)).toBe("disconnect 0x89");
});
